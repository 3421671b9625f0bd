//! Member startup in a difficult environment: unknown host names, addresses that the machine does not have, and a log
//! that nobody reads.

use crate::fixture::{
    Cluster, IOS, Process, TIMEOUT, clean_environment, connect, dev::free_base_port, eventually, exit_code_and_output,
    http::get, unique_loopback_address,
};
use iosdb_client::driver::query_report;
use iosdb_core::{Nanos, NodeId};
use rustix::process::Signal;
use std::{
    fs::{self, File},
    io::{BufRead, BufReader, PipeReader, Write, pipe},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::PathBuf,
    process::{Command, Stdio},
    sync::mpsc,
};

/// A full pipe: the next write blocks until somebody reads from the pipe.
fn full_pipe() -> (PipeReader, Stdio) {
    let (reader, mut writer) = pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    while writer.write(&[b'\n'; 4096]).is_ok() {}
    while writer.write(b"\n").is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false).unwrap();
    (reader, writer.into())
}

/// A service manager reports a member as started before the cluster has bootstrapped, and a script then runs its next
/// command immediately. So commands must wait for the bootstrap instead of failing.
#[test]
fn commands_wait_for_a_bootstrap_until_their_timeout() {
    let mut cluster = Cluster::prepare(2, "");
    cluster.start_member(0);
    eventually("n0 answers", || cluster.status(0).is_some());
    let mut commands = [&["member", "ls"][..], &["export"], &["transfer"]]
        .map(|arguments| Process::start(cluster.command(arguments).stdout(Stdio::null())));
    let (code, text) = exit_code_and_output(&mut cluster.command(&["member", "ls", "--timeout", "3s"]));
    assert!(code != 0 && text.contains("not bootstrapped yet"), "{code}: {text}");
    cluster.start_member(1);
    assert_eq!(commands.each_mut().map(|command| command.wait_for_exit().0), [Some(0); 3]);
}

#[test]
fn unread_log_output_blocks_neither_a_member_nor_its_shutdown() {
    let cluster = Cluster::prepare(1, "");
    for signal in [Signal::TERM, Signal::INT] {
        let (_reader, stderr) = full_pipe();
        let mut serve = cluster.command(&["serve", "--log", "trace"]);
        let mut member = Process::start(serve.arg("--data").arg(cluster.data(0)).stderr(stderr));
        assert_eq!(cluster.ios(&["put", "still", "here"]), "OK\n");
        let (code, elapsed) = member.stop(signal);
        assert_eq!(code, Some(0));
        assert!(elapsed < TIMEOUT / 2, "{elapsed:?}");
    }
}

#[test]
fn log_counts_the_lines_dropped_during_backpressure() {
    let cluster = Cluster::prepare(1, "");
    let (reader, stderr) = full_pipe();
    let mut serve = cluster.command(&["serve", "--log", "trace"]);
    let mut member = Process::start(serve.arg("--data").arg(cluster.data(0)).stderr(stderr));
    let endpoint = cluster.client_address(0).to_string();
    assert_eq!(cluster.ios(&["put", "still", "here"]), "OK\n");
    let mut load = Command::new(IOS);
    clean_environment(&mut load);
    load.args(["bench", "run", "--clients", "8", "--seconds", "1", "--endpoints", &endpoint]);
    // Runs the load until the logger's 1 MiB buffer overflows. The member logs about 2 KB for each applied index.
    while cluster.status(0).is_none_or(|status| status.applied.0 < 1500) {
        assert!(load.stdout(Stdio::null()).stderr(Stdio::null()).status().unwrap().success());
    }
    let (line_sender, lines) = mpsc::channel();
    std::thread::spawn(move || BufReader::new(reader).lines().try_for_each(|line| line_sender.send(line.unwrap())));
    // The notice shows that the buffer has been drained. Until then, the member could drop its last line too.
    let drop_notice = std::iter::from_fn(|| lines.recv_timeout(TIMEOUT).ok())
        .find(|line| line.contains("log lines were dropped here"))
        .expect("the log reports the gap");
    assert!(drop_notice.contains("\"dropped\":") && !drop_notice.contains("\"dropped\":0"), "{drop_notice}");
    assert_eq!(cluster.ios(&["get", "still"]), "here\n");
    assert_eq!(member.stop(Signal::TERM).0, Some(0));
    // Closes the last write end of the pipe.
    drop(serve);
    let last_line = lines.iter().last().unwrap();
    assert!(last_line.contains("\"message\":\"stopped\""), "{last_line}");
}

