//! Headless Chromium, driven by the `DevTools` protocol over a pipe.

use serde_json::{Value, json};
use std::{
    env,
    ffi::OsString,
    io::{BufRead, BufReader, Write},
    os::unix::process::CommandExt,
    process::{Child, ChildStdin, Command, Stdio},
    sync::{
        Mutex,
        mpsc::{self, Receiver},
    },
    thread,
    time::Duration,
};

/// How long a condition may take, and how long Chromium may take to answer.
const PATIENCE: Duration = Duration::from_secs(30);

/// No traffic besides loopback, no dialogs, no crash reports.
const FLAGS: [&str; 14] = [
    "--headless=new",
    "--remote-debugging-pipe",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-default-apps",
    "--disable-domain-reliability",
    "--disable-sync",
    "--disable-breakpad",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--password-store=basic",
];

/// Instances without a page. They are reused, because a start costs more than most tests.
static IDLE: Mutex<Vec<Chromium>> = Mutex::new(Vec::new());

/// A running Chromium. It exits when its pipe closes, at the latest with this process, and its shell then removes the profile.
struct Chromium {
    _shell: Child,
    commands: ChildStdin,
    messages: Receiver<Value>,
    /// The id of the last command.
    sent: u64,
}

impl Chromium {
    fn start() -> Chromium {
        let program = program();
        let profile = tempfile::tempdir().unwrap().keep();
        // Chromium reads commands from descriptor 3 and answers on 4.
        let script = r#"exec 3<&0 4>&1 </dev/null >/dev/null 2>&1; "$0" "$@"; rm -rf "$PROFILE""#;
        let mut process = Command::new("sh");
        process.args(["-c", script]).arg(program).args(FLAGS).env("PROFILE", &profile);
        process.arg(format!("--user-data-dir={}", profile.display()));
        if rustix::process::geteuid().is_root() {
            process.arg("--no-sandbox");
        }
        // Whatever Chromium writes elsewhere disappears with the profile.
        process
            .env("HOME", &profile)
            .env("TMPDIR", &profile)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = process.spawn().unwrap();
        let commands = process.stdin.take().unwrap();
        let answers = BufReader::new(process.stdout.take().unwrap());
        let (to_browser, messages) = mpsc::channel();
        thread::spawn(move || {
            for message in answers.split(0).map_while(Result::ok) {
                if to_browser.send(serde_json::from_slice(&message).unwrap()).is_err() {
                    break;
                }
            }
        });
        Chromium { _shell: process, commands, messages, sent: 0 }
    }
}

/// A new page in a Chromium that no other test uses meanwhile.
pub struct Browser {
    /// `None` only while the value is dropped.
    chromium: Option<Chromium>,
    /// The id of the page.
    target: Value,
    session: Option<String>,
    /// Exceptions, console errors and violations of the content security policy.
    pub errors: Vec<String>,
}

impl Browser {
    /// Opens the address in a window of 1280 pixels, and runs a script before those of the page.
    pub fn open_after(script: &str, address: &str) -> Browser {
        let idle = IDLE.lock().unwrap().pop();
        let chromium = Some(idle.unwrap_or_else(Chromium::start));
        let mut browser = Browser { chromium, target: Value::Null, session: None, errors: Vec::new() };
        browser.target = browser.call("Target.createTarget", &json!({"url": "about:blank"}))["targetId"].take();
        let attach = json!({"targetId": browser.target, "flatten": true});
        browser.session = browser.call("Target.attachToTarget", &attach)["sessionId"].as_str().map(str::to_owned);
        for domain in ["Page", "Runtime", "Log"] {
            browser.call(&format!("{domain}.enable"), &json!({}));
        }
        browser.size(1280, 800);
        browser.call("Page.addScriptToEvaluateOnNewDocument", &json!({"source": script}));
        browser.call("Page.navigate", &json!({"url": address}));
        browser
    }

