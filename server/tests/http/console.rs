//! The web console, in a real browser if there is one.

use crate::common::http::{Answer, begin_with};
use crate::common::{Cluster, Member, wait_until};
use crate::http::browser::Browser;
use crate::http::v3::post;

/// Asks for `/` with this header.
fn root(member: &Member, header: &str) -> Answer {
    let headers = format!("Host: test\r\n{header}");
    Answer::after(begin_with(member.client_port, &headers, ("GET", "/"), ""))
}

const BROWSER: &str = "Accept: text/html,application/xhtml+xml,*/*;q=0.8";

#[test]
fn only_browsers_get_the_console_page() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    assert_eq!(root(member, "Accept: */*").status, 404);
    let page = root(member, BROWSER);
    assert_eq!(page.status, 200);
    let policy = page
        .head
        .lines()
        .find(|line| line.starts_with("content-security-policy"));
    let policy = policy.unwrap();
    assert!(
        policy.contains("default-src 'none'; script-src 'sha256-"),
        "{policy}"
    );
    assert!(!policy.contains("unsafe"), "{policy}");
    assert!(page.body().contains("data-mode=\"read-only\""));
    let closed = cluster.start_another(1, &["--console", "off"]);
    assert_eq!(root(&closed.members[0], BROWSER).status, 404);
}

fn put(member: &Member, key: &str, value: &str) {
    let (status, reply) = post(
        member,
        "kv/put",
        &format!("{{\"key\":'{key}',\"value\":'{value}'}}"),
    );
    assert_eq!(status, 200, "{reply}");
}

fn value_of(member: &Member, key: &str) -> String {
    post(member, "kv/range", &format!("{{\"key\":'{key}'}}")).1
}

