//! Runs the example clients in `docs/examples`, which `docs/recipes/etcd-clients.md` shows, with TLS and users.

use crate::{
    etcd_import::etcd_command,
    etcdctl::etcdctl_at,
    fixture::{
        Cluster, IOS, Process, assert_success, clean_environment, eventually_within,
        pages::{marked_blocks, read_repository_file},
    },
    tools::{require_success, tool},
};
use rustix::process::{Pid, Signal, kill_process};
use std::{fs, path::PathBuf, process::Command, sync::LazyLock, time::Duration};

const LANGUAGES: [&str; 3] = ["python", "node", "go"];
/// The TTL of leases in seconds, as in the examples and in `ios lock`.
const LEASE_TTL_SECONDS: usize = 10;
const ROOT_TLS_FILES: [&str; 3] = ["tls/trust/ca.crt", "tls/users/root.crt", "tls/users/root.key"];

/// The binary of the Go example. It is built with Debian's copy of etcd's client library, which has older import paths.
pub static GO_EXAMPLE: LazyLock<PathBuf> = LazyLock::new(|| {
    let directory = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("go-example");
    fs::create_dir_all(&directory).unwrap();
    for file in ["example.go", "coordination.go"] {
        let source =
            read_repository_file(&format!("docs/examples/go/{file}")).replace("etcd/api/v3", "etcd/etcdserver");
        fs::write(directory.join(file), source.replace("etcd/client/v3", "etcd/clientv3")).unwrap();
    }
    let variables = [("GOPATH", "/usr/share/gocode"), ("GO111MODULE", "off"), ("GOFLAGS", "")];
    require_success(tool("go").args(["build", "-o", "example"]).envs(variables).current_dir(&directory));
    directory.join("example")
});

fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    eventually_within(Duration::from_secs(90), description, || {
        std::thread::sleep(Duration::from_millis(200));
        condition()
    });
}

fn send_signal(process: &Process, signal: Signal) {
    kill_process(Pid::from_child(&process.0), signal).unwrap();
}

/// Which server the examples run against, and how they authenticate.
#[derive(Clone, Copy, PartialEq)]
enum Setup {
    Certificate,
    Password,
    /// A real etcd, as the control. Clients use a password, because etcd's JSON gateway does not take the user from a
    /// certificate.
    Etcd,
}

/// A cluster of three members, in which the user `app` may read and write the prefix `app/`.
struct ExampleCluster {
    members: Vec<Process>,
    cluster: Cluster,
    setup: Setup,
    /// The initial leader comes first, so that the examples connect to it first.
    endpoints: Vec<String>,
}

impl ExampleCluster {
    fn start(setup: Setup) -> Self {
        LazyLock::force(&GO_EXAMPLE);
        let mut cluster = Cluster::prepare(3, "");
        let tls = |arguments: &[&str]| require_success(cluster.command(arguments).current_dir(&cluster.root));
        cluster.edit_config(|text| text + &tls(&["tls", "init"]));
        ["app", "outsider"].iter().for_each(|name| _ = tls(&["tls", "issue", name]));
        cluster.use_tls(ROOT_TLS_FILES);
        let endpoints = (0..3).map(|id| format!("https://{}", cluster.client_address(id))).collect();
        let mut examples = Self { members: Vec::new(), cluster, setup, endpoints };
        examples.restart();
        let users = "user add root:secret; user add app:secret; role add app; user grant-role app app; \
            role grant-permission app readwrite app/ --prefix; auth enable";
        users.split("; ").for_each(|line| _ = examples.etcdctl(line));
        let leader = examples.leader();
        examples.endpoints.rotate_left(leader.into());
        examples
    }