#[test]
fn a_local_cluster_stops_although_its_output_is_not_read() {
    let root = tempfile::tempdir().unwrap();
    let (_stdout_reader, stdout) = full_pipe();
    let (_stderr_reader, stderr) = full_pipe();
    let port = free_base_port();
    let mut dev = Command::new(IOS);
    clean_environment(&mut dev);
    dev.args(["dev", "-n", "1", "--base-port", &port.to_string(), "--data"]).arg(root.path());
    let mut dev = Process::start(dev.stdout(stdout).stderr(stderr));
    drop(connect((Ipv4Addr::LOCALHOST, port).into()));
    assert_eq!(dev.stop(Signal::TERM).0, Some(0));
}

/// A member that runs without others, with a configuration that the test writes.
struct SingleMember {
    root: tempfile::TempDir,
    config: PathBuf,
    /// The address of the member's client port.
    client: SocketAddr,
    http: SocketAddr,
}

impl SingleMember {
    /// `make_config` returns the text of the configuration file. The file may list other members, but only n0 runs.
    fn new(make_config: impl FnOnce(&SingleMember) -> String) -> Self {
        let root = tempfile::tempdir().unwrap();
        let address = unique_loopback_address();
        let config = root.path().join("ios.toml");
        let single = Self { root, config, client: (address, 7200).into(), http: (address, 7300).into() };
        fs::write(&single.config, make_config(&single)).unwrap();
        single
    }

    fn serve(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(IOS);
        clean_environment(&mut command);
        command.args(["serve", "--id", "0", "--init", "--data"]).arg(self.root.path().join("n0"));
        command.arg("--config").arg(&self.config);
        command.args(arguments).stdin(Stdio::null()).stderr(File::create(self.log_path()).unwrap());
        command
    }

    fn log_path(&self) -> PathBuf {
        self.root.path().join("n0.log")
    }

    fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap()
    }

    /// Waits until the log contains `text`. After 20 s, panics and shows the log.
    fn await_log(&self, text: &str) {
        let waited = std::panic::catch_unwind(|| eventually(text, || self.log().contains(text)));
        assert!(waited.is_ok(), "the log of n0 does not say {text:?}:\n{}", self.log());
    }
}

#[test]
fn member_whose_peer_address_is_not_available_yet_is_live_but_not_ready() {
    for (peer, reason) in [
        ("not-yet.invalid:7100", "cannot be resolved yet"),
        // Reserved for documentation, so no machine has this address.
        ("192.0.2.1:7100", "this machine does not have the address yet"),
    ] {
        let single = SingleMember::new(|single| {
            format!(
                "[[member]]\nid = 0\npeer = \"{peer}\"\nclient = \"{}\"\nhttp = \"{}\"\n",
                single.client, single.http
            )
        });
        let mut member = Process::start(&mut single.serve(&[]));
        single.await_log(reason);
        assert_eq!(get(single.http, "/livez"), (200, "ok\n".to_owned()));
        let (code, text) = get(single.http, "/readyz");
        assert!(code == 503 && text.contains("opening"), "{code} {text}");
        assert_is_starting(single.client);
        assert_eq!(member.stop(Signal::TERM).0, Some(0));
    }
}

#[test]
fn member_warns_about_a_loopback_peer_address() {
    let with_peers = |peers: &str| {
        SingleMember::new(|single| {
            let own_section =
                format!("[[member]]\nid = 0\npeer = \"localhost:{{}}\"\nclient = \"{}\"\n", single.client);
            // A port below 20000 avoids conflicts: other tests use 20000 to 30000, and ephemeral ports start at 32768.
            own_section.replace("{}", &(10_000 + std::process::id() % 10_000).to_string()) + peers
        })
    };
    let remote_peer = "[[member]]\nid = 1\npeer = \"192.0.2.1:7100\"\nclient = \"192.0.2.1:7200\"\n";
    let single = with_peers(remote_peer);
    let warning = "other members cannot reach this one";
    let _member = Process::start(&mut single.serve(&[]));
    single.await_log(warning);
    wait_until_serving(single.client);
    let mut doctor = Command::new(IOS);
    clean_environment(&mut doctor);
    doctor.args(["doctor", "--timeout", "1s", "--endpoints", &single.client.to_string()]);
    let diagnostics = String::from_utf8(doctor.output().unwrap().stdout).unwrap();
    assert!(diagnostics.contains("a loopback address that their machines cannot reach"), "{diagnostics}");
    drop(_member);

    let local = with_peers(&remote_peer.replace("192.0.2.1", "127.0.0.9"));
    let _member = Process::start(&mut local.serve(&[]));
    wait_until_serving(local.client);
    assert!(!local.log().contains(warning), "all members are on this machine");
}

