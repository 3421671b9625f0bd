//! Runs the examples on the reference pages in `docs/`. Examples that need more than one machine are left out.
//!
//! `marked_blocks` returns the code blocks that a page marks with the name of the running test. `Terminal::type_block`
//! types a block into a shell, and checks the results.

use super::terminal::{SLOW_ELECTIONS, Terminal};
use crate::{fixture::pages::marked_blocks, network::Network};

#[test]
fn etcd_page_examples_work() {
    let [grpc, json] = marked_blocks("docs/reference/etcd.md");
    let mut terminal = Terminal::open(&Network::enter());
    terminal.type_block(&grpc);
    terminal.type_block(&json);
}

#[test]
fn http_page_examples_work() {
    let [readiness, transcript] = marked_blocks("docs/reference/http.md");
    let mut terminal = Terminal::open(&Network::enter());
    terminal.start_cluster();
    assert_eq!(terminal.run(&readiness), "ok\n");
    terminal.write("photo.jpg", "a photo");
    // The `Date` header is not compared, because its weekday and month are words that change.
    let lines = transcript.lines().map(|line| if line.starts_with("Date: ") { "..." } else { line });
    terminal.type_block(&lines.collect::<Vec<_>>().join("\n"));
}

#[test]
fn configuration_page_examples_work() {
    let [commands] = marked_blocks("docs/reference/configuration.md");
    Terminal::open(&Network::enter()).type_block(&commands);
}

#[test]
fn quorums_page_example_works() {
    let [command] = marked_blocks("docs/reference/consistency.md");
    Terminal::open(&Network::enter()).type_block(&command);
}

#[test]
fn the_page_of_ios_quorum_works() {
    let [file, transcript] = marked_blocks("docs/reference/quorum.md");
    let mut terminal = Terminal::open(&Network::enter());
    terminal.write("plan.toml", &file);
    terminal.type_block(&transcript);
}

#[test]
fn monitoring_page_finds_a_dead_member() {
    let [healthy, degraded] = marked_blocks("docs/operations/monitoring.md");
    let mut terminal = Terminal::open(&Network::enter());
    terminal.run(SLOW_ELECTIONS);
    terminal.start_cluster();
    terminal.elect_n0();
    terminal.type_block(&healthy);
    terminal.run("ios dev fault crash n2");
    terminal.type_block(&degraded);
}

/// The rows depend on what clients are doing at the time, so only the headers of the tables are compared.
#[test]
fn console_page_shows_the_real_columns() {
    let blocks: [_; 5] = marked_blocks("docs/operations/console.md");
    let mut terminal = Terminal::open(&Network::enter());
    terminal.start_cluster();
    terminal.run("ios watch jobs/ & ios lock migration -- sleep 600 &");
    terminal.retry_until_success("ios leader migration && ios clients | grep jobs/");
    terminal.run("for value in 1 2 3 4 5 6; do ios put conf/port $value; done");
    for block in blocks {
        let is_shown = |line: &&str| line.starts_with("$ ") || line.starts_with(char::is_uppercase);
        let lines = block.lines().filter(is_shown).map(|line| format!("{line}\n...\n"));
        terminal.type_block(&lines.collect::<String>());
    }
}

#[test]
fn console_page_exports_a_certificate() {
    let [export] = marked_blocks("docs/operations/console.md");
    let mut terminal = Terminal::open(&Network::enter());
    terminal.run("ios config example -n 3 > ios.toml && ios tls init --config ios.toml");
    // A reader of the page would type the password at a prompt. The test passes it as an option.
    terminal.run(&format!("{} -passout pass:secret", export.trim()));
    assert!(terminal.run("openssl pkcs12 -in root.p12 -passin pass:secret -nokeys").contains("root"));
}

#[test]
fn disasters_page_sets_a_lost_root_password() {
    let [passwd] = marked_blocks("docs/operations/disasters.md");
    let mut terminal = Terminal::open(&Network::enter());
    terminal.write("ios.toml", "[[member]]\nid = 0\npeer = \"127.0.0.1:7100\"\nclient = \"127.0.0.1:7200\"\n");
    terminal
        .type_block("export IOS_CONFIG=ios.toml\nios serve --init\necho lost | ios user add root && ios auth enable");
    terminal.type_block("kill $! && wait\nios serve --root-on-loopback\nios health --wait");
    terminal.run(&format!("echo new | {passwd}"));
    terminal.type_block("kill $! && wait\nios serve\nios put a 1 --user root:new");
}