    /// Sends a command and returns its result.
    pub fn call(&mut self, method: &str, params: &Value) -> Value {
        let chromium = self.chromium.as_mut().unwrap();
        chromium.sent += 1;
        let mut command = json!({"id": chromium.sent, "method": method, "params": params});
        if let Some(session) = &self.session {
            command["sessionId"] = json!(session);
        }
        let sent = write!(chromium.commands, "{command}\0").and_then(|()| chromium.commands.flush());
        sent.unwrap_or_else(|error| panic!("Chromium ended before {method}: {error}"));
        loop {
            let message = chromium.messages.recv_timeout(PATIENCE);
            let mut message = message.unwrap_or_else(|error| panic!("Chromium does not answer {method}: {error}"));
            if message["id"] == chromium.sent {
                assert!(message["error"].is_null(), "{method}: {}", message["error"]);
                return message["result"].take();
            }
            match message["method"].as_str() {
                // A late event of an earlier page.
                _ if message["sessionId"].as_str() != self.session.as_deref() => {}
                Some("Runtime.exceptionThrown") => self.errors.push(message["params"]["exceptionDetails"].to_string()),
                Some("Log.entryAdded") if message["params"]["entry"]["level"] == "error" => {
                    self.errors.push(message["params"]["entry"].to_string());
                }
                _ => {}
            }
        }
    }

    /// The value of a JavaScript expression, awaited if it is a promise.
    pub fn eval(&mut self, expression: &str) -> Value {
        let params =
            json!({"expression": expression, "awaitPromise": true, "returnByValue": true, "userGesture": true});
        let mut answer = self.call("Runtime.evaluate", &params);
        assert!(answer["exceptionDetails"].is_null(), "{expression}: {}", answer["exceptionDetails"]);
        answer["result"]["value"].take()
    }

    /// Waits until the expression is true.
    #[track_caller]
    pub fn until(&mut self, expression: &str) {
        let wait = format!(
            "new Promise((done) => {{
                const end = performance.now() + {};
                const check = () => ({expression}) ? done(true) : performance.now() > end ? done(false) : setTimeout(check, 5);
                check();
            }})",
            PATIENCE.as_millis() / 2
        );
        if self.eval(&wait) != true {
            let page = self.eval("document.body.innerText");
            panic!("never true: {expression}\nerrors: {:?}\npage: {}", self.errors, page.as_str().unwrap_or_default());
        }
    }

    /// Presses and releases a key.
    pub fn press(&mut self, key: &str) {
        let (code, text) = match key {
            "Tab" => (9, ""),
            "Enter" => (13, "\r"),
            _ => panic!("no code known for {key}"),
        };
        for kind in ["keyDown", "keyUp"] {
            let text = if kind == "keyDown" { text } else { "" };
            let event = json!({"type": kind, "key": key, "code": key, "windowsVirtualKeyCode": code, "text": text});
            self.call("Input.dispatchKeyEvent", &event);
        }
    }

    /// Resizes the window.
    pub fn size(&mut self, width: u32, height: u32) {
        let metrics = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600});
        self.call("Emulation.setDeviceMetricsOverride", &metrics);
    }

    /// Chooses `dark` or `light`, without transitions.
    pub fn scheme(&mut self, scheme: &str) {
        let scheme = json!({"name": "prefers-color-scheme", "value": scheme});
        let still = json!({"name": "prefers-reduced-motion", "value": "reduce"});
        self.call("Emulation.setEmulatedMedia", &json!({"features": [scheme, still]}));
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if !thread::panicking() {
            self.session = None;
            self.call("Target.closeTarget", &json!({"targetId": self.target}));
            IDLE.lock().unwrap().extend(self.chromium.take());
        }
    }
}

/// The path of Chromium.
fn program() -> OsString {
    if let Some(program) = env::var_os("CHROMIUM") {
        return program;
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let names = ["chromium", "chromium-browser", "google-chrome"];
    let found = names.iter().find_map(|name| env::split_paths(&path).map(|it| it.join(name)).find(|it| it.is_file()));
    found.expect("Chromium is missing: apt-get install chromium, or set CHROMIUM to the path of its program").into()
}
