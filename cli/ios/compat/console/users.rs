//! Tests logins and permissions in the web console.

use super::console_url;
use crate::{
    fixture::{Cluster, assert_success, dev::Dev, http::send_request},
    tools::tool,
};
use chromium::{Browser, Key};
use serde_json::json;
use std::fs;

fn enter_credentials(browser: &mut Browser, user_field: &str, user: &str, password: &str) {
    browser.fill(user_field, user);
    browser.press(Key::Tab);
    browser.fill("password", password);
    browser.press(Key::Enter);
}

/// Adds the user `root` with the password "right", and enables authentication. Returns the leader, which has applied
/// that change.
pub fn enable_authentication(cluster: &Cluster) -> u8 {
    let leader = cluster.leader();
    let body = br#"{"name": "root", "password": "right", "user": "root", "role": "root"}"#;
    for path in ["user/add", "user/grant", "enable"] {
        assert_eq!(
            send_request(cluster.client_address(leader), &format!("POST /v3/auth/{path}"), "", body).status,
            200,
            "{path}"
        );
    }
    leader
}

fn grant_role(browser: &mut Browser, user: &str, role: &str) {
    browser.click(&format!("[aria-label='Grant a role to {user}']"), "");
    browser.run(&format!("document.querySelector('dialog select').value = '{role}'"));
    browser.click("dialog button", "Grant");
    browser.expect("[aria-label=Users] .chip", role);
}

#[test]
fn users_see_and_change_only_what_their_roles_allow() {
    let cluster = Cluster::start(1, "");
    cluster.ios(&["put", "secret/plan", "classified"]);
    cluster.ios(&["put", "public/motd", "hello"]);
    let browser = &mut Browser::open(&format!("{}/#/access", console_url(&cluster, 0)));
    for user in ["root", "eve"] {
        browser.click("button", "Add user");
        enter_credentials(browser, "name", user, "right");
    }
    grant_role(browser, "root", "root");
    cluster.ios(&["auth", "enable"]);

    enter_credentials(browser, "user", "eve", "wrong");
    browser.expect(".login .notice", "Authentication failed");
    browser.fill("password", "right");
    browser.press(Key::Enter);
    browser.expect("main", "These are your own permissions");
    for view in ["/overview", "/keys", "/key?key=secret/plan", "/history?prefix=secret/", "/locks", "/locks?tab=leases"]
    {
        browser.open_console_page(view);
        browser.expect("main", "Permission denied");
    }
    browser.open_console_page("/clients");
    assert_eq!(browser.run("document.cookie == '' && !document.body.textContent.includes('secret')"), true);

    let eve_tab = browser.new_tab(&format!("{}/#/access", console_url(&cluster, 0)));
    enter_credentials(browser, "user", "root", "right");
    browser.click("button", "Add role");
    browser.fill("name", "readers");
    browser.press(Key::Enter);
    browser.click("[aria-label='Grant a permission to readers']", "");
    browser.click("dialog input", "");
    browser.fill("text", "public/");
    browser.press(Key::Enter);
    grant_role(browser, "eve", "readers");

    let root_tab = std::mem::replace(&mut browser.tab, eve_tab);
    browser.open_console_page("/keys?prefix=secret/");
    browser.expect(".empty a", "public/");
    browser.open_console_page("/");
    browser.click(".node a", "motd");
    browser.expect(".value", "hello");
    browser.click("button", "Edit");
    browser.click("dialog button", "Save");
    browser.expect("dialog", "Not done. Permission denied");

    let eve_tab = std::mem::replace(&mut browser.tab, root_tab);
    browser.click("[aria-label='Revoke public/… from readers']", "");
    browser.click("dialog button", "Revoke");
    browser.wait("!document.body.textContent.includes('public/')");
    browser.click("tr:has([aria-label='Grant a role to eve']) button", "Delete");
    browser.click("dialog button", "Delete");
    browser.click("[aria-label='Log out']", "");
    browser.expect("h1", "Log in");
    browser.tab = eve_tab;
    browser.expect("h1", "Log in");
    browser.wait("!document.body.textContent.includes('hello')");
}

