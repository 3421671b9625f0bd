//! Runs the API server and the controller manager of Kubernetes, with a three-member Ios cluster as their store. There
//! is no kubelet, so pods stay pending. `docs/recipes/kubernetes.md` lists the flags for running Kubernetes on Ios.

use crate::{
    fixture::{Cluster, Process, assert_success, eventually, eventually_within, unique_loopback_address},
    tools::tool,
};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Write,
    net::Ipv4Addr,
    ops::Range,
    path::PathBuf,
    process::{Command, Stdio},
    thread,
    time::Duration,
};
use tempfile::TempDir;

const TOKEN: &str = "secret";
/// Generous, because Kubernetes components need seconds of CPU time to start, and other tests run concurrently.
pub const START_TIMEOUT: Duration = Duration::from_secs(120);

pub const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
pub const EVENTS: &str = "/api/v1/namespaces/default/events";
const PODS: &str = "/api/v1/namespaces/default/pods";
const REPLICA_SETS: &str = "/apis/apps/v1/namespaces/default/replicasets";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

/// The address and the files of a control plane, and a client of its API server.
pub struct Kubernetes {
    host: Ipv4Addr,
    etcd_servers: String,
    directory: TempDir,
}

impl Kubernetes {
    pub fn prepare(cluster: &Cluster) -> Self {
        cluster.leader();
        Self::prepare_for([0, 1, 2].map(|id| format!("http://{}", cluster.etcd_address(id))).join(","))
    }

