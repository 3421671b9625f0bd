//! Tests of the documentation pages whose commands run on several machines.
//!
//! `marked_blocks(page)` returns the code blocks that the page marks with the name of the running test, and
//! `Terminal::type_block` runs such a block.

use super::terminal::{SLOW_ELECTIONS, Terminal};
use crate::{
    fixture::pages::{marked_blocks, read_repository_file},
    network::Network,
};

/// The operator's terminal, and a terminal on each of three machines.
struct Site {
    operator: Terminal,
    machines: Vec<Terminal>,
    network: Network,
}

/// The `ios.toml` of `docs/start/three-machines.md`.
fn configuration() -> String {
    read_repository_file("docs/start/three-machines.md")
        .split("```toml\n")
        .nth(1)
        .unwrap()
        .split("```")
        .next()
        .unwrap()
        .to_owned()
}

impl Site {
    fn new() -> Self {
        let network = Network::enter();
        let machines = (0..3).map(|id| Terminal::open_on(&network, id)).collect();
        Self { operator: Terminal::open(&network), machines, network }
    }

    /// Three members without TLS, of which n0 leads.
    fn with_cluster() -> Self {
        let mut site = Self::new();
        let config = format!("[tls]\ninsecure = true\n{}", configuration());
        for (id, machine) in site.machines.iter_mut().enumerate() {
            machine.write("ios.toml", &config);
            machine.run(SLOW_ELECTIONS);
            machine.start_server(&format!("ios serve --init --id {id} --config ios.toml --data /var/lib/ios"));
        }
        site.operator.write("ios.toml", &config);
        site.operator.run("export IOS_CONFIG=ios.toml");
        site.operator.elect_n0();
        site.operator.run("ios put a 1");
        site
    }
}

#[test]
fn security_page_maintains_certificates() {
    let [renew, change_authorities, admit] = marked_blocks("docs/operations/security.md");
    let mut terminal = Terminal::open(&Network::enter());
    terminal.write("ios.toml", &configuration());
    terminal.run("ios tls init --config ios.toml >> ios.toml && ios tls issue billing && cp -r tls first");
    terminal.type_block(&renew);
    terminal.type_block(&change_authorities);
    let verify = |ca| format!("openssl verify -CAfile {ca}/trust/ca.crt tls/users/root.crt");
    terminal.run(&format!("{} && ! {}", verify("tls"), verify("first")));
    terminal.run(r#"printf '[[member]]\nid = 3\npeer = "10.0.0.4:7100"\nclient = "10.0.0.4:7200"\n' >> ios.toml"#);
    terminal.type_block(&admit);
    terminal.run("ls tls/n3/*.crt");
}

#[test]
fn maintenance_page_replaces_two_members() {
    let [join, change] = marked_blocks("docs/operations/maintenance.md");
    let mut site = Site::with_cluster();
    for id in [3, 4] {
        let mut machine = Terminal::open(&site.network);
        let host = format!("10.0.0.{}", id + 1);
        let member = format!("[[member]]\nid = {id}\npeer = \"{host}:7100\"\nclient = \"{host}:7200\"\n");
        machine.write("ios.toml", &format!("[tls]\ninsecure = true\n{}{member}", configuration()));
        machine.run(&format!("{SLOW_ELECTIONS}; ip address add {host}/24 dev bridge0"));
        machine.type_block(&join.replace("--id 3", &format!("--id {id}")));
        site.operator.retry_until_success(&format!("ios member ls | grep '^n{id} .* learner'"));
        site.machines.push(machine);
    }
    site.operator.type_block(&change);
    site.machines[0].run("wait $!");
    site.operator.run("ios health --wait --endpoints 10.0.0.4:7200 && ios get a --endpoints 10.0.0.5:7200");
}

#[test]
fn disasters_page_replaces_lost_disks() {
    let [replace, manual_steps] = marked_blocks("docs/operations/disasters.md");
    let mut site = Site::with_cluster();
    let lose_disk = "kill -9 $!; wait; rm -r /var/lib/ios";
    site.operator.run("disk() { ios member ls | grep '^n2 .* voter' | cut -c 1-12; }; first=$(disk)");
    site.machines[2].run(lose_disk);
    site.machines[2].type_block(&replace);
    site.operator.retry_until_success("second=$(disk) && [ -n \"$second\" ] && [ \"$second\" != \"$first\" ]");
    site.operator.run("ios health --wait");

    site.machines[2].run(lose_disk);
    site.machines[2].type_block(&replace.replace(" --replace", ""));
    // Skip the expected lines that end in "ago". They describe the member that lost its disk, and vary between runs in
    // the elapsed time, in the wording of that time, and in the member's lag.
    let lines = manual_steps.lines().map(|line| if line.ends_with(" ago") { "..." } else { line });
    site.operator.type_block(&lines.collect::<Vec<_>>().join("\n"));
    site.operator.run("ios health --wait && [ \"$(disk)\" != \"$second\" ]");
}
