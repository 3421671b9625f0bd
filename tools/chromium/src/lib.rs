//! Drives Chromium with its DevTools protocol, over two pipes. The browser tests of `ios` and of `sim` use it.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a real process, in real time")]

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use std::{
    io::{BufRead, BufReader, Write},
    os::unix::process::CommandExt,
    process::{Child, Command, Stdio},
    sync::mpsc::{Receiver, channel},
    thread,
    time::{Duration, Instant},
};
use tempfile::TempDir;

const BROWSERS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];
const FLAGS: &str = "--headless --no-sandbox --disable-gpu --no-first-run --no-proxy-server --no-startup-window \
                     --disable-background-networking --disable-component-update --disable-dev-shm-usage \
                     --disable-extensions --remote-debugging-pipe";
/// How long to wait for a response or a condition. The time is generous, because a browser is slow on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);

/// A running Chromium. An uncaught exception or violation of the content security policy fails the test.
pub struct Browser {
    process: Child,
    messages: Receiver<Value>,
    last_id: u64,
    /// The DevTools session id of the tab that gets the commands.
    pub tab: Value,
    pub clicks: usize,
    _home: TempDir,
}

impl Browser {
    pub fn open(url: &str) -> Self {
        Self::open_in(tempfile::tempdir().unwrap(), url)
    }

    /// Uses `home` as the browser's home directory. The directory may hold certificates. Its subdirectory `profile` may
    /// hold the browser's settings.
    pub fn open_in(home: TempDir, url: &str) -> Self {
        let binary = BROWSERS.into_iter().find(|name| Command::new(name).arg("--version").output().is_ok());
        let binary = binary.expect("Chromium is missing. To install the tools of these tests: cli/ios/compat/install");
        let mut command = Command::new("sh");
        command.args(["-c", r#"exec "$0" "$@" --user-data-dir="$HOME/profile" 3<&0 4>&1 </dev/null >&2"#, binary]);
        command.args(FLAGS.split(' ')).envs([("HOME", home.path()), ("TMPDIR", home.path())]).process_group(0);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (sender, messages) = channel();
        let mut received = output.split(0).map_while(|bytes| serde_json::from_slice(&bytes.ok()?).ok());
        thread::spawn(move || received.try_for_each(|message| sender.send(message)));
        let mut browser = Self { process, messages, last_id: 0, tab: Value::Null, clicks: 0, _home: home };
        browser.new_tab(url);
        browser
    }

    /// Opens a tab and switches to it. Returns the previous tab.
    pub fn new_tab(&mut self, url: &str) -> Value {
        let previous = self.tab.take();
        let target = self.send("Target.createTarget", json!({"url": "about:blank"}))["targetId"].take();
        self.tab = self.send("Target.attachToTarget", json!({"targetId": target, "flatten": true}))["sessionId"].take();
        self.send("Runtime.enable", json!({}));
        self.send("Log.enable", json!({}));
        // The console stops updating in a hidden tab, so every tab pretends to have the focus.
        self.send("Emulation.setFocusEmulationEnabled", json!({"enabled": true}));
        self.resize(1280);
        self.visit(url);
        previous
    }

    /// Sends a command of the DevTools protocol, and waits for its result.
    pub fn send(&mut self, method: &str, parameters: Value) -> Value {
        self.last_id += 1;
        let mut command = json!({"id": self.last_id, "method": method, "params": parameters});
        if !self.tab.is_null() {
            command["sessionId"] = self.tab.clone();
        }
        self.process.stdin.as_mut().unwrap().write_all(format!("{command}\0").as_bytes()).unwrap();
        loop {
            let mut message = self.messages.recv_timeout(TIMEOUT).unwrap_or_else(|error| panic!("{command}: {error}"));
            let is_violation = message["params"]["entry"]["source"] == "security";
            assert!(message["method"] != "Runtime.exceptionThrown" && !is_violation, "{message:#}");
            if message["id"] == self.last_id {
                return message["result"].take();
            }
        }
    }

    pub fn resize(&mut self, width: u32) {
        let screen = json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        self.send("Emulation.setDeviceMetricsOverride", screen);
    }

    pub fn visit(&mut self, url: &str) {
        let result = self.send("Page.navigate", json!({"url": url}));
        assert!(result["errorText"].is_null(), "{url}: {result}");
    }

    /// Opens the page of the console at `address`, such as `/keys`, and waits until the page has drawn all its data.
    pub fn open_console_page(&mut self, address: &str) {
        self.wait("document.querySelector('main').id");
        self.run(&format!("window.previous = document.querySelector('main'); location.hash = {}", json!(address)));
        self.wait("!previous.isConnected && document.querySelector('main').ariaBusy == 'false'");
    }

    /// Runs a script in the current tab. Returns its value, or null if the script fails.
    pub fn run(&mut self, script: &str) -> Value {
        let parameters = json!({"expression": script, "returnByValue": true, "awaitPromise": true});
        self.send("Runtime.evaluate", parameters)["result"]["value"].take()
    }

    #[track_caller]
    pub fn wait(&mut self, condition: &str) {
        let started = Instant::now();
        while self.run(&format!("Boolean({condition})")) != true {
            assert!(started.elapsed() < TIMEOUT, "never true: {condition}\n{}", self.run("document.body.innerText"));
            thread::sleep(Duration::from_millis(40));
        }
    }

    /// Waits until an element that matches `selector` shows `text`.
    #[track_caller]
    pub fn expect(&mut self, selector: &str, text: &str) {
        self.wait(&find_element_script(selector, text));
    }

    /// Clicks an element that matches `selector` and shows `text`, once it is enabled and not covered.
    /// One script both checks and clicks, because the page may update itself and move the element between two scripts.
    #[track_caller]
    pub fn click(&mut self, selector: &str, text: &str) {
        let click = "it => {
            it.scrollIntoView({ block: 'center' });
            const { x, y, width, height } = it.getClientRects()[0];
            if (it.disabled || !it.contains(document.elementFromPoint(x + width / 2, y + height / 2))) return false;
            it.focus();
            it.click();
            return true;
        }";
        self.wait(&format!("({click})({})", find_element_script(selector, text)));
        self.clicks += 1;
    }

    /// Replaces the text of the field `name`, which must have the focus.
    #[track_caller]
    pub fn fill(&mut self, name: &str, text: &str) {
        self.wait(&format!("document.activeElement.name == '{name}'"));
        self.run("document.activeElement.select()");
        self.send("Input.insertText", json!({"text": text}));
    }

    pub fn press(&mut self, key: Key) {
        for kind in ["keyDown", "keyUp"] {
            let name = format!("{key:?}");
            let text = if key == Key::Enter { "\r" } else { "" };
            let event = json!({"type": kind, "key": name, "windowsVirtualKeyCode": key as u8, "text": text});
            self.send("Input.dispatchKeyEvent", event);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Key {
    Tab = 9,
    Enter = 13,
    Escape = 27,
}

/// A JavaScript expression for the first visible element that matches `selector` and shows `text`.
fn find_element_script(selector: &str, text: &str) -> String {
    let shows = format!("it.checkVisibility() && it.textContent.includes({})", json!(text));
    format!("[...document.querySelectorAll({})].find(it => {shows})", json!(selector))
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
        let _ = self.process.wait();
    }
}