    pub fn prepare_for(etcd_servers: String) -> Self {
        let kubernetes = Self { host: unique_loopback_address(), etcd_servers, directory: TempDir::new().unwrap() };
        let mut openssl = tool("openssl");
        openssl.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=kubernetes".split(' '));
        openssl.args(["-keyout", "key.pem", "-out", "certificate.pem"]).current_dir(&kubernetes.directory);
        assert_success(&openssl.output().unwrap());
        fs::write(kubernetes.file("tokens.csv"), format!("{TOKEN},admin,admin,system:masters\n")).unwrap();
        let kubeconfig = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "ios", "cluster": {"server": kubernetes.url(""), "insecure-skip-tls-verify": true}}],
            "users": [{"name": "admin", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "ios", "user": "admin"}}],
            "current-context": "test",
        });
        fs::write(kubernetes.file("kubeconfig"), kubeconfig.to_string()).unwrap();
        kubernetes
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn url(&self, path: &str) -> String {
        format!("https://{}:6443{path}", self.host)
    }

    fn start(&self, program: &str, options: &[&str]) -> Process {
        let log = File::create(self.file(&format!("{program}.log"))).unwrap();
        Process::start(tool(program).args(options).current_dir(&self.directory).stdout(Stdio::null()).stderr(log))
    }

    /// Starts an API server, and waits until it is ready.
    pub fn start_api_server(&self, extra_options: &[&str]) -> Process {
        let options = [
            &format!("--etcd-servers={}", self.etcd_servers),
            &format!("--bind-address={}", self.host),
            // The advertised address must not be a loopback address. This placeholder is never used, because the
            // endpoint reconciler is off.
            "--advertise-address=192.0.2.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.0.0.0/24",
            "--tls-cert-file=certificate.pem",
            "--tls-private-key-file=key.pem",
            "--service-account-key-file=certificate.pem",
            "--service-account-signing-key-file=key.pem",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--token-auth-file=tokens.csv",
            "--authorization-mode=RBAC",
            // No controller creates the service account that this plugin demands for each pod.
            "--disable-admission-plugins=ServiceAccount",
        ];
        let mut server = self.start("kube-apiserver", &[&options, extra_options].concat());
        eventually_within(START_TIMEOUT, "the API server is ready", || {
            assert_eq!(server.0.try_wait().unwrap(), None, "the API server has ended");
            // Poll slowly, because each `curl` competes with the server for CPU.
            thread::sleep(Duration::from_millis(200));
            ["/readyz", "/api/v1/namespaces/default"].iter().all(|path| self.request("GET", path, "").0 == 200)
        });
        server
    }

    pub fn start_controller_manager(&self, controllers: &str) -> Process {
        let options = ["--kubeconfig=kubeconfig", "--secure-port=0", &format!("--controllers={controllers}")];
        // Disable leader election: the controller manager would exit if a busy machine delayed its lease renewal.
        self.start("kube-controller-manager", &[&options[..], &["--leader-elect=false"]].concat())
    }

    pub fn curl(&self, path: &str) -> Command {
        let mut curl = tool("curl");
        curl.args(["--silent", "--insecure", "--noproxy", "*", "--oauth2-bearer", TOKEN]).arg(self.url(path));
        curl
    }

    /// The status and the body of the response. The status is 0 if there is no response.
    pub fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let media_type = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let mut curl = self.curl(path);
        curl.args(["--request", method, "--header", &format!("Content-Type: application/{media_type}")]);
        curl.args(["--data-binary", "@-", "--write-out", "%{http_code}"]);
        let mut curl = curl.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        curl.stdin.take().unwrap().write_all(body.as_bytes()).unwrap();
        let mut response = String::from_utf8(curl.wait_with_output().unwrap().stdout).unwrap();
        (response.split_off(response.len() - 3).parse().unwrap(), response)
    }

    /// Sends a request that must get the status `expected`, and returns the body of the response.
    pub fn expect_status(&self, expected: u16, method: &str, path: &str, body: &str) -> Value {
        let (status, response) = self.request(method, path, body);
        assert_eq!(status, expected, "{method} {path}: {response}");
        serde_json::from_str(&response).unwrap()
    }

    /// All objects at `path`, read in pages of 10.
    fn list(&self, path: &str) -> Vec<Value> {
        let mut objects = Vec::new();
        let mut continue_token = String::new();
        loop {
            let page = self.expect_status(200, "GET", &format!("{path}?limit=10&continue={continue_token}"), "");
            let items = page["items"].as_array().unwrap();
            assert!(items.len() <= 10, "{page}");
            objects.extend_from_slice(items);
            let Some(token) = page["metadata"]["continue"].as_str() else { return objects };
            token.clone_into(&mut continue_token);
        }
    }

    /// Waits until the status of the Deployment reports `count` pods, and checks that exactly that many exist.
    fn await_pods(&self, count: usize) {
        eventually_within(START_TIMEOUT, &format!("the Deployment has {count} pods"), || {
            thread::sleep(Duration::from_millis(100));
            let (_, deployment) = self.request("GET", &format!("{DEPLOYMENTS}/web"), "");
            serde_json::from_str::<Value>(&deployment).unwrap()["status"]["replicas"] == count
        });
        assert_eq!((self.list(REPLICA_SETS).len(), self.list(PODS).len()), (1, count));
    }

    fn scale(&self, replicas: usize) {
        self.expect_status(
            200,
            "PATCH",
            &format!("{DEPLOYMENTS}/web"),
            &json!({"spec": {"replicas": replicas}}).to_string(),
        );
        self.await_pods(replicas);
    }

    /// Tries to create a ConfigMap for each number, and returns the acknowledged ConfigMaps.
    fn create_config_maps(&self, numbers: Range<u32>) -> Vec<Value> {
        let create = |number: u32| {
            let object = json!({"metadata": {"name": format!("map-{number}")}, "data": {"number": number.to_string()}});
            let (status, response) = self.request("POST", CONFIG_MAPS, &object.to_string());
            (status == 201).then(|| serde_json::from_str(&response).unwrap())
        };
        numbers.filter_map(create).collect()
    }

    /// Starts a watch of the objects at `path`. [`Kubernetes::watch_events`] returns its events.
    pub fn watch(&self, path: &str) -> Process {
        let revision = revision_of(&self.expect_status(200, "GET", path, ""));
        let mut curl = self.curl(&format!("{path}?watch=true&resourceVersion={revision}"));
        Process::start(curl.arg("--no-buffer").stdout(File::create(self.file("watch")).unwrap()))
    }

    pub fn watch_events(&self) -> Vec<Value> {
        let text = fs::read_to_string(self.file("watch")).unwrap();
        let complete_lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        complete_lines.map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

impl Drop for Kubernetes {
    fn drop(&mut self) {
        if thread::panicking() {
            for name in ["kube-apiserver.log", "kube-controller-manager.log"] {
                let log = fs::read_to_string(self.file(name)).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                eprintln!("end of {name}:\n  {}", lines[lines.len().saturating_sub(15)..].join("\n  "));
            }
        }
    }
}

fn revision_of(object: &Value) -> u64 {
    let revision = object["metadata"]["resourceVersion"].as_str().unwrap_or_else(|| panic!("no revision: {object}"));
    revision.parse().unwrap()
}

/// Creates a Deployment and scales it. An update based on the Deployment's first version must then fail.
fn deploy_and_scale(kubernetes: &Kubernetes) {
    let pod =
        json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": "web"}]}});
    let spec = json!({"replicas": 2, "selector": {"matchLabels": {"app": "web"}}, "template": pod});
    let deployment = json!({"metadata": {"name": "web"}, "spec": spec});
    let first_version = kubernetes.expect_status(201, "POST", DEPLOYMENTS, &deployment.to_string());
    kubernetes.await_pods(2);
    kubernetes.scale(12);
    let rejection = kubernetes.expect_status(409, "PUT", &format!("{DEPLOYMENTS}/web"), &first_version.to_string());
    assert_eq!(rejection["reason"], "Conflict");
}

/// Kills the leader while four clients create ConfigMaps. Returns the acknowledged ConfigMaps.
fn kill_the_leader_under_writes(cluster: &mut Cluster, kubernetes: &Kubernetes) -> Vec<Value> {
    let leader = cluster.leader();
    thread::scope(|scope| {
        let writers =
            [100, 200, 300].map(|first| scope.spawn(move || kubernetes.create_config_maps(first..first + 20)));
        let before = kubernetes.create_config_maps(0..8);
        cluster.kill(leader);
        let after = kubernetes.create_config_maps(8..20);
        assert!(!before.is_empty() && !after.is_empty(), "{} writes before, {} after", before.len(), after.len());
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).chain(before).chain(after).collect()
    })
}