    fn start_member(&self, id: u8) -> Process {
        let client = self.cluster.client_address(id);
        let peer = |id| self.cluster.peer_address(id);
        let mut command = self.cluster.command(&["serve", "--id", &id.to_string()]);
        command.arg("--data").arg(self.cluster.data(id));
        if self.setup == Setup::Etcd {
            let own_peer = peer(id);
            let initial_cluster = [0, 1, 2].map(|id| format!("n{id}=http://{}", peer(id))).join(",");
            let flags = format!(
                "--name n{id} --initial-cluster {initial_cluster} --listen-peer-urls http://{own_peer} \
                --initial-advertise-peer-urls http://{own_peer} \
                --listen-client-urls https://{client} --advertise-client-urls https://{client} \
                --cert-file tls/n{id}/member.crt --key-file tls/n{id}/member.key"
            );
            command = etcd_command();
            command.args(flags.split(' '));
        }
        Process::start(command.current_dir(&self.cluster.root).stderr(self.open_for_append(&format!("n{id}.log"))))
    }

    fn restart(&mut self) {
        self.members.clear();
        self.members = (0..3).map(|id| self.start_member(id)).collect();
        wait_until("the cluster serves", || self.as_root("endpoint health").output().unwrap().status.success());
    }

    fn as_root(&self, line: &str) -> Command {
        let [ca, certificate, key] = ROOT_TLS_FILES;
        let mut command = etcdctl_at(&self.endpoints.join(","), &["--cacert", ca, "--cert", certificate, "--key", key]);
        command.args(["--dial-timeout=20s", "--command-timeout=20s"]).args(line.split(' '));
        command.args((self.setup == Setup::Etcd).then_some("--user=root:secret")).current_dir(&self.cluster.root);
        command
    }

    fn etcdctl(&self, line: &str) -> String {
        let output = self.as_root(line).output().unwrap();
        assert_success(&output);
        String::from_utf8(output.stdout).unwrap()
    }

    fn leader(&self) -> u8 {
        let mut leader = None;
        wait_until("a member leads", || {
            let status = self.etcdctl("endpoint status");
            let row = status.lines().find(|row| row.contains("true")).unwrap_or_default();
            leader = (0..3).find(|id| row.contains(&self.cluster.client_address(*id).to_string()));
            leader.is_some()
        });
        leader.unwrap()
    }

