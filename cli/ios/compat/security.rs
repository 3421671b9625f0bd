//! Runs the instructions in `docs/operations/security.md`, with each member in its own network namespace.

use crate::{
    fixture::{
        IOS, Process, TIMEOUT, assert_success, clean_environment, eventually, exit_code_and_output,
        pages::{code_block_lines, read_repository_file},
    },
    kubernetes::{CONFIG_MAPS, EVENTS, Kubernetes},
    network::Network,
    prometheus::Prometheus,
    tools::{search_path, tool},
};
use iosdb_client::{ClientOptions, Credentials, Store, Tls, asynchronous};
use serde_json::json;
use std::{
    collections::BTreeSet,
    env,
    fs::{self, File},
    path::Path,
    process::Command,
    thread,
};
use tempfile::TempDir;

const PAGE: &str = include_str!("../../../docs/operations/security.md");
const ENDPOINTS: [&str; 3] = ["10.0.0.1:7200", "10.0.0.2:7200", "10.0.0.3:7200"];
/// Every value and password contains this marker. The tests search the captured packets for it.
const SECRET: &str = "the-crown-jewels";

/// The first `COUNT` fenced code blocks of a Markdown page that are tagged with `language`.
fn code_blocks<const COUNT: usize>(page: &str, language: &str) -> [String; COUNT] {
    let fence = format!("```{language}\n");
    let mut all = page.split(&fence).skip(1).map(|rest| rest.split("```").next().unwrap().to_owned());
    [(); COUNT].map(|()| all.next().unwrap())
}

/// The operator's machine and the members.
struct Site {
    members: Vec<Process>,
    network: Network,
    /// The operator's working directory, with one subdirectory per member.
    directory: TempDir,
}

impl Site {
    fn new() -> Self {
        let site = Self { members: Vec::new(), network: Network::enter(), directory: TempDir::new().unwrap() };
        let [config] = code_blocks(&read_repository_file("docs/start/three-machines.md"), "toml");
        fs::write(site.directory.path().join("ios.toml"), config).unwrap();
        site
    }

    fn shell(&self, script: &str) -> Command {
        let path = search_path();
        let path = [Path::new(IOS).parent().unwrap().to_owned()].into_iter().chain(env::split_paths(&path));
        let mut shell = tool("sh");
        clean_environment(&mut shell);
        shell.env("PATH", env::join_paths(path).unwrap()).env("no_proxy", "*").env("NO_PROXY", "*");
        shell.env("ETCDCTL_API", "3").env("ETCDCTL_DIAL_TIMEOUT", "20s").env("IOS_TIMEOUT", "20s");
        shell.args(["-ec", script]).current_dir(&self.directory);
        shell
    }

    fn run(&self, script: &str) -> String {
        let output = self.shell(script).output().unwrap();
        assert_success(&output);
        String::from_utf8(output.stdout).unwrap()
    }

    /// Copies only `files` into each member's directory, and starts the member. `{id}` expands to the member's id.
    fn start_members(&mut self, files: &str) {
        for id in 0..3 {
            self.run(&format!("mkdir m{id}; cp -r --parents {} m{id}", files.replace("{id}", &id.to_string())));
            let directory = self.directory.path().join(format!("m{id}"));
            let mut serve = self.network.command(id, IOS);
            serve.args(["serve", "--init", "--config", "ios.toml", "--data", "data", "--id", &id.to_string()]);
            let log = File::create(directory.join("log")).unwrap();
            self.members.push(Process::start(serve.current_dir(directory).stderr(log)));
        }
    }

    /// Whether [`SECRET`] appears in the captured traffic, as `[peer traffic, client traffic]`.
    fn search_capture_for_secret(&mut self) -> [bool; 2] {
        let packets = self.network.packets();
        let routes: BTreeSet<_> = packets.iter().map(|packet| (packet.from, packet.to)).collect();
        assert_eq!(routes.len(), 4 * 3, "the capture must cover every route between machines: {routes:?}");
        let with_secret = packets.iter().filter(|packet| packet.text.contains(SECRET));
        [true, false].map(|is_peer_traffic| {
            with_secret.clone().any(|packet| (packet.from.max(packet.to) <= 3) == is_peer_traffic)
        })
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}", exit_code_and_output(&mut self.shell("tail -n 15 m?/log")).1);
        }
    }
}

fn use_rust_clients(options: ClientOptions, tls: Option<Tls>) {
    let store = Store::with_tls(ENDPOINTS, TIMEOUT, options.clone(), tls.clone()).unwrap();
    store.put("billing/blocking", SECRET).unwrap();
    assert!(store.put("other", SECRET).unwrap_err().to_string().contains("permission denied"));
    let store = asynchronous::Store::with_tls(ENDPOINTS, TIMEOUT, options, tls).unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        assert_eq!(store.get("billing/blocking").await.unwrap().unwrap().text(), SECRET);
        assert!(store.get("other").await.unwrap_err().to_string().contains("permission denied"));
    });
}

