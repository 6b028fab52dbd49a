//! Chromium through its driver, by the protocol of <https://www.w3.org/TR/webdriver2/>.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use lab::Need::Tool;
use lab::{clean, eventually, needs};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The longest time for an answer of the driver.
const DEADLINE: Duration = Duration::from_secs(180);
/// Chromium and its driver are alone in their network.
const PORT: u16 = 9515;

/// The keys of the protocol.
pub const TAB: &str = "\u{e004}";
pub const ENTER: &str = "\u{e007}";
pub const ESCAPE: &str = "\u{e00c}";
pub const CONTROL: &str = "\u{e009}";

/// How a page is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Screen {
    pub width: u32,
    pub scheme: &'static str,
}

pub const PHONE: Screen = Screen { width: 390, scheme: "dark" };
pub const DESK: Screen = Screen { width: 1280, scheme: "light" };

pub struct Browser {
    driver: Child,
    session: String,
    home: TempDir,
}

impl Browser {
    pub fn start() -> Browser {
        needs(&[Tool("chromium"), Tool("chromedriver")]);
        let home = tempfile::tempdir().unwrap();
        // The driver is the init process of a PID namespace: Chromium ends with it, and both with this thread.
        let mut driver = Command::new("setpriv");
        clean(&mut driver, home.path());
        driver.args(["--pdeathsig", "KILL", "unshare", "--pid", "--kill-child", "--mount-proc", "chromedriver"]);
        let log = std::fs::File::create(home.path().join("driver.log")).unwrap();
        driver.arg(format!("--port={PORT}")).stdout(Stdio::null()).stderr(log);
        let driver = driver.spawn().unwrap();
        let mut browser = Browser { driver, session: String::new(), home };
        eventually("chromedriver of the package chromium-driver answers", || {
            TcpStream::connect(("127.0.0.1", PORT)).ok()
        });
        let arguments = [
            "--headless=new",
            "--no-sandbox",
            "--disable-dev-shm-usage",
            "--disable-gpu",
            "--disable-background-networking",
            "--disable-component-update",
            "--no-first-run",
            "--force-prefers-reduced-motion",
            &format!("--user-data-dir={}", browser.home.path().join("profile").display()),
        ];
        // The cluster's CA is as new as the cluster.
        let capabilities = json!({ "capabilities": { "alwaysMatch": {
            "browserName": "chrome", "acceptInsecureCerts": true, "goog:loggingPrefs": { "browser": "ALL" },
            "timeouts": { "script": DEADLINE.as_secs() * 1000 },
            "goog:chromeOptions": { "args": arguments },
        } } });
        browser.session = browser.call("POST", "", &capabilities)["sessionId"].as_str().unwrap().to_owned();
        browser
    }

    /// Sends a command and returns its value.
    #[track_caller]
    fn call(&self, method: &str, command: &str, body: &Value) -> Value {
        let answer = self.try_call(method, command, body);
        answer.unwrap_or_else(|error| panic!("{method} {command}: {error:#}"))
    }

