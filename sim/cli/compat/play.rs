//! Tests `sim play` in Chromium, following the steps in `docs/testing/simulated-run.md`.

use chromium::Browser;
use serde_json::json;
use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};
use tempfile::TempDir;

const SIM: &str = env!("CARGO_BIN_EXE_sim");
/// A JavaScript expression for the screen position of the middle of the arrow `Accept 2` in the diagram.
const MIDDLE_OF_ACCEPT: &str = "{
    const [, x1, y1, x2, y2] = iosDiagram.visible().find(([it, , y]) => it.label == 'Accept 2' && y > 40);
    const { x, y } = canvas.getBoundingClientRect();
    [x + (x1 + x2) / 2, y + (y1 + y2) / 2]
}";

/// A running `sim play` process, with its URL and its working directory.
struct Play {
    server: Child,
    url: String,
    dir: TempDir,
}

impl Play {
    /// Opens a scenario that passes, and waits for its verdict.
    fn start(arguments: &[&str]) -> (Self, Browser) {
        let (play, mut browser) = Self::open(arguments);
        browser.expect("#verdict", "all checks passed");
        (play, browser)
    }

    fn open(arguments: &[&str]) -> (Self, Browser) {
        let dir = tempfile::tempdir().unwrap();
        let mut server =
            Command::new(SIM).arg("play").args(arguments).current_dir(&dir).stdout(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(server.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let play = Self { server, url: line.replace("Open ", ""), dir };
        let browser = Browser::open(&play.url);
        (play, browser)
    }
}

impl Drop for Play {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

/// Clicks a button, and waits for its result in the status line.
#[track_caller]
fn click_and_expect_status(browser: &mut Browser, selector: &str, button: &str, status: &str) {
    browser.click(selector, button);
    browser.expect("#status", status);
}

fn type_scenario(browser: &mut Browser, text: &str) {
    browser.run("scenario.focus()");
    browser.fill("scenario", text);
}

#[test]
fn faults_added_by_clicks_lose_a_write_and_the_shrunk_file_replays() {
    let (play, mut browser) = Play::start(&[]);
    let browser = &mut browser;
    browser.expect("#story .now", "put k a");
    browser.click("#story button", "c0.1 ends");
    browser.click("#logs .durable.committed", "put k a");
    browser.expect("#details .raw", "put k a");
    browser.expect("#stores", "k = a");
    browser.click("#details .close", "");

    let point = browser.run(MIDDLE_OF_ACCEPT);
    for kind in ["mousePressed", "mouseReleased"] {
        let event = json!({"type": kind, "x": point[0], "y": point[1], "button": "left", "clickCount": 1});
        browser.send("Input.dispatchMouseEvent", event);
    }
    click_and_expect_status(browser, "#details button", "Drop this message", "Accept index=2 nth=1”.");
    browser.click("#partition", "");
    browser.click("#details label", "n2");
    click_and_expect_status(browser, "#details button", "Cut them off", "partition n2 | n0 n1 c0 for=500ms”.");
    click_and_expect_status(browser, "#undo", "", "Undone");
    browser.wait("!scenario.value.includes('partition')");

    browser.click("#story button", "c0.1 ends");
    click_and_expect_status(browser, "#blackout", "", "crash all power for=500ms”.");
    browser.expect("#n0", "no power");
    click_and_expect_status(browser, "#blackout", "", "has no effect");
    browser.expect("#verdict", "all checks passed");
    click_and_expect_status(browser, "#nosync", "", "Disk syncs are now off");
    browser.expect("#verdict", "violated");
    browser.expect("#why", "no disk has synced it");
    browser.expect("#why", "its log lacks the write");
    browser.expect("#logs .lost", "put k a");

    click_and_expect_status(browser, "#shrink", "", "Shrunk from");
    browser.wait("!scenario.value.includes('set drop')");
    click_and_expect_status(browser, "#save", "", "sim replay scenario-1.ios");
    let replay = Command::new(SIM).args(["replay", "scenario-1.ios"]).current_dir(&play.dir).output().unwrap();
    let printed = String::from_utf8(replay.stdout).unwrap();
    let digest = browser.run("/digest \\w{16}/.exec(facts.textContent)[0]");
    assert!(replay.status.success() && printed.contains("violation"), "{printed}");
    assert!(printed.contains(digest.as_str().unwrap()), "{digest} in {printed}");
}

#[test]
fn bad_and_endless_scenarios_get_an_error() {
    let (_play, mut browser) = Play::start(&["--seconds", "2"]);
    type_scenario(&mut browser, "seed 1\n\nat 1s crush n0\n");
    browser.expect("#lines .error", "crush");
    browser.expect("#problems", "Line 3: unknown action \"crush\"");
    type_scenario(&mut browser, "cluster members=9 heartbeat=1ms\nrun 3600s");
    browser.expect("#status", "stopped after 2 s of CPU time");

    let markup = "</script><img/src/onerror=x>";
    type_scenario(&mut browser, &format!("# {markup}\nat 1s c0 put k \"{markup}\""));
    browser.expect("#story", markup);
    browser.click("#story button", "c0.1 ends");
    browser.expect("#logs", markup);
    assert_eq!(browser.run("document.images.length"), 0);

    let (_play, mut browser) = Play::start(&["--seconds", "60", "--megabytes", "100"]);
    type_scenario(&mut browser, "cluster clients=16\nworkload ops=100000 reads=0% value=60000 in_flight=64\nrun 3600s");
    browser.expect("#status", "stopped at 100 MB");
}

#[test]
#[cfg(target_os = "linux")]
fn a_worker_exits_when_its_server_is_killed() {
    let (play, mut browser) = Play::start(&["--seconds", "120"]);
    browser.send("Log.disable", json!({}));
    type_scenario(&mut browser, "cluster members=9 heartbeat=1ms\nrun 3600s");
    let read = |process: &Path, file| fs::read_to_string(process.join(file)).unwrap_or_default();
    let mut pause = |_: &u32| drop(browser.run("new Promise(done => setTimeout(done, 50))"));
    let is_worker = |process: &PathBuf| {
        read(process, "status").contains(&format!("PPid:\t{}\n", play.server.id()))
            && read(process, "limits").contains(" 120 ")
    };
    let find = |_| fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path()).find(is_worker);
    let worker = (0..200).inspect(&mut pause).find_map(find).unwrap();
    drop(play);
    assert!((0..100).inspect(pause).any(|_| read(&worker, "cmdline").is_empty()));
}

#[test]
fn the_name_of_a_saved_file_is_safe_in_a_shell() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("`a b;c.ios");
    fs::write(&file, "c0 put k a").unwrap();
    let (_play, mut browser) = Play::start(&[file.to_str().unwrap()]);
    click_and_expect_status(&mut browser, "#save", "", "sim replay scenario-a-b-c-1.ios");
}

#[test]
fn a_failing_run_opens_on_its_failure() {
    let gallery = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scenarios/gallery");
    let (_play, mut browser) = Play::open(&[gallery.join("no-sync.ios").to_str().unwrap()]);
    browser.expect("#n0", "no power");
    browser.expect("#logs .lost", "put k a");
    browser.wait("iosDiagram.visible().some(([it, , y]) => it.record.text == 'power lost' && y < canvas.clientHeight)");
    assert_eq!(browser.run("logs.textContent.includes('capacities')"), false);

    // No write is lost in this run, so the page opens on the violation itself.
    let (_play, mut browser) = Play::open(&[gallery.join("stale-read.ios").to_str().unwrap()]);
    browser.wait("iosDiagram.visible().some(([it]) => it.sort == 'violation')");
}

#[test]
fn a_run_does_not_open_at_time_zero() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "at 0s pause c0 for=1ms\nat 1s c0 put k a").unwrap();
    let (_play, mut browser) = Play::start(&[file.path().to_str().unwrap()]);
    browser.expect("#now", "1.000 s");
}