    fn clients(&self) -> Vec<&'static str> {
        (self.setup != Setup::Etcd).then_some("ios").into_iter().chain(LANGUAGES).collect()
    }

    fn open_for_append(&self, file: &str) -> fs::File {
        fs::File::options().create(true).append(true).open(self.cluster.root.path().join(file)).unwrap()
    }

    fn lines(&self, file: &str) -> Vec<String> {
        fs::read_to_string(self.cluster.root.path().join(file)).unwrap().lines().map(str::to_owned).collect()
    }

    /// Starts an example, or the equivalent `ios` command. Its output is appended to `file`, so the lines of all
    /// processes that share a file are in chronological order.
    fn run(&self, client: &str, line: &str, file: &str) -> Process {
        let (mut command, script) = match client {
            "python" => (tool("python3"), Some("python/example.py")),
            "node" => (tool("node"), Some("node/example.js")),
            "go" => (Command::new(&*GO_EXAMPLE), None),
            _ => (Command::new(IOS), None),
        };
        command.args(script.map(|script| format!("{}/../../docs/examples/{script}", env!("CARGO_MANIFEST_DIR"))));
        let work_script = "for step in $(seq $0); do echo token $IOS_LOCK_TOKEN, step $step; sleep 1; done";
        match (client, &line.split(' ').collect::<Vec<_>>()[..]) {
            ("ios", ["lock", name, steps]) => command.args(["lock", name, "--", "sh", "-c", work_script, steps]),
            ("ios", arguments @ ["elect", ..]) => {
                command.args(arguments).args(["--", "sh", "-c", "echo ios leads; sleep 600"])
            }
            ("ios", arguments) => command.args(arguments).arg("--watch"),
            (_, arguments) => command.args(arguments),
        };
        clean_environment(&mut command);
        let mut user = "tls/users/app";
        if self.setup != Setup::Certificate {
            user = "tls/users/outsider";
            command.env("IOS_USER", "app").env("IOS_PASSWORD", "secret");
        }
        command.env("IOS_ENDPOINTS", self.endpoints.join(",")).env("IOS_CACERT", ROOT_TLS_FILES[0]);
        command.env("IOS_CERT", format!("{user}.crt")).env("IOS_CERT_KEY", format!("{user}.key"));
        command.env("IOS_TIMEOUT", "20s").env("PYTHONDONTWRITEBYTECODE", "1").current_dir(&self.cluster.root);
        Process::start(
            command.stdout(self.open_for_append(file)).stderr(self.open_for_append(&format!("{client}.errors"))),
        )
    }

    fn wait_for_queue(&self, prefix: &str, length: usize) {
        let keys = || self.etcdctl(&format!("get {prefix} --prefix --keys-only"));
        wait_until(&format!("{prefix} has {length} keys"), || keys().split_whitespace().count() == length);
    }

    fn wait_for_line(&self, file: &str, suffix: &str) {
        wait_until(&format!("{file} ends in {suffix}"), || {
            self.lines(file).last().is_some_and(|line| line.ends_with(suffix))
        });
    }

    /// The fencing token that was printed at each step. Panics if a lock holder has worked after its successor began.
    fn fencing_tokens(&self, file: &str) -> Vec<u64> {
        let token = |line: &String| line.split([' ', ',']).nth(1).unwrap().parse().unwrap();
        let tokens: Vec<u64> = self.lines(file).iter().map(token).collect();
        assert!(tokens.is_sorted(), "two holders of {file}: {tokens:?}");
        tokens
    }

    /// Asserts that `holder` exits with an error because it has lost its lock or its leadership.
    fn assert_lock_lost(&self, client: &str, holder: &mut Process) {
        assert_eq!(holder.wait_for_exit().0, Some(if client == "ios" { 10 } else { 1 }), "{client}");
        assert!(client == "ios" || self.lines(&format!("{client}.errors")).concat().contains(" lost"), "{client}");
    }
}

impl Drop for ExampleCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _ = tool("sh").args(["-c", "tail -n 20 *.errors >&2"]).current_dir(&self.cluster.root).status();
        }
    }
}

/// Checks mutual exclusion through two failovers. Each client holds one lock, for which all clients wait.
fn check_mutual_exclusion(setup: Setup) {
    let mut examples = ExampleCluster::start(setup);
    let clients = examples.clients();
    let mut processes = Vec::new();
    // This lease blocks all locks until every client is queued, however long that takes.
    let lease = examples.etcdctl("lease grant 600").split(' ').nth(1).unwrap().to_owned();
    for holder in &clients {
        examples.etcdctl(&format!("put app/{holder}/{lease} test --lease {lease}"));
        processes.push(examples.run(holder, &format!("lock app/{holder} {}", 3 * LEASE_TTL_SECONDS), holder));
        examples.wait_for_queue(&format!("app/{holder}/"), 2);
        processes.extend(clients.iter().map(|waiter| examples.run(waiter, &format!("lock app/{holder} 2"), holder)));
    }
    clients.iter().for_each(|holder| examples.wait_for_queue(&format!("app/{holder}/"), 2 + clients.len()));
    let leader = examples.leader();
    examples.etcdctl(&format!("lease revoke {lease}"));
    wait_until("all holders work", || clients.iter().all(|holder| !examples.lines(holder).is_empty()));
    examples.members[usize::from(leader)].stop(Signal::KILL);
    let killed_at = examples.lines("go").len();
    wait_until("the work goes on", || examples.fencing_tokens("go").len() > killed_at + 3);
    examples.members[usize::from(leader)] = examples.start_member(leader);
    wait_until("the work goes on", || examples.fencing_tokens("go").len() > killed_at + 8);
    // The stopped leader closes no connections, like a machine that has lost power.
    send_signal(&examples.members[usize::from(examples.leader())], Signal::STOP);
    wait_until("all have ended", || processes.iter_mut().all(|process| process.0.try_wait().unwrap().is_some()));
    clients.iter().for_each(|holder| {
        assert_eq!(examples.fencing_tokens(holder).len(), 3 * LEASE_TTL_SECONDS + 2 * clients.len(), "{holder}")
    });
    assert!(processes.iter_mut().all(|process| process.wait_for_exit().0 == Some(0)));
}