#[test]
#[ignore = "needs Chromium"]
fn a_user_can_browse_and_edit_keys_and_see_alarms_in_the_console() {
    let flags = ["--console", "read-write", "--bcrypt-cost", "4"];
    let cluster = Cluster::start(1, &flags);
    let member = &cluster.members[0];
    let hostile = "/services/<img src=x onerror=alert(1)>";
    for key in [
        "/registry/pods/a",
        "/registry/pods/b",
        "/services/web",
        hostile,
    ] {
        put(member, key, "{\"port\":80}");
    }
    let url = format!("http://{}/", member.endpoint());
    let Some(mut browser) = Browser::open(&url) else {
        return;
    };
    browser.wait_for(".health", "Healthy");
    browser.wait_for("#members td", "Leader");

    // Navigate from a directory to a key, whose changes appear immediately.
    browser.click("#map a", "services/");
    browser.wait_for("#entries a", "<img src=x");
    browser.click("#entries a", "web");
    browser.wait_for("#key pre", "\"port\": 80");
    put(member, "/services/web", "changed");
    browser.wait_for("#key pre", "changed");
    browser.click(".version", "Version 1");
    browser.wait_for("#key pre", "\"port\": 80");

    // Edit the key. The console shows the equivalent command.
    browser.click("#key button", "Edit…");
    browser.click("#question textarea", "");
    browser.enter(" more");
    let command = "put --ignore-lease /services/web 'changed more'";
    browser.wait_for("#question code", command);
    browser.click("#question button", "Save");
    browser.wait_for(".version", "Version 3");
    assert!(value_of(member, "/services/web").contains("\"version\":\"3\""));
    browser.click("#key button", "Delete…");
    browser.click("#question button.main", "Delete");
    browser.wait_for(".version", "Deleted");
    assert!(!value_of(member, "/services/web").contains("kvs"));
    browser.press("Escape", 27);
    browser.wait_for("#changes .change", "delete");

    // The console shows an alarm and its remedy.
    let alarm = r#"{"action":"ACTIVATE","alarm":"NOSPACE"}"#;
    assert_eq!(post(member, "maintenance/alarm", alarm).0, 200);
    browser.wait_for("#problems code", "alarm disarm");
    browser.click("#problems button", "Disarm…");
    browser.click("#question button.main", "Disarm");
    browser.wait_for(".health", "Healthy");
    assert_eq!(browser.errors, [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn the_console_asks_for_a_login_when_authentication_is_enabled() {
    let cluster = Cluster::start(1, &["--bcrypt-cost", "4"]);
    let member = &cluster.members[0];
    put(member, "secret/key", "1");
    let url = format!("http://{}/", member.endpoint());
    let Some(mut browser) = Browser::open(&url) else {
        return;
    };
    browser.wait_for("#entries a", "key");
    let buttons = "document.body.innerText.match(/(New key|Compact|Make leader|Revoke)…?/)";
    assert!(browser.evaluate(buttons).is_null(), "it only reads");
    crate::http::v3::enable_users(member);
    browser.wait_for("#login", "Password");
    let behind = "document.querySelector('main').innerText.trim()";
    assert_eq!(browser.evaluate(behind), "");
    browser.click("#login input[name=user]", "");
    browser.enter("root");
    browser.click("#login input[name=password]", "");
    browser.enter("wrong");
    browser.press("Enter", 13);
    browser.wait_for("#refusal", "the password is wrong");
    browser.evaluate("document.querySelector('#login input[name=password]').select()");
    browser.enter("pw");
    browser.press("Enter", 13);
    browser.wait_for("#summary button", "Log out");
    wait_until("the login closes", || {
        browser.evaluate("document.getElementById('login').open") == false
    });
    browser.wait_for("#entries a", "key");
    let shown = browser.evaluate(behind).to_string();
    assert!(!shown.contains("user name is empty"), "{shown}");
    assert_eq!(browser.errors, [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn the_console_shows_hints_for_an_empty_store_a_truncated_value_and_a_member_that_is_down() {
    let mut cluster = Cluster::start(3, &[]);
    let member = &cluster.members[0];
    let url = format!("http://{}/", member.endpoint());
    let Some(mut browser) = Browser::open(&url) else {
        return;
    };
    browser.wait_for("#entries code", "put greeting hello");
    assert_eq!(
        browser.evaluate("document.getElementById('map').clientHeight"),
        0
    );

    put(member, "-long", &"v".repeat(200_001));
    browser.click("#entries a", "-long");
    browser.wait_for("#key p", "Only the first 200,000 characters");
    browser.wait_for("#key code", "get --print-value-only -- -long");
    put(member, "other", "v");
    put(member, "-long", "short");
    browser.wait_for(".version", "Version 2");
    browser.click(".version", "Version 1");
    browser.wait_for("#key code", "get --print-value-only --rev=3 -- -long");
    browser.press("Escape", 27);

    cluster.members[2].kill();
    browser.wait_for("#problems summary", "lost for good");
    let advice = browser.wait_for(".problem", "n3 does not answer");
    assert!(advice.contains("may only be restarting"), "{advice}");
    assert!(!advice.contains("member remove"), "{advice}");
    assert_eq!(browser.errors, [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn the_console_works_with_many_open_watches_and_reports_an_unresponsive_node() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let url = format!("http://{}/", member.endpoint());
    let Some(mut browser) = Browser::open(&url) else {
        return;
    };
    browser.wait_for(".health", "Healthy");
    // The watches of twelve tabs. A browser's limit of connections is for all its tabs together.
    browser.evaluate("for (let tab = 0; tab < 12; tab++) watch('other', '', () => {})");
    member.wait_for_metric("etcd_debugging_mvcc_watcher_total", 13.0..);
    put(member, "greeting", "hello");
    browser.wait_for("#entries a", "greeting");

    member.pause();
    browser.wait_for("body.stale .health", "does not answer");
    member.send_signal("CONT");
    browser.wait_for("body:not(.stale) .health", "Healthy");

    // Disable WebSockets, as a proxy that does not forward them would.
    browser.evaluate("openSocket = async () => null; follow('')");
    wait_until("the change arrives over HTTP", || {
        put(member, "greeting", "again");
        browser.evaluate("feed.events.length") != 0
    });
    assert_eq!(browser.errors, [""; 0]);
}
