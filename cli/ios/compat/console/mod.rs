//! Tests the web console in Chromium, against real clusters.

mod local;
mod users;

use crate::fixture::{
    Cluster, Process, eventually,
    http::send_request,
    incident::{DELETED_PREFIX, FLOODED_PREFIX, Incident, LOCK, REWRITTEN_KEY},
    undo::write_keys,
};
use chromium::{Browser, Key};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::{
    process::Stdio,
    time::{Duration, Instant},
};

fn console_url(cluster: &Cluster, id: u8) -> String {
    format!("http://{}/ui", cluster.client_address(id))
}

/// Opens the overview page, runs `navigate`, and asserts that it has used at most three clicks.
fn within_three_clicks(browser: &mut Browser, navigate: impl FnOnce(&mut Browser)) {
    browser.open_console_page("/overview");
    browser.clicks = 0;
    navigate(browser);
    assert!(browser.clicks <= 3, "{} clicks", browser.clicks);
}

#[test]
fn each_question_of_an_incident_is_answered_within_three_clicks() {
    let cluster = Cluster::start(3, "");
    let browser = &mut Browser::open(&console_url(&cluster, (cluster.leader() + 1) % 3));
    let incident = Incident::start(&cluster);
    within_three_clicks(browser, |browser| {
        browser.click("nav a", "Clients");
        browser.expect("[aria-label='Busiest clients'] tbody tr:first-child", "collector");
        browser.expect("[aria-label='Busiest prefixes'] tbody tr:first-child", FLOODED_PREFIX);
    });
    within_three_clicks(browser, |browser| {
        browser.wait("parseFloat(document.querySelector('[aria-label=Requests] .legend b').textContent) > 0");
        browser.click("a.figure", "Data");
        browser.expect("tbody tr:first-child .node", FLOODED_PREFIX);
    });
    let lock = format!("[aria-label={LOCK}]");
    within_three_clicks(browser, |browser| {
        browser.click("nav a", "Locks");
        for fact in ["holds", &format!("pid {}", incident.holder_pid), " ago"] {
            browser.expect(&format!("{lock} tbody tr:first-child"), fact);
        }
        browser.expect(&lock, "1 waiter");
    });
    within_three_clicks(browser, |browser| {
        browser.click("nav a", "Keys");
        browser.click(&format!("[aria-label='Expand {DELETED_PREFIX}']"), "");
        browser.click(".node a", &REWRITTEN_KEY[DELETED_PREFIX.len()..]);
        browser.expect("[aria-label=Details]", "deployer");
        browser.expect("[aria-label=Details] time", " ago");
    });
    within_three_clicks(browser, |browser| {
        browser.click("nav a", "History");
        browser.fill("filter", DELETED_PREFIX);
        browser.press(Key::Enter);
        browser.expect(".breadcrumbs", DELETED_PREFIX);
        browser.click(&format!("#revision-{} button", incident.deletion_revision), "Undo");
        browser.click("dialog button", "Change 19 keys");
        browser.expect("dialog", "19 keys restored, 1 key left alone");
        browser.expect("dialog tr:has(.warn)", REWRITTEN_KEY);
    });
    assert_eq!(cluster.ios(&["get", "--prefix", DELETED_PREFIX]).matches("old").count(), 19);
    assert_eq!(cluster.ios(&["get", REWRITTEN_KEY]), "new\n");

    browser.open_console_page("/locks");
    browser.click(&format!("{lock} button"), "Revoke");
    browser.expect("dialog", "The holder keeps running until it notices");
    browser.click("dialog button", "Revoke lease");
    browser.wait(&format!("!document.body.textContent.includes('pid {}')", incident.holder_pid));
}

#[test]
fn an_open_console_follows_the_loss_of_the_leader_and_of_the_quorum() {
    let mut cluster = Cluster::start(3, "");
    cluster.ios(&["put", "color", "blue"]);
    let mut browser = Browser::open("about:blank");
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    browser.visit(&console_url(&cluster, leader));
    browser.expect(".figure", "3 of 3 members up");
    // `new_tab` switches to the new tab, and returns the previous one.
    let leader_tab = browser.new_tab(&console_url(&cluster, follower));
    browser.expect(".figure", "3 of 3 members up");

    cluster.kill(leader);
    browser.expect(".members tr:has(.bad)", &format!("n{leader}"));
    browser.expect(".members .badge", "leader");
    browser.expect(".findings", "writes are still committed. The cluster survives no further failure.");
    let doctor = cluster.command(&["doctor", "--json"]).output().unwrap();
    let diagnostics: Vec<Value> = serde_json::from_slice(&doctor.stdout).unwrap();
    let diagnostic = diagnostics.iter().find(|diagnostic| diagnostic["node"] == leader).unwrap();
    browser.expect(".findings .command", diagnostic["commands"][0].as_str().unwrap());

    let follower_tab = std::mem::replace(&mut browser.tab, leader_tab);
    browser.expect(".banner", &format!("n{leader} does not respond"));
    browser.click(".banner a", &format!("n{third}"));
    browser.expect(".brand", &format!("n{third}"));

    browser.tab = follower_tab;
    cluster.signal(third, Signal::STOP);
    browser.expect(".banner", "cannot find a leader");
    browser.expect(".findings", "which may still be serving");
    browser.expect(".findings .notice:first-child p", "First check the network");
    browser.expect(".figure", "No quorum");
    browser.wait("!document.querySelector('.findings').innerText.includes('--accept-loss')");
    browser.click(".findings > :last-child summary", "Last resort");
    browser.expect(".last-resorts[open] .command", "--accept-loss");
    browser.click("nav a", "Keys");
    browser.expect("[data-stale] .node", "color");
    cluster.signal(third, Signal::CONT);
    browser.expect("main:not([data-stale]) .node", "color");
    browser.wait("document.querySelector('.banner:empty')");
}

