//! A headless Chromium. It takes commands of the Chrome DevTools Protocol from one pipe and answers
//! through another, each message followed by a zero byte.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use serde_json::{Value, json};
use tempfile::TempDir;

/// Names under which Chromium may be installed. The environment variable `CHROMIUM` can give
/// another name.
const PROGRAMS: [&str; 4] = ["chromium", "chromium-browser", "google-chrome", "chrome"];

/// A JavaScript function that waits for a visible element that matches `selector` and contains
/// `text`, and returns it.
const FIND: &str = "async (selector, text) => {
    for (let turn = 0; turn < 400; turn += 1) {
        const all = [...document.querySelectorAll(selector)];
        const found = all.find((node) => node.textContent.includes(text) && node.getClientRects().length);
        if (found) return found;
        await new Promise((resolve) => setTimeout(resolve, 50));
    }
    throw new Error(`no ${selector} with ${text} in: ${document.body.innerText}`);
}";

/// A host name that the browser resolves to this machine, to imitate DNS rebinding.
pub(crate) const REBOUND: &str = "attacker.example.com";

/// A browser with one page. It reaches only this machine.
pub(crate) struct Browser {
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    session: Value,
    commands: u64,
    /// Uncaught errors of the page, and violations of its Content Security Policy.
    pub(crate) errors: Vec<String>,
    _profile: TempDir,
}

impl Browser {
    /// Opens a page. Reports a skip and returns `None` if there is no browser.
    pub(crate) fn open(url: &str) -> Option<Self> {
        let named = std::env::var("CHROMIUM").ok();
        let names = PROGRAMS.map(str::to_owned);
        let is_there = |name: &String| Command::new(name).arg("--version").output().is_ok();
        let Some(program) = named.into_iter().chain(names).find(is_there) else {
            varve_testing::skip::missing("chromium");
            return None;
        };
        let profile = tempfile::tempdir().unwrap();
        // Chromium reads commands from file descriptor 3 and replies on 4, so the shell connects
        // these to the pipes.
        let mut process = Command::new("sh")
            .args([
                "-c",
                "exec \"$0\" \"$@\" 3<&0 4>&1 </dev/null >/dev/null 2>&1",
                &program,
            ])
            .args([
                "--headless=new",
                "--no-sandbox",
                "--disable-gpu",
                "--remote-debugging-pipe",
                "--window-size=1280,1000",
                "--disable-background-networking",
                "--disable-component-update",
                "--disable-sync",
                "--no-first-run",
            ])
            .arg(format!(
                "--host-resolver-rules=MAP {REBOUND} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
            ))
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut browser = Self {
            input: process.stdin.take().unwrap(),
            output: BufReader::new(process.stdout.take().unwrap()),
            process,
            session: Value::Null,
            commands: 0,
            errors: Vec::new(),
            _profile: profile,
        };
        let page = json!({ "url": "about:blank" });
        let page = browser.send("Target.createTarget", page);
        let attach = json!({ "targetId": page["targetId"], "flatten": true });
        browser.session = browser.send("Target.attachToTarget", attach)["sessionId"].take();
        for domain in ["Page.enable", "Runtime.enable", "Log.enable"] {
            browser.send(domain, json!({}));
        }
        browser.send("Page.navigate", json!({ "url": url }));
        Some(browser)
    }

    /// Sends a command and returns the result.
    fn send(&mut self, method: &str, parameters: Value) -> Value {
        self.commands += 1;
        let mut command = json!({ "id": self.commands, "method": method, "params": parameters });
        if self.session.is_string() {
            command["sessionId"] = self.session.clone();
        }
        write!(self.input, "{command}\0").unwrap();
        loop {
            let mut message = Vec::new();
            self.output.read_until(0, &mut message).unwrap();
            assert_eq!(message.pop(), Some(0), "the browser has ended");
            let mut message: Value = serde_json::from_slice(&message).unwrap();
            if message["id"] == self.commands {
                assert!(message["error"].is_null(), "{method}: {message}");
                return message["result"].take();
            }
            let entry = &message["params"]["entry"];
            let is_error = entry["level"] == "error" && entry["source"] != "network";
            if is_error || message["method"] == "Runtime.exceptionThrown" {
                self.errors.push(message["params"].to_string());
            }
        }
    }

    /// Evaluates an expression in the page, and waits for its value.
    pub(crate) fn evaluate(&mut self, expression: &str) -> Value {
        let parameters = json!({
            "expression": expression,
            "awaitPromise": true,
            "returnByValue": true,
        });
        let mut result = self.send("Runtime.evaluate", parameters);
        let problem = &result["exceptionDetails"];
        assert!(
            problem.is_null(),
            "{expression}: {problem:#}\n{:?}",
            self.errors
        );
        result["result"]["value"].take()
    }

    /// Waits for an element with this text, and returns all its text.
    pub(crate) fn wait_for(&mut self, selector: &str, text: &str) -> String {
        let found = format!(
            "({FIND})({}, {}).then((node) => node.innerText)",
            json!(selector),
            json!(text)
        );
        self.evaluate(&found)
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }

    /// Clicks on an element with this text, as with a mouse.
    pub(crate) fn click(&mut self, selector: &str, text: &str) {
        let place = format!(
            "({FIND})({}, {}).then((node) => {{
                node.scrollIntoView({{ block: 'center' }});
                const {{ x, y, width, height }} = node.getBoundingClientRect();
                return [x + width / 2, y + Math.min(height / 2, 10)];
            }})",
            json!(selector),
            json!(text)
        );
        let place = self.evaluate(&place);
        for kind in ["mousePressed", "mouseReleased"] {
            let event = json!({
                "type": kind, "x": place[0], "y": place[1], "button": "left", "clickCount": 1,
            });
            self.send("Input.dispatchMouseEvent", event);
        }
    }

    /// Types into the field that has the focus.
    pub(crate) fn enter(&mut self, text: &str) {
        self.send("Input.insertText", json!({ "text": text }));
    }

    /// Presses a key with a name, such as Enter.
    pub(crate) fn press(&mut self, key: &str, code: u8) {
        for kind in ["keyDown", "keyUp"] {
            let text = if key == "Enter" { "\r" } else { "" };
            let event = json!({
                "type": kind, "key": key, "code": key, "windowsVirtualKeyCode": code, "text": text,
            });
            self.send("Input.dispatchKeyEvent", event);
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
