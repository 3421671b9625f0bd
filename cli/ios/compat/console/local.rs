//! Tests the web console as it is served by `ios ui`, the local proxy that logs the browser in with a one-time link.

use super::users::enable_authentication;
use crate::fixture::{
    Cluster, Process, connect, eventually, exit_code_and_output,
    http::{exchange, send_request, status_and_body},
};
use chromium::Browser;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::fs::MetadataExt,
    process::Stdio,
};

#[test]
fn the_link_logs_in_only_once_and_the_session_survives_the_loss_of_the_member() {
    let mut cluster = Cluster::start(3, "");
    cluster.ios(&["put", "color", "blue"]);
    let first = enable_authentication(&cluster);
    let endpoint = cluster.client_address(first).to_string();
    let command = |user| cluster.command(&["ui", "--no-open", "--endpoints", &endpoint, "--user", user]);
    let (code, text) = exit_code_and_output(&mut command("root:wrong"));
    assert!(code != 0 && text.contains("password"), "{text}");
    let mut ui = Process::start(command("root:right").stdout(Stdio::piped()).stderr(Stdio::null()));
    let link = BufReader::new(ui.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let (address, code) = link.strip_prefix("http://").unwrap().split_once("/ui/#code=").unwrap();
    let address = address.parse().unwrap();
    let _idle = [(); 100].map(|()| connect(address));
    let mut browser = Browser::open(&link);
    browser.expect(".account b", "root");
    browser.expect(".figure", "3 of 3 members up");
    assert_eq!(browser.run("document.cookie + location.hash"), "#/");

    let bearer = |secret: &str| format!("Authorization: Bearer {secret}\r\n");
    assert_eq!(browser.run("localStorage.length"), 0);
    let secret = bearer(browser.run("sessionStorage.token").as_str().unwrap());
    for (line, headers, status) in [
        ("GET /keys/color", secret.clone(), 200),
        ("GET /keys/color", String::new(), 401),
        ("GET /keys/color", bearer(code), 401),
        ("POST /session", bearer(code), 401),
        ("GET /ui/../keys/color", String::new(), 404),
        ("DELETE /keys/color", format!("{secret}Origin: http://127.0.0.1:1\r\n"), 403),
    ] {
        assert_eq!(send_request(address, line, &headers, b"").status, status, "{line} {headers}");
    }
    let rebound = format!("GET /keys/color HTTP/1.1\r\nHost: evil.example\r\n{secret}\r\n");
    assert_eq!(status_and_body(&exchange(address, rebound.as_bytes())).0, 403);

    cluster.kill(first);
    browser.expect(".figure", "2 of 3 members up");
    browser.open_console_page("/key?key=color");
    browser.expect("main:not([data-stale]) .value", "blue");
}

#[test]
fn the_file_with_the_link_is_private_and_is_removed_on_exit() {
    let cluster = Cluster::start(1, "");
    let temporary = tempfile::tempdir().unwrap();
    cluster.leader();
    let mut command = cluster.command(&["ui"]);
    command.env("BROWSER", "true").env("TMPDIR", temporary.path());
    let mut ui = Process::start(command.stdout(Stdio::null()).stderr(Stdio::null()));
    let file = || fs::read_dir(&temporary).unwrap().next().map(Result::unwrap);
    eventually("the file exists", || file().is_some());
    assert_eq!(file().unwrap().metadata().unwrap().mode() & 0o777, 0o600);
    kill_process(Pid::from_child(&ui.0), Signal::TERM).unwrap();
    ui.0.wait().unwrap();
    assert!(file().is_none());
}