#[test]
fn the_second_of_two_editors_sees_the_conflict() {
    let cluster = Cluster::start(1, "");
    let console = console_url(&cluster, cluster.leader());
    let mut browser = Browser::open(&format!("{console}/#/keys"));
    browser.expect(".empty", "No keys here");
    browser.click("button", "New key");
    browser.fill("key", "app/größe");
    browser.press(Key::Tab);
    browser.fill("value", r#"{"id":12345678901234567890}"#);
    browser.click("dialog button", "Save");
    browser.expect(".value.json", r#""id": 12345678901234567890"#);
    browser.click("button", "Edit");
    browser.fill("value", "mine");
    browser.click("dialog button", "Save");
    browser.expect("dialog", "This is not valid JSON");
    browser.click("dialog #anyway", "");

    let address = browser.run("location.href");
    let first_tab = browser.new_tab(address.as_str().unwrap());
    browser.click("button", "Edit");
    browser.fill("value", "theirs");
    browser.click("dialog button", "Save");
    browser.click("dialog #anyway", "");
    browser.click("dialog button", "Save");
    browser.expect(".value", "theirs");

    browser.tab = first_tab;
    // The page behind the editor shows the new value, but the editor still has the revision that it first loaded.
    browser.expect(".value", "theirs");
    browser.click("dialog button", "Save");
    browser.expect("dialog del", "theirs");
    browser.expect("dialog ins", "mine");
    assert_eq!(cluster.ios(&["get", "app/größe"]), "theirs\n");
    browser.click("dialog input:invalid", "");
    browser.click("dialog button", "Overwrite");
    browser.expect(".value", "mine");

    browser.click("button", "Delete");
    cluster.ios(&["put", "app/größe", "newer"]);
    browser.click("dialog button", "Delete key");
    browser.expect("dialog", "Somebody has changed this key");
    browser.press(Key::Escape);
    browser.expect(".value", "newer");
    browser.click("button", "Delete");
    browser.click("dialog button", "Delete key");
    browser.expect(".empty", "This key does not exist");

    browser.open_console_page("/history?prefix=app/");
    browser.click(".revision:nth-of-type(3) button", "Revert");
    browser.click("dialog button", "Change 1 key");
    browser.expect("dialog", "1 key restored");
    assert_eq!(cluster.ios(&["get", "app/größe"]), "theirs\n");
}

#[test]
fn history_is_filtered_and_undoes_whole_operations() {
    let cluster = Cluster::start(1, "");
    let address = cluster.client_address(cluster.leader());
    write_keys(&cluster, "jobs/", 2500);
    cluster.ios(&["delete", "--prefix", "jobs/"]);
    for (agent, key) in [("job", "a"), ("other", "b"), ("#10 job", "c")] {
        send_request(address, &format!("PUT /keys/{key}"), &format!("User-Agent: {agent}\r\n"), b"1");
    }
    let mut browser = Browser::open(&format!("{}/#/history", console_url(&cluster, 0)));
    browser.expect("#revision-9", "2,500 keys with the prefix jobs/");
    browser.click("[name=author]", "");
    browser.fill("author", "other");
    browser.press(Key::Enter);
    browser.expect(".revision:only-of-type", "Revision 11");
    for filter in ["to=1000", "from=9000000000000"] {
        browser.open_console_page(&format!("/history?{filter}"));
        browser.expect(".empty", "No changes");
    }
    // The first list ends in the middle of the deletion. The second list shows the undo of that deletion.
    for (filter, result, count) in [
        ("before=8", "2,500 keys restored", "2503\n"),
        ("author=browser", "2,500 keys deleted", "3\n"),
        ("author=job&from=1000&to=9000000000000", "2 keys deleted", "1\n"),
    ] {
        browser.open_console_page(&format!("/history?{filter}"));
        browser.click(".revision button", "Undo");
        browser.click("dialog button", "Change");
        browser.expect("dialog .notice.good", result);
        assert_eq!(cluster.ios(&["count"]), count);
    }
}

#[test]
fn every_page_shows_hostile_text_as_text_and_fits_a_phone() {
    const MARKUP: &str = r#""><img src=x onerror=hacked=1>"#;
    let cluster = Cluster::start(1, "");
    let address = cluster.client_address(cluster.leader());
    let script = format!("<script>hacked=1</script>{MARKUP}");
    let user_agent = format!("User-Agent: {MARKUP}\r\n");
    let key = utf8_percent_encode(MARKUP, NON_ALPHANUMERIC).to_string();
    let put = |key: &str, value: &[u8]| {
        assert_eq!(send_request(address, &format!("PUT /keys/{key}"), &user_agent, value).status, 200)
    };
    cluster.ios(&["role", "add", "any"]);
    cluster.ios(&["role", "grant", "any", "read", MARKUP]);
    let _clients = [&["lock", MARKUP, "--", "sleep", "600"][..], &["watch", MARKUP]]
        .map(|line| Process::start(cluster.command(&[]).args(line).stdout(Stdio::null()).stderr(Stdio::null())));
    put(&"w".repeat(2000), &[b'w'; 100_000]);
    put("%e2%80%aetxt.exe", b"");
    put("%ff%00&%23", b"\xff\0\r\n");
    let mut browser = Browser::open(&console_url(&cluster, 0));
    browser.resize(360);
    let pages = [
        ("/overview", "1 of 1 member up"),
        ("/events", "Was elected"),
        ("/keys", r"\xe2\x80\xaetxt.exe"),
        ("/keys?search=onerror", MARKUP),
        ("/keys?order=history", MARKUP),
        (&format!("/keys?prefix={key}/"), MARKUP),
        (&format!("/key?key={key}"), "<script>hacked=1</script>"),
        (&format!("/key?key={key}&as=text"), "<script>hacked=1</script>"),
        (&format!("/key?key={key}&as=hex"), "5b 22 3c 73"),
        (&format!("/key?key={}", "w".repeat(2000)), "This is the beginning"),
        ("/history", "<script>hacked=1</script>"),
        ("/locks", MARKUP),
        ("/locks?tab=leases", MARKUP),
        ("/clients", MARKUP),
        ("/clients?tab=connections", "native"),
        ("/clients?tab=watches", MARKUP),
        ("/access", MARKUP),
        ("/constructor", "No such page"),
    ];
    for (page, text) in pages {
        put(&key, json!([script, page.len()]).to_string().as_bytes());
        browser.open_console_page(page);
        browser.expect("main", text);
        assert_eq!(browser.run("!window.hacked && !document.querySelector('main img, main script')"), true, "{page}");
        assert_eq!(browser.run("document.documentElement.scrollWidth <= innerWidth"), true, "{page}");
    }
    browser.open_console_page("/keys");
    browser.click(".node a", r"\xff\x00&#");
    browser.click("button", "Edit");
    browser.click("dialog button", "Save");
    browser.expect("#toast", "Saved");
    assert_eq!(send_request(address, "GET /keys/%ff%00&%23", "", b"").body, b"\xff\0\r\n");
    let head = send_request(address, "GET /ui/", "", b"").head;
    assert!(
        ["script-src 'self';", "frame-ancestors 'none'", "trusted-types 'none'"]
            .iter()
            .all(|directive| head.contains(directive))
    );
}

/// The time limit applies to an optimised binary, so `.ci/run` runs this test with `--release`.
#[test]
fn timed_every_view_of_a_million_keys_takes_less_than_a_second() {
    let cluster = Cluster::start(1, "");
    let address = cluster.client_address(cluster.leader());
    for batch in 0..2000 {
        // Half of the keys are directly under `flat/`, and the others are spread over a thousand prefixes.
        let prefix = if batch < 1000 { format!("flat/{batch:03}") } else { format!("tree/{batch}/") };
        let line = Vec::from_iter((0..500).map(|key| format!("put {prefix}{key:03} {key:032}"))).join("; ");
        eventually("the keys are written", || {
            send_request(address, "POST /request", "", line.as_bytes()).status == 200
        });
    }
    let mut browser = Browser::open(&console_url(&cluster, 0));
    browser.expect(".figure", "1,000,000");
    let log_length = cluster.log(0).len();
    let pages = [
        ("/overview", "1,000,000"),
        ("/keys", "1,000,000 keys"),
        ("/keys?order=history", "tree/"),
        ("/keys?prefix=flat/", "Show more"),
        ("/keys?prefix=tree/", "Show more"),
        ("/keys?search=1999/499", "1 key"),
        ("/key?key=flat/000000", "created"),
        ("/history", "tree/1999/"),
        ("/history?prefix=flat/000", "flat/000"),
        ("/locks", "No locks"),
        ("/locks?tab=leases", "No leases"),
        ("/clients", "Busiest clients"),
        ("/access", "ios:monitor"),
    ];
    let medians = pages.map(|(page, text)| {
        let mut times = [(); 3].map(|()| {
            browser.open_console_page("/nothing");
            let started = Instant::now();
            browser.open_console_page(page);
            browser.expect("main", text);
            started.elapsed()
        });
        times.sort();
        println!("{page}: {times:.2?}");
        (times[1], page)
    });
    let log = &cluster.log(0)[log_length..];
    assert!(!log.contains("slow request"), "{log}");
    assert!(medians.iter().all(|(median, _)| *median < Duration::from_secs(1)), "{medians:.2?}");
}
