//! `ios import --etcd`: from another cluster of Ios, which speaks the same protocol, and from etcd itself.

use crate::{
    etcd::{self, Process, etcdctl_at, write_certificates},
    fixture::{Cluster, IOS, assert_success, clean, eventually, is_required, own_address},
    readme::{lines, transcript},
};
use iosdb_client::{Operation, Store};
use iosdb_core::time::Span;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    io::{BufRead, BufReader, Lines, Read},
    net::Ipv4Addr,
    path::Path,
    process::{ChildStderr, Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

/// A running import. Dropping it kills it.
pub struct Import {
    process: Process,
    notices: Lines<BufReader<ChildStderr>>,
}

impl Import {
    fn start(target: &Cluster, source: &str, more: &[&str]) -> Self {
        let mut command = target.command(&["import", "--etcd", source]);
        Self::run(command.args(more))
    }

    pub fn run(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let notices = BufReader::new(child.stderr.take().unwrap()).lines();
        Self { process: Process(child), notices }
    }

    /// Waits for a notice with this text.
    fn expect(&mut self, text: &str) {
        let all: Vec<String> =
            self.notices.by_ref().map(Result::unwrap).take_while(|line| !line.contains(text)).collect();
        assert!(self.process.0.try_wait().unwrap().is_none(), "the import has ended without {text:?}: {all:?}");
    }

    /// Presses Ctrl-C, and waits for the end.
    pub fn end(self) -> Ended {
        kill_process(Pid::from_child(&self.process.0), Signal::INT).unwrap();
        self.wait()
    }

    fn wait(mut self) -> Ended {
        let notices = self.notices.by_ref().map(|line| line.unwrap() + "\n").collect();
        let mut answer = String::new();
        self.process.0.stdout.take().unwrap().read_to_string(&mut answer).unwrap();
        Ended { code: self.process.0.wait().unwrap().code(), answer, notices }
    }
}

/// What an import has said in the end.
#[derive(Debug)]
pub struct Ended {
    pub code: Option<i32>,
    pub answer: String,
    pub notices: String,
}

fn cluster() -> Cluster {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    cluster
}

fn source_of(cluster: &Cluster) -> String {
    format!("http://{}", cluster.etcd_address(0))
}

fn revision(cluster: &Cluster) -> u64 {
    cluster.status(0).unwrap().revision.0
}

#[test]
fn a_store_is_copied_with_its_changes_and_leases_until_its_clients_can_switch() {
    let (from, to) = (cluster(), cluster());
    let store = Store::new(&from.client_addresses(), Span::secs(20)).unwrap();
    for thousand in 0..3 {
        let keys: Vec<Vec<u8>> = (0..1000).map(|key| format!("many/{thousand}/{key:04}").into_bytes()).collect();
        // A thousand of them do not fit into one reply.
        for some in keys.chunks(500) {
            store.all(&some.iter().map(|key| Operation::put(key, &[b'v'; 2500])).collect::<Vec<_>>()).unwrap();
        }
    }
    // The source's own client keeps this lease alive, and the import does so in the copy.
    let ttl = Span::secs(4);
    let kept = store.keep_lease(ttl).unwrap();
    store.all(&[Operation::put_with_lease(b"kept", b"1", kept.id())]).unwrap();
    let mut import = Import::start(&to, &source_of(&from), &[]);
    import.expect("3001 keys are copied");
    let since = Instant::now();
    assert!(revision(&to) > revision(&from) + 1_000_000);

    let ending = from.ios(&["lease", "grant", "1s"]).trim().to_owned();
    from.ios(&["put", "ending", "1", "--lease", &ending]);
    eventually("a key is copied", || to.ios(&["count"]) == "3002\n");
    from.ios(&["txn", "put many/0/0000 new; delete many/1/0000"]);
    from.ios(&["delete", "--prefix", "many/2/"]);
    eventually("the changes are copied, and the lease has ended", || to.ios(&["count"]) == "2000\n");
    eventually("a lease that nobody refreshes would have ended", || since.elapsed() > Duration::from_nanos(ttl.0));
    assert_eq!(to.ios(&["lease", "show", &kept.id().to_string()]).lines().last(), Some("kept"));

    let Ended { code, answer, .. } = import.end();
    let last = format!(
        "safe to switch: both stores have the same 2000 keys and 1 leases, as of revision {} of etcd",
        revision(&from)
    );
    assert_eq!((code, answer.trim()), (Some(0), &*last));
    let keys = |cluster: &Cluster| cluster.ios(&["export"]).lines().skip(1).map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(keys(&from), keys(&to));
    // A client that knows a revision of etcd must read again.
    let old = to.command(&["get", "kept", "--at", &revision(&from).to_string()]).output().unwrap();
    assert!(String::from_utf8_lossy(&old.stderr).contains("compacted"));
}

#[test]
fn an_interrupted_import_is_started_again() {
    let (from, to) = (cluster(), cluster());
    from.ios(&["txn", "put a 1; put b 1; put c 1"]);
    let source = source_of(&from);
    let mut import = Import::start(&to, &source, &[]);
    import.expect("3 keys are copied");
    drop(import);
    from.ios(&["txn", "put a 2; delete b"]);
    let refused = Import::start(&to, &source, &[]).wait();
    assert!(refused.code == Some(4) && refused.notices.contains("Ios has 3 keys; to delete"), "{refused:?}");
    let mut import = Import::start(&to, &source, &["--replace", "--json"]);
    import.expect("2 keys are copied");
    assert_eq!(to.ios(&["ls"]), "a, 2\nc, 1\n");

    // As long as somebody writes, nobody may switch.
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                from.ios(&["incr", "n"]);
            }
        });
        let ended = import.end();
        is_over.store(true, Ordering::Relaxed);
        assert!(ended.code == Some(4) && ended.notices.contains("programs still write to etcd"), "{ended:?}");
    });
    let mut import = Import::start(&to, &source, &["--replace", "--json"]);
    import.expect("3 keys are copied");
    let Ended { code, answer, .. } = import.end();
    let end: serde_json::Value = serde_json::from_str(&answer).unwrap();
    assert_eq!((code, &end["keys"], &end["etcd_revision"]), (Some(0), &3.into(), &revision(&from).into()));
}