fn use_kubernetes(tls: &Path) {
    let kubernetes = Kubernetes::prepare_for(ENDPOINTS.map(|endpoint| format!("https://{endpoint}")).join(","));
    let options = [("ca", "trust/ca.crt"), ("cert", "users/kubernetes.crt"), ("key", "users/kubernetes.key")];
    let options = options.map(|(name, file)| format!("--etcd-{name}file={}", tls.join(file).display()));
    let _api_server = kubernetes.start_api_server(&options.each_ref().map(String::as_str));
    let _watch = kubernetes.watch(CONFIG_MAPS);
    kubernetes.expect_status(
        201,
        "POST",
        CONFIG_MAPS,
        &json!({"metadata": {"name": "a"}, "data": {"a": SECRET}}).to_string(),
    );
    let event = json!({"metadata": {"name": "with-a-lease"}, "involvedObject": {"namespace": "default"}});
    kubernetes.expect_status(201, "POST", EVENTS, &event.to_string());
    eventually("the watch reports the config map", || {
        kubernetes.watch_events().iter().any(|event| event["object"]["data"]["a"] == SECRET)
    });
}

#[test]
fn documented_setup_secures_a_cluster_and_works_with_all_clients() {
    let [certificates, users, clients, more_users] = code_blocks(PAGE, "sh");
    let commands = format!("{certificates}{users}");
    assert!(commands.lines().count() <= 6 && !commands.contains([';', '&', '|']), "{commands}");
    let mut site = Site::new();
    site.run(&certificates);
    site.start_members("ios.toml tls/trust tls/n{id}");
    let checks = site.run(&format!("{users}{more_users} ios backup backup; ios doctor --security"));
    assert!(checks.contains("authentication is on  "), "{checks}");

    let clients = clients.replace(" 42 ", &format!(" {SECRET} "));
    assert_eq!(site.run(&clients), format!("OK\nbilling/total\n{SECRET}\n{SECRET}"));
    let (export, commands) = clients.split_once('\n').unwrap();
    for command in commands.replace("billing/total", "other").lines() {
        let (_, text) = exit_code_and_output(&mut site.shell(&format!("{export}; {command}")));
        assert!(text.contains("permission denied"), "{command}: {text}");
    }
    let tls = site.directory.path().join("tls");
    let [ca, certificate, key] = ["trust/ca.crt", "users/billing.crt", "users/billing.key"].map(|name| tls.join(name));
    use_rust_clients(ClientOptions::default(), Some(Tls::with_certificate(ca, certificate, key).unwrap()));
    let prometheus = Prometheus::start(site.directory.path(), &code_block_lines(PAGE, "yaml").join("\n"));
    use_kubernetes(&tls);
    eventually("Prometheus scrapes all members", || prometheus.query("sum(ios_has_leader)").contains(r#","3"]"#));
    assert_eq!(site.search_capture_for_secret(), [false; 2]);
}

/// This test is also the positive control for the packet capture: a secret that is sent in plaintext must be found.
#[test]
fn plaintext_passwords_need_client_and_server_opt_in() {
    let mut site = Site::new();
    site.run("printf '[tls]\\ninsecure = true\\n' >> ios.toml");
    site.start_members("ios.toml");
    let add = format!("echo {SECRET} | ios user add");
    site.run(&format!("export IOS_CONFIG=ios.toml; {add} root; {add} billing --prefix billing/; ios auth enable"));
    let put = format!("ios put billing/a {SECRET} --config ios.toml --user billing:{SECRET}");
    let (code, text) = exit_code_and_output(&mut site.shell(&format!("{put} --timeout 1s")));
    assert!(code == 6 && text.contains("add --plaintext-password"), "{code}: {text}");
    let options = ClientOptions {
        credentials: Some(Credentials { user: "billing".into(), password: SECRET.into() }),
        ..ClientOptions::default()
    };
    assert!(Store::with_options(ENDPOINTS, TIMEOUT / 20, options.clone()).unwrap().get("billing/a").is_err());
    assert_eq!(site.search_capture_for_secret(), [false; 2]);

    let clients = format!(
        "{put} --plaintext-password; IOS_PLAINTEXT_PASSWORD=true {put}
         etcdctl --endpoints 10.0.0.2:7200 --user billing:{SECRET} get billing/a --print-value-only
         curl -s -u billing:{SECRET} http://10.0.0.3:7200/keys/billing/a"
    );
    assert_eq!(site.run(&clients), format!("OK\nOK\n{SECRET}\n{SECRET}"));
    iosdb_client::allow_plaintext_passwords();
    use_rust_clients(options, None);
    assert_eq!(site.search_capture_for_secret(), [true; 2]);
}