#[test]
fn a_long_run_opens_on_its_overview_and_zooms_in_to_arrows() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "cluster heartbeat=5ms\nworkload ops=100 think=0s..1s\nat 1s pause n0 for=1ms times=40 gap=1ms\n\
                at 30s crash leader power for=1s\nrun 32s";
    fs::write(&file, text).unwrap();
    let (_play, mut browser) = Play::start(&[file.path().to_str().unwrap()]);
    browser.wait("chart.checkVisibility() && !canvas.checkVisibility()");
    browser.expect("#periods .outage", "no leader");
    // The initial page does not include the events of this period, because the number of events per page is limited.
    browser.click("#periods button", "loses power");
    browser.expect("#now", "30.000 s");
    browser.expect("#leftout", "from 29.990 s");
    browser.wait("canvas.checkVisibility() && iosDiagram.visible().some(([it]) => it.sort == 'message')");
    browser.click("#above", "");
    (0..8).for_each(|_| browser.click("#closer", ""));
    browser.wait("canvas.checkVisibility() && parseFloat(now.textContent) < 20");
}

#[test]
fn a_foreign_page_cannot_use_the_server() {
    let (play, mut browser) = Play::start(&[]);
    let url = &play.url;
    let files = || fs::read_dir(&play.dir).unwrap().count();
    let (host, secret) = url.trim_start_matches("http://").split_once('/').unwrap();

    // This page has another origin, and even knows the secret. The browser is expected to log errors about it.
    browser.send("Log.disable", json!({}));
    browser.visit(&format!("http://{}/", host.replace("127.0.0.1", "localhost")));
    browser.expect("body", "Open the address");
    browser.run(&format!("fetch('{url}save', {{method: 'POST', mode: 'no-cors', body: 'seed 1'}}).catch(() => 0)"));
    assert_eq!(browser.run(&format!("fetch('{url}').then(() => 'read', () => 'refused')")), "refused");
    // A page can inspect a frame only if it has the same origin, so this is how to see whether the frame has loaded.
    let frame = format!("Object.assign(document.createElement('iframe'), {{src: '/{secret}', onload}})");
    browser.run(&format!("new Promise(onload => document.body.append({frame}))"));
    assert_eq!(browser.run("document.querySelector('iframe').contentDocument === null"), true);

    let post = |path: &str, named_host: &str, origin: &str| {
        let mut stream = TcpStream::connect(host).unwrap();
        let mut response = String::new();
        let head = format!("POST /{path} HTTP/1.1\r\nhost: {named_host}\r\norigin: http://{origin}\r\n");
        stream.write_all((head + "content-length: 6\r\n\r\nseed 1").as_bytes()).unwrap();
        stream.read_to_string(&mut response).unwrap();
        response[9..12].to_string()
    };
    let save = format!("{secret}save");
    assert_eq!(post(&save, "localhost.example", "localhost.example"), "403", "DNS rebinding");
    assert_eq!(post(&save, host, "127.0.0.1:1"), "403");
    assert_eq!(post(&format!("{:032}/save", 0), host, host), "403");
    assert_eq!(post(&format!("{save}/../x"), host, host), "404");
    assert_eq!(files(), 0);

    std::os::unix::fs::symlink("elsewhere", play.dir.path().join("scenario-1.ios")).unwrap();
    assert_eq!(post(&save, host, host), "200");
    assert_eq!((fs::read_to_string(play.dir.path().join("scenario-2.ios")).unwrap().as_str(), files()), ("seed 1", 2));
}

#[test]
fn timed_the_page_is_redrawn_within_half_a_second_of_a_click() {
    const CLICK_TO_FRAME: &str = "new Promise(resolve => {
        const began = performance.now(), before = facts.textContent;
        const check = () => facts.textContent == before ? requestAnimationFrame(check)
            : setTimeout(() => resolve(Math.round(performance.now() - began)));
        document.querySelector('.leader button').click();
        check();
    })";
    let (_play, mut browser) = Play::start(&[]);
    let mut millis = [(); 9].map(|()| {
        let millis = browser.run(CLICK_TO_FRAME).as_u64().unwrap();
        click_and_expect_status(&mut browser, "#undo", "", "Undone");
        millis
    });
    millis.sort_unstable();
    println!("milliseconds: {millis:?}");
    assert!(millis[4] < 500);
}