#[test]
fn listen_addresses_may_differ_from_advertised_ones() {
    let member_section =
        "[[member]]\nid = 0\npeer = \"192.0.2.1:1\"\nclient = \"192.0.2.1:2\"\nhttp = \"192.0.2.1:3\"\n";
    let [peer, flag_peer] =
        [unique_loopback_address(), unique_loopback_address()].map(|address| SocketAddr::from((address, 7100)));
    let from_file = SingleMember::new(|single| {
        let SingleMember { client, http, .. } = single;
        format!("{member_section}listen_peer = \"{peer}\"\nlisten_client = \"{client}\"\nlisten_http = \"{http}\"\n")
    });
    let from_flags = SingleMember::new(|_| member_section.to_owned());
    let client = from_flags.client.to_string();
    let http = from_flags.http.to_string();
    let mut serve_from_flags = from_flags.serve(&["--listen-peer", &flag_peer.to_string(), "--http", &http]);
    serve_from_flags.env("IOS_LISTEN_CLIENT", client);
    for (single, mut serve, peer) in
        [(&from_file, from_file.serve(&[]), peer), (&from_flags, serve_from_flags, flag_peer)]
    {
        let mut member = Process::start(&mut serve);
        drop(connect(peer));
        eventually("the member is ready", || get(single.http, "/readyz").0 == 200);
        let advertised = query_report(single.client, Nanos::secs(5)).unwrap().client_addresses;
        assert_eq!(advertised[&NodeId(0)], "192.0.2.1:2", "clients get the advertised address");
        assert_eq!(member.stop(Signal::TERM).0, Some(0));
    }
}

#[test]
fn member_without_a_configuration_warns_that_it_bootstraps_alone() {
    let root = tempfile::tempdir().unwrap();
    let address = unique_loopback_address();
    let serve = || {
        let log = root.path().join("log");
        let mut command = Command::new(IOS);
        clean_environment(&mut command);
        command.args(["serve", "--init", "--data"]).arg(root.path().join("n0")).current_dir(root.path());
        command.args(["--listen-peer", &format!("{address}:7100"), "--listen-client", &format!("{address}:7200")]);
        let mut member = Process::start(command.stderr(File::create(&log).unwrap()));
        wait_until_serving((address, 7200).into());
        assert_eq!(member.stop(Signal::TERM).0, Some(0));
        fs::read_to_string(&log).unwrap()
    };
    let warning = "this member bootstraps a new cluster of one";
    let first = serve();
    assert!(first.contains(warning) && first.contains("ios serve --id N --config FILE --data DIR"), "{first}");
    assert!(!serve().contains(warning), "the second start finds the cluster");
}

/// With a limit of 600 open files, 280 are left for client connections.
#[test]
fn hundreds_of_evicted_connections_are_logged_in_a_few_lines() {
    let mut cluster = Cluster::prepare(1, "");
    cluster.start_member_with_setup(0, "ulimit -n 600");
    cluster.leader();
    let address = cluster.http_address(0);
    let open = |_| {
        let mut socket = connect(address);
        socket.write_all(b"GET /livez HTTP/1.1\r\nHost: h\r\n\r\n").unwrap();
        socket
    };
    let _idle: Vec<TcpStream> = (0..280).map(open).collect();
    let evicted = || {
        let (code, metrics) = get(address, "/metrics");
        assert_eq!(code, 200, "{metrics}");
        let value = metrics.lines().find_map(|line| line.strip_prefix("ios_client_connections_evicted_total "));
        value.unwrap_or_else(|| panic!("{metrics}")).parse::<u64>().unwrap()
    };
    eventually("an idle connection is evicted", || evicted() > 0);
    // One burst of new connections may cause too few evictions, because some of the open connections may not have been
    // idle for long enough yet.
    eventually("many connections are evicted", || {
        let _burst: Vec<TcpStream> = (0..200).map(open).collect();
        evicted() >= 100
    });
    let eviction_lines = || cluster.log(0).lines().filter(|line| line.contains("idle for longest")).count();
    eventually("the eviction is logged", || eviction_lines() > 0);
    assert!(eviction_lines() < 8, "{}", cluster.log(0));
}

/// Asserts that the client port responds to HTTP health probes, and immediately rejects requests of the native
/// protocol.
fn assert_is_starting(client_address: SocketAddr) {
    assert_eq!((get(client_address, "/livez").0, get(client_address, "/readyz").0), (200, 503));
    assert_eq!(query_report(client_address, Nanos::secs(20)).unwrap_err().to_string(), "the member is still starting");
}

fn wait_until_serving(client_address: SocketAddr) {
    eventually("the member serves requests", || query_report(client_address, Nanos::secs(5)).is_ok());
}