#[test]
fn a_password_logs_in_without_a_leader_and_every_page_works() {
    let mut cluster = Cluster::start(3, "");
    let lease = cluster.ios(&["lease", "grant", "1h"]);
    cluster.ios(&["put", "color", "blue", "--lease", lease.trim()]);
    let survivor = enable_authentication(&cluster);
    (1..3).for_each(|other| cluster.kill((survivor + other) % 3));
    let browser = &mut Browser::open(&format!("http://{}/", cluster.client_address(survivor)));
    enter_credentials(browser, "user", "root", "right");
    browser.expect(".figure", "1 of 3 members up");
    browser.click(".banner a", "What happened?");
    browser.expect("main:not([data-stale])", "Lost the quorum");
    for (view, text) in [
        ("/keys", "color"),
        ("/history", "blue"),
        ("/locks", "No locks"),
        ("/locks?tab=leases", lease.trim()),
        ("/access", "Add user"),
        ("/key?key=color", lease.trim()),
    ] {
        browser.open_console_page(view);
        browser.expect("[data-stale]", text);
    }
    browser.click("button", "Delete");
    browser.click("dialog button", "Delete key");
    browser.expect("dialog", "Not done. Nothing can be changed");
    assert_eq!(browser.run("sessionStorage.length + localStorage.length"), 0);

    cluster.start_member((survivor + 1) % 3);
    browser.wait("sessionStorage.token && !document.querySelector('[data-stale]')");
    browser.click("dialog button", "Delete key");
    browser.expect(".empty", "This key does not exist");
}

#[test]
fn a_certificate_logs_in_and_no_other_site_can_use_it() {
    const SETUP: &str = r#"
        export IOS_CONFIG=ios.toml IOS_CACERT=tls/trust/ca.crt
        export IOS_CERT=tls/users/root.crt IOS_CERT_KEY=tls/users/root.key
        "$0" user add root --no-password --timeout 20s
        "$0" auth enable --timeout 20s
        openssl pkcs12 -export -in $IOS_CERT -inkey $IOS_CERT_KEY -out root.p12 -passout pass:test
        mkdir -p ~/.pki/nssdb ~/profile/Default
        certutil -d ~/.pki/nssdb -N --empty-password
        certutil -d ~/.pki/nssdb -A -n ios -t C,, -i $IOS_CACERT
        pk12util -d ~/.pki/nssdb -i root.p12 -W test
    "#;
    tool("pk12util");
    let dev = Dev::start(&["-n", "1", "--tls"]);
    let home = tempfile::tempdir().unwrap();
    let mut setup = tool("sh");
    setup.args(["-ec", SETUP, crate::fixture::IOS]).env("HOME", home.path()).current_dir(dev.root());
    assert_success(&setup.output().unwrap());
    // Without this setting, Chromium prompts the user to select a certificate.
    let choice = json!({"auto_select_certificate": {"*,*": {"setting": {"filters": [{}]}}}});
    let preferences = json!({"profile": {"content_settings": {"exceptions": choice}}});
    fs::write(home.path().join("profile/Default/Preferences"), preferences.to_string()).unwrap();

    let console = dev.printed.lines().find_map(|line| line.strip_prefix("web console:  ")).unwrap();
    let mut browser = Browser::open_in(home, console);
    browser.expect(".account b", "root");
    browser.expect(".account small", "Client certificate");
    browser.expect(".figure", "1 of 1 member up");
    for name in ["of n0", "of the user root"] {
        browser.expect("[aria-label=Certificates] tr:has(.good)", name);
    }

    let post = |path: &str, body: &str| {
        let options = json!({"method": "POST", "mode": "no-cors", "credentials": "include", "body": body});
        format!("fetch('{console}../{path}', {options}).then(response => response.type)")
    };
    let writes = [post("request", "put a 1"), post("v3/kv/put", r#"{"key": "Yg=="}"#)];
    // A page on another port has another origin, so its writes must fail. The same writes succeed from the console.
    let console_tab = browser.new_tab(&format!("https://127.0.0.1:{}/livez", dev.http_port(0)));
    browser.expect("body", "ok");
    writes.iter().for_each(|write| assert_eq!(browser.run(write), "opaque"));
    browser.tab = console_tab;
    browser.open_console_page("/keys");
    browser.expect(".empty", "No keys here");
    writes.iter().for_each(|write| assert_eq!(browser.run(write), "basic"));
    browser.expect("h2", "2 keys");
}