    fn try_call(&self, method: &str, command: &str, body: &Value) -> Result<Value, Value> {
        let mut stream = TcpStream::connect(("127.0.0.1", PORT)).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let session = if self.session.is_empty() { String::new() } else { format!("/{}", self.session) };
        let body = if method == "POST" { body.to_string() } else { String::new() };
        write!(
            stream,
            "{method} /session{session}{command} HTTP/1.1\r\nHost: 127.0.0.1:{PORT}\r\nConnection: close\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
        .unwrap();
        // The driver keeps the connection open.
        let mut answer = BufReader::new(stream);
        let mut head: Vec<String> = Vec::new();
        while head.last().is_none_or(|line| !line.trim().is_empty()) {
            let mut line = String::new();
            assert!(answer.read_line(&mut line).unwrap() > 0, "{method} {command} has no answer: {head:?}");
            head.push(line.to_lowercase());
        }
        let length = head.iter().find_map(|line| line.strip_prefix("content-length:")).unwrap();
        let mut body = vec![0; length.trim().parse().unwrap()];
        answer.read_exact(&mut body).unwrap();
        let value = serde_json::from_slice::<Value>(&body).unwrap()["value"].take();
        if head[0].starts_with("http/1.1 200") { Ok(value) } else { Err(value) }
    }

    pub fn show_on(&self, screen: Screen) {
        let Screen { width, scheme } = screen;
        let height = if width < 600 { 844 } else { 800 };
        let metrics = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600 });
        self.devtools("Emulation.setDeviceMetricsOverride", &metrics);
        let features = json!([{ "name": "prefers-color-scheme", "value": scheme }]);
        self.devtools("Emulation.setEmulatedMedia", &json!({ "features": features }));
    }

    fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.call("POST", "/goog/cdp/execute", &json!({ "cmd": command, "params": parameters }))
    }

    pub fn open(&self, address: &str) {
        self.call("POST", "/url", &json!({ "url": address }));
    }

    /// Ends the sessions of all sites in this browser.
    pub fn forget_cookies(&self) {
        self.devtools("Network.clearBrowserCookies", &json!({}));
    }

    pub fn address(&self) -> String {
        self.call("GET", "/url", &Value::Null).as_str().unwrap().to_owned()
    }

    /// Runs the body of a function. It may return a promise.
    pub fn run(&self, script: &str, arguments: &[Value]) -> Value {
        self.call("POST", "/execute/sync", &json!({ "script": script, "args": arguments }))
    }

    /// The text of the page, as it is shown.
    pub fn text(&self) -> String {
        self.run("return document.body.innerText", &[]).as_str().unwrap_or_default().to_owned()
    }

    #[track_caller]
    pub fn wait_for(&self, words: &str) {
        let is_shown = || {
            // While a page is exchanged there is none.
            let text = json!({ "script": "return document.body.innerText", "args": [] });
            let text = self.try_call("POST", "/execute/sync", &text).ok()?;
            text.as_str()?.contains(words).then_some(())
        };
        eventually(&format!("the page shows {words:?}"), is_shown);
    }

    /// Types on the keyboard, wherever the focus is.
    pub fn press(&self, keys: &str) {
        self.call("POST", "/actions", &typed(keys));
    }

    /// Holds Control while another key is pressed.
    pub fn press_with_control(&self, key: char) {
        let stroke = |kind: &str, key: &str| json!({ "type": kind, "value": key });
        let key = key.to_string();
        let strokes =
            [stroke("keyDown", CONTROL), stroke("keyDown", &key), stroke("keyUp", &key), stroke("keyUp", CONTROL)];
        let actions = json!([{ "type": "key", "id": "keyboard", "actions": strokes }]);
        self.call("POST", "/actions", &json!({ "actions": actions }));
    }

    /// Moves the focus with the tabulator until it is on the element with this text, label or name. Its page
    /// may still be loading.
    #[track_caller]
    pub fn tab_to(&self, name: &str) {
        const FOCUSED: &str = "const e = document.activeElement; const label = e.labels?.[0]?.innerText; \
             return e === document.body ? '' : (label || e.getAttribute('aria-label') || e.innerText || e.value || '').trim()";
        let script = json!({ "script": FOCUSED, "args": [] });
        let (begun, mut passed) = (Instant::now(), BTreeSet::new());
        while begun.elapsed() < DEADLINE {
            // While a page is exchanged there is none.
            if let Ok(focused) = self.try_call("POST", "/execute/sync", &script) {
                let focused = focused.as_str().unwrap_or_default().to_owned();
                if focused == name {
                    return;
                }
                passed.insert(focused);
            }
            let _ = self.try_call("POST", "/actions", &typed(TAB));
        }
        panic!("the tabulator does not lead to {name:?} at {}: {passed:?}", self.address());
    }

    /// Follows a link or presses a button by keyboard.
    #[track_caller]
    pub fn choose(&self, name: &str) {
        self.tab_to(name);
        self.press(ENTER);
    }

    /// Answers the question before an action. Its button repeats its heading.
    #[track_caller]
    pub fn agree(&self) {
        self.wait_for("What will change");
        let heading = self.run("return document.querySelector('h1').innerText", &[]);
        self.choose(heading.as_str().unwrap().trim_end_matches('?'));
    }

    /// Moves the mouse to the middle of an element.
    pub fn hover(&self, selector: &str) {
        self.devtools("Input.dispatchMouseEvent", &self.move_to(selector));
    }

    /// Clicks in the middle of an element.
    pub fn click(&self, selector: &str) {
        let Value::Object(middle) = self.move_to(selector) else { panic!("{selector} has no position") };
        for kind in ["mousePressed", "mouseReleased"] {
            let event = json!({ "type": kind, "x": middle["x"], "y": middle["y"], "button": "left", "clickCount": 1 });
            self.devtools("Input.dispatchMouseEvent", &event);
        }
    }

    /// The event that moves the mouse to the middle of an element.
    fn move_to(&self, selector: &str) -> Value {
        let middle = "const e = document.querySelector(arguments[0]); e.scrollIntoView({ block: 'center' }); \
            const box = e.getBoundingClientRect(); \
            return { type: 'mouseMoved', x: box.x + box.width / 2, y: box.y + box.height / 2 }";
        self.run(middle, &[json!(selector)])
    }

    /// What the browser has complained about since the last call, without answers that nodes did not give in
    /// time.
    pub fn complaints(&self) -> Vec<String> {
        let is_late =
            |message: &str| ["409", "503"].iter().any(|status| message.contains(&format!("a status of {status}")));
        let is_of_page = |message: &String| !message.starts_with("chrome://") && !is_late(message);
        let log = self.call("POST", "/se/log", &json!({ "type": "browser" }));
        let messages =
            log.as_array().unwrap().iter().map(|entry| entry["message"].as_str().unwrap_or_default().to_owned());
        messages.filter(is_of_page).collect()
    }

    /// What was copied last.
    pub fn clipboard(&self) -> Value {
        self.call("POST", "/permissions", &json!({ "descriptor": { "name": "clipboard-read" }, "state": "granted" }));
        self.run("return navigator.clipboard.readText()", &[])
    }

    pub fn hide_scrollbars(&self) {
        self.devtools("Emulation.setScrollbarsHidden", &json!({ "hidden": true }));
    }

    /// The visible part of the page as a PNG file.
    pub fn screenshot(&self) -> Vec<u8> {
        use data_encoding::BASE64;
        let picture = self.devtools("Page.captureScreenshot", &json!({ "captureBeyondViewport": false }));
        BASE64.decode(picture["data"].as_str().unwrap().as_bytes()).unwrap()
    }
}

/// The actions that type these keys.
fn typed(keys: &str) -> Value {
    let keys = keys.replace('\n', ENTER);
    let strokes = keys.chars().flat_map(|key| {
        let stroke = |kind: &str| json!({ "type": kind, "value": key.to_string() });
        [stroke("keyDown"), stroke("keyUp")]
    });
    let strokes: Vec<Value> = strokes.collect();
    json!({ "actions": [{ "type": "key", "id": "keyboard", "actions": strokes }] })
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.driver.kill();
        let _ = self.driver.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.home.path().join("driver.log")).unwrap_or_default();
            eprintln!("--- chromedriver\n{log}");
        }
    }
}