#[test]
fn a_control_plane_survives_the_loss_of_the_leader_and_a_restart() {
    let mut cluster = Cluster::start(3, "");
    let kubernetes = Kubernetes::prepare(&cluster);
    let api_server = kubernetes.start_api_server(&["--event-ttl=3s"]);
    let controller_manager = kubernetes.start_controller_manager("deployment,replicaset");
    let event = json!({"metadata": {"name": "brief"}, "involvedObject": {"namespace": "default"}});
    kubernetes.expect_status(201, "POST", EVENTS, &event.to_string());
    deploy_and_scale(&kubernetes);

    let _watch = kubernetes.watch(CONFIG_MAPS);
    let acknowledged = kill_the_leader_under_writes(&mut cluster, &kubernetes);
    println!("{} of 80 writes were acknowledged", acknowledged.len());
    kubernetes.scale(3);
    let mut stored: Vec<u64> = kubernetes.list(CONFIG_MAPS).iter().map(revision_of).collect();
    stored.sort_unstable();
    assert!(acknowledged.iter().all(|object| stored.contains(&revision_of(object))), "a write is lost: {stored:?}");
    eventually("the watch has an event for each object", || kubernetes.watch_events().len() >= stored.len());
    assert_eq!(kubernetes.watch_events().iter().map(|event| revision_of(&event["object"])).collect::<Vec<_>>(), stored);
    eventually("the Kubernetes Event expires with its lease", || {
        kubernetes.request("GET", &format!("{EVENTS}/brief"), "").0 == 404
    });

    drop(controller_manager);
    let everything = || [CONFIG_MAPS, DEPLOYMENTS, REPLICA_SETS, PODS].map(|path| kubernetes.list(path));
    let before = everything();
    drop(api_server);
    // Without the cache, each page of a list is a range request to Ios.
    let _api_server = kubernetes.start_api_server(&["--watch-cache=false"]);
    assert_eq!(everything(), before);
}

/// The highest resident memory of a member since [`reset_peak_memory`], in MiB.
fn peak_memory(cluster: &Cluster, id: u8) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(id).as_raw_pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim_end_matches("kB").trim().parse::<u64>().unwrap() >> 10
}

/// Resets the peak to the current resident memory, and returns the new value.
fn reset_peak_memory(cluster: &Cluster, id: u8) -> u64 {
    fs::write(format!("/proc/{}/clear_refs", cluster.pid(id).as_raw_pid()), "5").unwrap();
    peak_memory(cluster, id)
}

/// At startup, an API server reads all Secrets with one range request. This test is slow, so it has the prefix
/// `timed_`, which `.ci/run` skips by default.
#[test]
fn timed_an_api_server_restarts_with_large_secrets_in_little_memory() {
    const COUNT: usize = 300;
    const SECRET_BYTES: usize = 1_000_000;
    let cluster = Cluster::start(3, "");
    let kubernetes = Kubernetes::prepare(&cluster);
    let api_server = kubernetes.start_api_server(&[]);
    let base64 = "aW9z".repeat(SECRET_BYTES.div_ceil(3));
    let names: BTreeSet<String> = (0..COUNT).map(|number| format!("secret-{number}")).collect();
    for name in &names {
        let secret = format!(r#"{{"metadata": {{"name": "{name}"}}, "data": {{"value": "{base64}"}}}}"#);
        // Accept 409: an earlier attempt that timed out may have created the Secret.
        eventually("the Secret is created", || matches!(kubernetes.request("POST", SECRETS, &secret).0, 201 | 409));
    }
    drop(api_server);

    let before = [0, 1, 2].map(|id| (id, reset_peak_memory(&cluster, id)));
    let _api_server = kubernetes.start_api_server(&[]);
    // Parsing all Secrets is too slow in a debug build, so check only their total size and their names.
    let list = |media_type: &str| {
        let output = kubernetes.curl(SECRETS).args(["--fail", "--header", &format!("Accept: {media_type}")]).output();
        output.inspect(assert_success).unwrap().stdout
    };
    assert!(list("application/vnd.kubernetes.protobuf").len() > COUNT * SECRET_BYTES);
    let metadata = list("application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1");
    let metadata: Value = serde_json::from_slice(&metadata).unwrap();
    let listed = metadata["items"].as_array().unwrap().iter().map(|item| item["metadata"]["name"].as_str().unwrap());
    assert_eq!(listed.map(str::to_owned).collect::<BTreeSet<_>>(), names);

    let growth = before.map(|(id, before)| peak_memory(&cluster, id).saturating_sub(before));
    println!("the members' resident memory grew by {growth:?} MiB, from {:?} MiB", before.map(|(_, before)| before));
    assert!(growth.iter().all(|growth| *growth < 100), "memory grew by {growth:?} MiB");
}