/// Checks that a lock holder which is paused until its lease expires cannot overwrite the result of its successor.
fn check_late_write(setup: Setup) {
    let examples = ExampleCluster::start(setup);
    let pairs = [("python", "node"), ("node", "go"), ("go", "python")].map(|(first, second)| {
        let holder = examples.run(first, &format!("lock app/{first} 600"), first);
        wait_until("the holder works", || !examples.lines(first).is_empty());
        send_signal(&holder, Signal::STOP);
        (first, holder, examples.run(second, &format!("lock app/{first} 1"), first))
    });
    for (name, mut holder, mut successor) in pairs {
        wait_until("the successor has ended", || successor.0.try_wait().unwrap().is_some());
        assert_eq!(successor.wait_for_exit().0, Some(0));
        let token = examples.fencing_tokens(name).pop().unwrap();
        send_signal(&holder, Signal::CONT);
        examples.assert_lock_lost(name, &mut holder);
        assert_eq!(examples.etcdctl(&format!("get app/{name}-result --print-value-only")), format!("token {token}\n"));
    }
}

/// Checks that the candidates become leader one at a time, in the order of their arrival, and that all observers see
/// that.
fn check_election(setup: Setup) {
    let examples = ExampleCluster::start(setup);
    let clients = examples.clients();
    let mut candidates = Vec::new();
    for client in clients.iter().chain(&clients[..1]) {
        let file = format!("candidate{}", candidates.len());
        candidates.push((client, examples.run(client, &format!("elect app/chair {client}"), &file), file));
        examples.wait_for_queue("app/chair/", candidates.len());
    }
    let _observers: Vec<_> = clients.iter().map(|client| examples.run(client, "leader app/chair", client)).collect();
    while !candidates.is_empty() {
        let (leader, mut process, file) = candidates.remove(0);
        examples.wait_for_line(&file, "leads");
        clients.iter().for_each(|observer| examples.wait_for_line(observer, leader));
        assert!(candidates.iter().all(|(_, _, file)| examples.lines(file).is_empty()), "{leader} does not lead alone");
        let key = examples.etcdctl("get app/chair/ --prefix --keys-only --sort-by=CREATE --order=ASCEND --limit=1");
        examples.etcdctl(&format!("del {}", key.trim()));
        examples.assert_lock_lost(leader, &mut process);
    }
    LANGUAGES.iter().for_each(|observer| examples.wait_for_line(observer, "nobody"));
}

/// Checks that the examples' watches survive restarts of the cluster and a compaction.
fn check_watches(setup: Setup) {
    let mut examples = ExampleCluster::start(setup);
    let watchers = LANGUAGES.map(|language| examples.run(language, "config app/", language));
    let all_show = |examples: &ExampleCluster, config: &str| {
        wait_until(config, || {
            LANGUAGES.iter().all(|file| examples.lines(file).last().is_some_and(|line| line == config))
        });
    };
    examples.etcdctl("put app/a 1");
    all_show(&examples, "app/a=1");
    examples.restart();
    examples.etcdctl("put app/b grün");
    all_show(&examples, "app/a=1 app/b=grün");

    watchers.iter().for_each(|watcher| send_signal(watcher, Signal::STOP));
    examples.restart();
    ["del app/a", "put app/b 0", "put other 1", "compact 6"].iter().for_each(|line| _ = examples.etcdctl(line));
    watchers.iter().for_each(|watcher| send_signal(watcher, Signal::CONT));
    all_show(&examples, "app/b=0");
    // The examples also read the keys again after a period without events. An example that noticed changes only in that
    // way would be too slow for this loop, and would time out.
    let mut value = 0;
    wait_until("the watches report changes", || {
        value += 1;
        examples.etcdctl(&format!("put app/b {value}"));
        all_show(&examples, &format!("app/b={value}"));
        value == 12
    });
}