#[test]
fn what_cannot_be_imported_is_named() {
    let to = cluster();
    let said = |source: &str| {
        let output = to.command(&["import", "--etcd", source]).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let nobody = own_address();
    for (source, expected, text) in [
        (format!("http://{nobody}:1"), 6, "etcd: Connection refused"),
        (format!("https://{nobody}:1"), 2, "needs --cacert"),
        (format!("ftp://{nobody}:1"), 2, "begins with http:// or https://"),
        ("nowhere".to_owned(), 2, "is not an address"),
        // The port for clients of Ios speaks another protocol.
        (format!("http://{}", to.client_address(0)), 6, "etcd: "),
    ] {
        let (code, said) = said(&source);
        assert!(code == Some(expected) && said.contains(text), "{source}: {code:?} {said}");
    }
}

/// A member of etcd.
pub struct Etcd {
    pub address: String,
    url: String,
    /// The certificates for its clients, as options of `etcdctl` and of `ios import`.
    certificates: Vec<String>,
    _process: Process,
}

impl Etcd {
    /// Returns `None` if etcd is not installed. `.ci/run` installs it.
    pub fn start(address: Ipv4Addr, directory: &Path) -> Option<Self> {
        Self::serve(address, "http", directory, Vec::new())
    }

    /// As [`Etcd::start`], with TLS. Clients need a certificate too.
    fn start_with_tls(address: Ipv4Addr, directory: &Path) -> Option<Self> {
        write_certificates(directory, vec![address.to_string()]);
        let file = |name: &str| directory.join(name).display().to_string();
        let certificates = [("--cacert", "ca"), ("--cert", "cert"), ("--key", "key")];
        let certificates = certificates.map(|(option, name)| [option.to_owned(), file(name)]).concat();
        Self::serve(address, "https", directory, certificates)
    }

    fn serve(address: Ipv4Addr, scheme: &str, directory: &Path, certificates: Vec<String>) -> Option<Self> {
        let is_required = is_required("IOS_ETCD_REQUIRED");
        let (url, peers) = (format!("{scheme}://{address}:2379"), format!("http://{address}:2380"));
        let mut command = Command::new("etcd");
        clean(&mut command);
        command.args(["--log-level", "error", "--data-dir"]).arg(directory.join("etcd"));
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        command.args(["--initial-cluster", &format!("default={peers}")]);
        if let [_, authority, _, certificate, _, key] = &certificates[..] {
            command.args(["--client-cert-auth", "--trusted-ca-file", authority]);
            command.args(["--cert-file", certificate, "--key-file", key]);
        }
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        assert!(child.is_ok() || !is_required, "there is no etcd");
        let address = format!("{address}:2379");
        let etcd = Self { address, url, certificates, _process: Process(child.ok()?) };
        eventually("etcd serves", || etcd.ask(&["endpoint", "health"]).contains("is healthy"));
        Some(etcd)
    }

    fn ask(&self, arguments: &[&str]) -> String {
        let output = etcdctl_at(&self.url, arguments).args(&self.certificates).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }
}

#[test]
fn etcd_is_imported_even_if_it_restarts() {
    if !etcd::is_installed() {
        return;
    }
    let (to, address) = (cluster(), own_address());
    let Some(etcd) = Etcd::start(address, to.root.path()) else { return };
    let lease = etcd.ask(&["lease", "grant", "60"]);
    let lease = lease.split(' ').nth(1).expect("the id is the second word");
    etcd.ask(&["put", "a", "1", "--lease", lease]);
    etcd.ask(&["put", "b", "1"]);
    let mut import = Import::start(&to, &etcd.url, &[]);
    import.expect("2 keys are copied");
    etcd.ask(&["del", "b"]);
    eventually("the deletion is copied", || to.ios(&["ls"]) == "a, 1\n");
    drop(etcd);
    import.expect("trying again");
    let etcd = Etcd::start(address, to.root.path()).expect("it was there before");
    etcd.ask(&["put", "c", "1"]);
    eventually("a new key is copied", || to.ios(&["ls"]) == "a, 1\nc, 1\n");
    let ended = import.end();
    assert!(ended.code == Some(0) && ended.answer.contains("the same 2 keys and 1 leases"), "{ended:?}");
    assert!(to.ios(&["lease", "show", lease]).ends_with("\na\n"));
}

#[test]
fn an_etcd_with_tls_is_imported() {
    if !etcd::is_installed() {
        return;
    }
    let to = cluster();
    let Some(etcd) = Etcd::start_with_tls(own_address(), to.root.path()) else { return };
    etcd.ask(&["put", "a", "1"]);
    let certificates: Vec<&str> = etcd.certificates.iter().map(|word| &**word).collect();
    let refused = Import::start(&to, &etcd.url, &certificates[..2]).wait();
    assert!(refused.code == Some(6) && refused.notices.contains("etcd: "), "without a certificate: {refused:?}");
    let mut import = Import::start(&to, &etcd.url, &certificates);
    import.expect("1 keys are copied");
    etcd.ask(&["put", "b", "1"]);
    eventually("a new key is copied", || to.ios(&["ls"]) == "a, 1\nb, 1\n");
    let ended = import.end();
    assert!(ended.code == Some(0) && ended.answer.contains("the same 2 keys"), "{ended:?}");
}

const PAGE: &str = include_str!("../../../docs/moving-from-etcd.md");
/// The addresses of etcd and Ios on that page.
const ADDRESSES: [&str; 2] = ["10.0.0.7:2379", "10.0.1.1:2379"];

#[test]
fn the_import_on_the_page_about_moving_is_real() {
    let (from, to) = (cluster(), cluster());
    let leases = [(); 2].map(|()| from.ios(&["lease", "grant", "60s"]).trim().to_owned());
    from.ios(&["put", "a", "1", "--lease", &leases[0]]);
    from.ios(&["put", "b", "1", "--lease", &leases[1]]);
    from.ios(&["put", "c", "1"]);
    let [(command, said)] = &transcript(PAGE)[..] else { panic!("there is not one command") };
    let command = command.replace(ADDRESSES[0], &from.etcd_address(0).to_string());
    let command = command.strip_suffix(" --config ios.toml").expect("it names the cluster of Ios");
    let (notices, answer) = said.split_once("^C\n").expect("Ctrl-C is pressed");
    let (first, last) = notices.trim_end().split_once('\n').expect("there are two notices");
    let mut import = Import::run(&mut to.command(&command.split(' ').skip(1).collect::<Vec<_>>()));
    import.expect(first);
    from.ios(&["put", "c", "2"]);
    import.expect(last);
    let ended = import.end();
    assert_eq!((ended.code, &*ended.answer), (Some(0), answer));
}

/// Both commands on the page: to Ios with a prefix, and to etcd. Without etcd, another cluster takes its place.
#[test]
fn etcdctl_mirrors_in_both_directions() {
    if !etcd::is_installed() {
        return;
    }
    let (ios, other) = (cluster(), cluster());
    let etcd = Etcd::start(own_address(), ios.root.path());
    let etcd = etcd.as_ref().map_or_else(|| other.etcd_address(0).to_string(), |etcd| etcd.address.clone());
    let ios = ios.etcd_address(0).to_string();
    let value = |address: &str, key: &str| {
        let found = etcdctl_at(address, &["get", key, "--print-value-only"]).output().unwrap();
        String::from_utf8(found.stdout).unwrap()
    };
    let commands: Vec<&str> = lines(PAGE, "sh").into_iter().filter(|line| line.contains("make-mirror")).collect();
    assert_eq!(commands.len(), 2);
    for (command, [from, to]) in commands.iter().zip([[&etcd, &ios], [&ios, &etcd]]) {
        let put = |key, value| assert!(etcdctl_at(from, &["put", key, value]).output().unwrap().status.success());
        put("config/a", from);
        let command = command.replace(ADDRESSES[0], &etcd).replace(ADDRESSES[1], &ios);
        let mut mirror = Command::new("etcdctl");
        mirror.args(command.split(' ').skip(1)).env("ETCDCTL_API", "3").stdout(Stdio::null());
        let _mirror = Process(mirror.spawn().unwrap());
        eventually("a key is copied", || value(to, "config/a") == format!("{from}\n"));
        put("config/b", from);
        eventually("a new key is copied", || value(to, "config/b") == format!("{from}\n"));
        assert!(etcdctl_at(from, &["del", "config/b"]).output().unwrap().status.success());
        eventually("a deletion is copied", || value(to, "config/b").is_empty());
    }
}

/// A line of a page, run by a shell in the directory of a cluster, without any `IOS_` variable.
fn shell(cluster: &Cluster, line: &str) -> Command {
    let mut shell = Command::new("bash");
    clean(&mut shell);
    let path = format!("{}:{}", Path::new(IOS).parent().unwrap().display(), std::env::var("PATH").unwrap());
    shell.env("PATH", path).current_dir(cluster.root.path()).args(["-c", &format!("exec {line}")]);
    shell
}

#[test]
fn the_import_on_the_page_about_kubernetes_is_real() {
    if !etcd::is_installed() {
        return;
    }
    let to = cluster();
    let Some(etcd) = Etcd::start_with_tls(own_address(), to.root.path()) else { return };
    etcd.ask(&["put", "/registry/a", "1"]);
    let line = include_str!("../../../docs/kubernetes.md").lines().find(|line| line.starts_with("ios import")).unwrap();
    let line = line.replace("https://127.0.0.1:2379", &etcd.url).replace("/etc/ios/ios.toml", "../ios.toml");
    let line = line.replace("etcd/ca.crt", "../ca").replace("apiserver-etcd-client.crt", "../cert");
    let line = line.replace("apiserver-etcd-client.key", "../key");
    let mut import = Import::run(shell(&to, &line).current_dir(to.data(0)));
    import.expect("1 keys are copied");
    assert_eq!((import.end().code, &*to.ios(&["ls"])), (Some(0), "/registry/a, 1\n"));
}

#[test]
fn after_the_way_back_etcd_has_all_keys_and_leases_at_higher_revisions() {
    if !etcd::is_installed() {
        return;
    }
    let (ios, address) = (cluster(), own_address());
    let Some(etcd) = Etcd::start(address, ios.root.path()) else { return };
    for key in ["a-deleted", "changed", "same", "z-deleted"] {
        etcd.ask(&["put", key, "1"]);
    }
    let mut import = Import::start(&ios, &etcd.url, &[]);
    import.expect("4 keys are copied");
    assert_eq!(import.end().code, Some(0));
    let lease = ios.ios(&["lease", "grant", "600s"]).trim().to_owned();
    ios.ios(&["put", "leased", "1", "--lease", &lease]);
    ios.ios(&["txn", "delete a-deleted; put changed 2; delete z-deleted"]);
    let last = revision(&ios);
    let refused = ios.command(&["export", "--etcd", &etcd.url]).output().unwrap();
    assert!(refused.status.code() == Some(4) && String::from_utf8_lossy(&refused.stderr).contains("add --replace"));

    let steps = PAGE.split_once("## The way back").unwrap().1.split("```sh\n").skip(1).take(2);
    let steps: Vec<&str> = steps.flat_map(|block| block.split_once("   ```").unwrap().0.lines()).collect();
    let [export, save, move_away, restore] = steps[..] else { panic!("other commands: {steps:?}") };
    let run = |line: &str| {
        let line = line.replace("10.0.0.7", &address.to_string()).replace("/var/lib/etcd", "etcd");
        let output = shell(&ios, &line).output().unwrap();
        assert_success(&output);
        String::from_utf8(output.stdout).unwrap()
    };
    let exported = run(export);
    let number = exported.split_whitespace().rev().nth(1).unwrap();
    run(save);
    drop(etcd);
    run(move_away);
    run(&restore.replace(" N ", &format!(" {number} ")));

    let etcd = Etcd::start(address, ios.root.path()).expect("it was there before");
    assert_eq!(etcd.ask(&["get", "", "--prefix"]), "changed\n2\nleased\n1\nsame\n1\n");
    assert!(etcd.ask(&["lease", "timetolive", &lease, "--keys"]).contains("[leased]"));
    let written: serde_json::Value = serde_json::from_str(&etcd.ask(&["put", "new", "1", "-w", "json"])).unwrap();
    assert!(written["header"]["revision"].as_u64().unwrap() > last);
    let resumed = etcd.ask(&["watch", "new", "--rev", &(last + 1).to_string()]);
    assert!(resumed.contains("compacted"), "{resumed}");

    // Another way back must not add the whole revision again. After a restore, that would soon exceed 2^53.
    let again: serde_json::Value = serde_json::from_str(&run(&format!("{export} -o json"))).unwrap();
    assert!(again["bump_revision"].as_u64().unwrap() < last / 100, "{again}");
}
