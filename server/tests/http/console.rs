//! The web console. Its browser tests are the files `server/tests/console/*.test.js`.

use std::path::Path;
use std::process::Command;

use varve_testing::skip;

use crate::common::http::{Answer, begin_with};
use crate::common::{Cluster, Member, NODE, Turn, varvectl};

/// Names under which Chromium may be installed. The environment variable `VARVE_BROWSER` can name
/// another browser, such as `firefox-esr`.
const BROWSERS: [&str; 4] = ["chromium", "chromium-browser", "google-chrome", "chrome"];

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

fn is_installed(program: &str, version_flag: &str) -> bool {
    Command::new(program).arg(version_flag).output().is_ok()
}

/// Returns the browser to test with, or else the name of a tool that is missing.
fn find_tools(tests: &Path) -> Result<String, &'static str> {
    for program in ["node", "nginx"] {
        if !is_installed(program, "-v") {
            return Err(program);
        }
    }
    if !tests.join("node_modules/puppeteer-core").exists() {
        return Err("puppeteer-core (`npm ci` in server/tests/console)");
    }
    let installed = || {
        BROWSERS
            .into_iter()
            .find(|it| is_installed(it, "--version"))
    };
    let named = std::env::var("VARVE_BROWSER").ok();
    (named.or_else(|| installed().map(str::to_owned))).ok_or("chromium")
}

#[test]
#[ignore = "needs Node.js, nginx and Chromium"]
fn the_console_passes_its_browser_tests() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/console");
    let browser = match find_tools(&tests) {
        Ok(browser) => browser,
        Err(tool) => return skip::missing(tool),
    };
    let _turn = Turn::take();
    let mut node = Command::new("node");
    node.args(["--run", "test"]).current_dir(tests);
    node.env("VARVE", NODE).env("VARVE_BROWSER", browser);
    node.env("VARVECTL", varvectl().get_program());
    let output = node.output().unwrap();
    let report = [output.stdout, output.stderr].concat();
    let report = String::from_utf8_lossy(&report);
    assert!(output.status.success(), "{report}");
    println!("{report}");
}