#[test]
fn the_page_shows_the_examples() {
    let files = ["python/example.py", "node/example.js", "go/example.go"];
    assert_eq!(
        marked_blocks("docs/recipes/etcd-clients.md"),
        files.map(|file| read_repository_file(&format!("docs/examples/{file}")))
    );
}

#[test]
fn late_write_of_a_paused_holder_is_rejected() {
    check_late_write(Setup::Certificate);
}

#[test]
fn elections_agree_with_ios_elect() {
    check_election(Setup::Certificate);
}

#[test]
fn elections_ignore_the_leaders_of_nested_names() {
    let examples = ExampleCluster::start(Setup::Certificate);
    let lease = examples.etcdctl("lease grant 600").split(' ').nth(1).unwrap().to_owned();
    for client in examples.clients() {
        examples.etcdctl(&format!("put app/{client}/eu/{lease} nested --lease {lease}"));
        let candidate_file = format!("{client}-candidate");
        let _candidate = examples.run(client, &format!("elect app/{client} outer"), &candidate_file);
        let _observer = examples.run(client, &format!("leader app/{client}"), client);
        wait_until("the observer reports a leader", || examples.lines(client).iter().any(|line| line != "nobody"));
        assert_eq!(examples.lines(client).last().unwrap(), "outer");
        examples.wait_for_line(&candidate_file, "leads");
    }
}

#[test]
fn watches_survive_a_restart_and_a_compaction() {
    check_watches(Setup::Password);
}

#[test]
fn release_holders_exclude_each_other_through_two_failovers() {
    check_mutual_exclusion(Setup::Password);
}

#[test]
fn release_leaders_without_responses_stop_before_their_leases_expire() {
    let examples = ExampleCluster::start(Setup::Certificate);
    let leaders = LANGUAGES.map(|language| examples.run(language, &format!("elect app/{language} me"), language));
    LANGUAGES.iter().for_each(|language| examples.wait_for_line(language, "leads"));
    examples.members.iter().for_each(|member| send_signal(member, Signal::STOP));
    let steps = LANGUAGES.map(|language| examples.lines(language).len());
    for ((language, mut leader), steps_before) in LANGUAGES.into_iter().zip(leaders).zip(steps) {
        examples.assert_lock_lost(language, &mut leader);
        assert!(examples.lines(language).len() - steps_before < LEASE_TTL_SECONDS, "{language}");
    }
}

#[test]
fn release_examples_behave_the_same_on_etcd() {
    [check_watches, check_election, check_late_write, check_mutual_exclusion]
        .iter()
        .for_each(|check| check(Setup::Etcd));
}

/// A restore has this effect on the key of a lock: the key remains, but with another lease.
#[test]
fn a_holder_whose_key_gets_another_lease_cannot_write() {
    let examples = ExampleCluster::start(Setup::Certificate);
    let lease = examples.etcdctl("lease grant 600").split(' ').nth(1).unwrap().to_owned();
    for name in LANGUAGES {
        let mut holder = examples.run(name, &format!("lock app/{name} 20"), name);
        wait_until("the holder works", || !examples.lines(name).is_empty());
        let key = examples.etcdctl(&format!("get app/{name}/ --prefix --keys-only"));
        examples.etcdctl(&format!("put {} restored --lease {lease}", key.trim()));
        examples.assert_lock_lost(name, &mut holder);
    }
}
