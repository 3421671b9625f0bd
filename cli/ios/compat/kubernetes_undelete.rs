//! Follows `docs/recipes/kubernetes-undelete.md` with a real API server and controller manager.

use crate::{
    fixture::{Cluster, Process, archive::Archive, eventually_within, pages::blocks_marked_for},
    kubernetes::{CONFIG_MAPS, Kubernetes, START_TIMEOUT},
    network::Network,
    pages::terminal::Terminal,
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, fs, thread, time::Duration};

const PAGE: &str = "docs/recipes/kubernetes-undelete.md";
const CONTROLLERS: &str = "deployment,replicaset,namespace,garbagecollector";
const NAMESPACES: &str = "/api/v1/namespaces";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// The API groups and the plural names of the namespaced resources in these tests.
const RESOURCES: [(&str, &str); 8] = [
    ("api/v1", "configmaps"),
    ("api/v1", "pods"),
    ("api/v1", "secrets"),
    ("api/v1", "services"),
    ("apis/apps/v1", "deployments"),
    ("apis/apps/v1", "replicasets"),
    ("apis/example.com/v1", "caches"),
    ("apis/example.com/v1", "databases"),
];

/// The UID of each object, by its path.
type Uids = BTreeMap<String, Value>;

/// A control plane on three members with an archive, and the terminal of its operator.
struct Site {
    /// Dropped before the terminal, whose directory holds the archive.
    _archive_writer: Process,
    terminal: Terminal,
    controller_manager: Option<Process>,
    _api_server: Process,
    kubernetes: Kubernetes,
    archive: Archive,
    cluster: Cluster,
    _network: Network,
}

impl Site {
    fn start() -> Self {
        let network = Network::enter();
        let cluster = Cluster::start(3, "");
        let kubernetes = Kubernetes::prepare(&cluster);
        let mut terminal = Terminal::open(&network);
        terminal.run(&format!("export IOS_CONFIG={}", cluster.config().display()));
        let target = terminal.path("/var/backups/ios").display().to_string();
        let archive = Archive { target, variables: Vec::new() };
        let site = Self {
            terminal,
            _archive_writer: archive.follow(&cluster, "--flush-every 200ms --warn-after 3s"),
            _api_server: kubernetes.start_api_server(&[]),
            controller_manager: None,
            kubernetes,
            archive,
            cluster,
            _network: network,
        };
        for (plural, kind) in [("caches", "Cache"), ("databases", "Database")] {
            let schema = json!({"openAPIV3Schema": {"type": "object"}});
            let versions = json!([{"name": "v1", "served": true, "storage": true, "schema": schema}]);
            let names = json!({"plural": plural, "kind": kind});
            let spec = json!({"group": "example.com", "scope": "Namespaced", "names": names, "versions": versions});
            site.create(DEFINITIONS, &format!("{plural}.example.com"), json!({"spec": spec}));
            site.await_status(&format!("/apis/example.com/v1/{plural}"), 200);
        }
        site
    }

    fn start_controller_manager(&mut self) {
        self.controller_manager = Some(self.kubernetes.start_controller_manager(CONTROLLERS));
    }

    fn stop_controller_manager(&mut self) {
        self.controller_manager = None;
    }

    fn create(&self, collection: &str, name: &str, mut object: Value) -> Value {
        object["metadata"]["name"] = name.into();
        self.kubernetes.expect_status(201, "POST", collection, &object.to_string())
    }

    fn create_custom_object(&self, namespace: &str, kind: &str, metadata: Value) {
        let collection = format!("/apis/example.com/v1/namespaces/{namespace}/{}s", kind.to_lowercase());
        self.create(&collection, "main", json!({"apiVersion": "example.com/v1", "kind": kind, "metadata": metadata}));
    }

    /// Creates a namespace with a Deployment of `replicas` pods, a Service, a Secret, an Event and a custom object.
    fn create_namespace(&self, namespace: &str, replicas: usize) {
        let base = format!("{NAMESPACES}/{namespace}");
        self.create(NAMESPACES, namespace, json!({}));
        let labels = json!({"app": "web"});
        let pod = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "web"}]}});
        let spec = json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": pod});
        self.create(&format!("/apis/apps/v1/namespaces/{namespace}/deployments"), "web", json!({"spec": spec}));
        self.create(&format!("{base}/services"), "web", json!({"spec": {"ports": [{"port": 80}]}}));
        self.create(&format!("{base}/secrets"), "password", json!({"stringData": {"password": "secret"}}));
        self.create(&format!("{base}/events"), "created", json!({"involvedObject": {"namespace": namespace}}));
        self.create_custom_object(namespace, "Cache", json!({}));
    }

    fn await_object(&self, description: &str, path: &str, condition: impl Fn(u16, &Value) -> bool) {
        eventually_within(3 * START_TIMEOUT, &format!("{path} {description}"), || {
            let (status, body) = self.kubernetes.request("GET", path, "");
            let is_reached = condition(status, &serde_json::from_str(&body).unwrap_or_default());
            if !is_reached {
                // Poll slowly, because each `curl` competes with the servers for CPU.
                thread::sleep(Duration::from_millis(200));
            }
            is_reached
        });
    }

    fn await_status(&self, path: &str, expected: u16) {
        self.await_object(&format!("has the status {expected}"), path, |status, _| status == expected);
    }

    fn await_pods(&self, namespace: &str, replicas: usize) {
        let path = deployment_path(namespace);
        self.await_object("has its pods", &path, |_, deployment| deployment["status"]["replicas"] == replicas);
    }

    fn delete(&self, path: &str) {
        self.kubernetes.expect_status(200, "DELETE", path, "");
    }

    /// All namespaces, resource definitions and objects of [`RESOURCES`], except for those of Kubernetes itself.
    fn uids(&self) -> Uids {
        let collections = RESOURCES.map(|(group, plural)| format!("/{group}/{plural}"));
        let mut uids = Uids::new();
        for collection in collections.iter().map(String::as_str).chain([NAMESPACES, DEFINITIONS]) {
            // A restored resource definition needs a moment until its objects are served.
            self.await_status(&format!("{collection}?limit=1"), 200);
            for object in self.kubernetes.expect_status(200, "GET", collection, "")["items"].as_array().unwrap() {
                let metadata = &object["metadata"];
                let [namespace, name] = ["namespace", "name"].map(|field| metadata[field].as_str().unwrap_or_default());
                assert!(metadata["deletionTimestamp"].is_null(), "{object}");
                if namespace != "kube-system" && name != "kubernetes" {
                    uids.insert(format!("{collection}/{namespace}/{name}"), metadata["uid"].clone());
                }
            }
        }
        uids
    }

    /// Compacts the whole history, as the API server does with a delay.
    fn compact(&self) {
        let response: Value = serde_json::from_str(&self.cluster.ios(&["put", "compaction", "", "--json"])).unwrap();
        self.archive.await_caught_up(&self.cluster);
        self.cluster.ios(&["compact", &response["revision"].to_string()]);
    }

    /// Starts the controllers, and checks that they keep exactly the `expected` objects. Afterwards the Deployment in
    /// each of `namespaces` has one more pod than `replicas`.
    fn assert_objects_stay(&mut self, expected: &Uids, namespaces: &[&str], replicas: usize) {
        self.start_controller_manager();
        // The controllers are at work once they have collected an object without an owner, and have added a pod.
        let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "missing", "uid": "missing"});
        self.create(CONFIG_MAPS, "orphan", json!({"metadata": {"ownerReferences": [owner]}}));
        for namespace in namespaces {
            let patch = json!({"spec": {"replicas": replicas + 1}}).to_string();
            self.kubernetes.expect_status(200, "PATCH", &deployment_path(namespace), &patch);
        }
        self.await_status(&format!("{CONFIG_MAPS}/orphan"), 404);
        namespaces.iter().for_each(|namespace| self.await_pods(namespace, replicas + 1));

        let mut actual = self.uids();
        for (path, uid) in expected {
            assert_eq!(actual.remove(path).as_ref(), Some(uid), "{path}");
        }
        let are_new_pods = actual.keys().all(|path| path.starts_with("/api/v1/pods/"));
        assert!(are_new_pods && actual.len() == namespaces.len(), "{actual:?}");
    }
}

fn deployment_path(namespace: &str) -> String {
    format!("/apis/apps/v1/namespaces/{namespace}/deployments/web")
}

/// The code blocks of the page.
struct Recipe {
    define_function: String,
    find_revision: String,
    preview: String,
    apply: String,
    still_terminating: String,
    resource_definition: String,
    unfinished_resource_definition: String,
    use_archive: String,
}

impl Recipe {
    fn read() -> Self {
        // The page marks its blocks for one test, but the slow tests run them too.
        let [
            define_function,
            find_revision,
            preview,
            apply,
            still_terminating,
            resource_definition,
            unfinished_resource_definition,
            use_archive,
        ] = blocks_marked_for("deleted_kubernetes_objects_come_back_with_their_uids", PAGE);
        Self {
            define_function,
            find_revision,
            preview,
            apply,
            still_terminating,
            resource_definition,
            unfinished_resource_definition,
            use_archive,
        }
    }
}

#[test]
fn deleted_kubernetes_objects_come_back_with_their_uids() {
    let recipe = Recipe::read();
    let mut site = Site::start();
    site.terminal.run(&recipe.define_function);
    site.start_controller_manager();
    // `shop` comes back from the history, and `bank` from the archive. A finalizer keeps `mail` from disappearing.
    // `shop2` is deleted on purpose.
    let namespaces = ["shop", "bank", "mail"];
    namespaces.iter().for_each(|namespace| site.create_namespace(namespace, 2));
    site.create_custom_object("default", "Database", json!({}));
    let finalizers = json!({"metadata": {"finalizers": ["example.com/keep"]}});
    site.create(&format!("{NAMESPACES}/mail/configmaps"), "stuck", finalizers);
    namespaces.iter().for_each(|namespace| site.await_pods(namespace, 2));
    let mut expected = site.uids();
    site.create_namespace("shop2", 0);

    for namespace in ["shop", "bank", "mail", "shop2"] {
        site.delete(&format!("{NAMESPACES}/{namespace}"));
    }
    for namespace in ["shop", "bank", "shop2"] {
        site.await_status(&format!("{NAMESPACES}/{namespace}"), 404);
    }
    site.await_status(&deployment_path("mail"), 404);
    site.delete(&format!("{DEFINITIONS}/databases.example.com"));
    site.await_status(&format!("{DEFINITIONS}/databases.example.com"), 404);
    let newer = site.create(CONFIG_MAPS, "newer", json!({}));
    expected.insert("/api/v1/configmaps/default/newer".to_owned(), newer["metadata"]["uid"].clone());
    site.stop_controller_manager();

    site.terminal.run(&recipe.find_revision);
    let misspelled = recipe.apply.lines().next().unwrap().replace("$ ", "! ") + " --pattern '/registry/*/shpo/'";
    assert!(site.terminal.run(&misspelled).contains("selects no key"));
    site.kubernetes.expect_status(404, "GET", &format!("{NAMESPACES}/shop"), "");
    site.terminal.type_block(&recipe.preview);
    site.terminal.type_block(&recipe.apply);

    site.terminal.run(&recipe.find_revision.replace("shop", "mail"));
    site.terminal.run(&recipe.still_terminating);
    site.terminal.run(&recipe.resource_definition);

    // The resource definition is deleted again. This time a finalizer holds up the deletion.
    let database = "/apis/example.com/v1/namespaces/default/databases/main";
    site.await_status(database, 200);
    let finalizers = json!({"metadata": {"finalizers": ["example.com/keep"]}});
    site.kubernetes.expect_status(200, "PATCH", database, &finalizers.to_string());
    site.delete(&format!("{DEFINITIONS}/databases.example.com"));
    site.await_object("the database is marked", database, |_, object| {
        object["metadata"]["deletionTimestamp"].is_string()
    });

    // If the history begins in the middle of the deletion, the recipe must not settle for a marked namespace.
    let find_bank = recipe.find_revision.replace("shop", "bank");
    site.archive.await_caught_up(&site.cluster);
    site.terminal.run(&format!("{find_bank} ios compact $((TO + 1))"));
    assert!(site.terminal.run(&format!("! {{ {find_bank} }}")).contains("no such revision"));

    site.compact();
    site.terminal.run(&recipe.use_archive);
    site.terminal.run(&find_bank);
    site.terminal.type_block(&recipe.apply);
    let (find_definition, _) = recipe.resource_definition.split_once("ios revert").unwrap();
    site.terminal.run(&format!("{find_definition}{}", recipe.unfinished_resource_definition));

    site.assert_objects_stay(&expected, &namespaces, 2);
    assert_eq!(site.kubernetes.expect_status(200, "GET", &format!("{CONFIG_MAPS}/newer"), ""), newer);
}

/// Deletes a namespace with 2,000 ConfigMaps of `value_bytes` each and 50 pods, and restores it from the history. Then
/// does the same from the archive. Each revert must be one transaction, or else must say that it is not.
fn restore_a_large_namespace(value_bytes: usize, is_one_transaction: bool) {
    let recipe = Recipe::read();
    let mut site = Site::start();
    site.terminal.run(&recipe.define_function);
    site.start_controller_manager();
    site.create_namespace("shop", 50);
    // Each ConfigMap has an owner whose key comes later, so the order of the keys would be the wrong one.
    let secret = site.create(&format!("{NAMESPACES}/shop/secrets"), "owner", json!({}));
    let owner = json!({"apiVersion": "v1", "kind": "Secret", "name": "owner", "uid": secret["metadata"]["uid"]});
    let metadata = json!({"generateName": "map-", "ownerReferences": [owner]});
    let config_map = json!({"metadata": metadata, "data": {"value": "v".repeat(value_bytes)}});
    let file = site.terminal.path("map.json");
    fs::write(&file, config_map.to_string()).unwrap();
    let mut curl = site.kubernetes.curl(&format!("{NAMESPACES}/shop/configmaps?fieldManager=[1-2000]"));
    assert!(curl.arg("--fail").arg("--json").arg(format!("@{}", file.display())).output().unwrap().status.success());

    for (replicas, uses_archive) in [(50, false), (51, true)] {
        site.await_pods("shop", replicas);
        let mut expected = site.uids();
        assert!(expected.len() > 2050);
        site.delete(&format!("{NAMESPACES}/shop"));
        site.await_status(&format!("{NAMESPACES}/shop"), 404);
        let name = format!("newer-{replicas}");
        let newer = site.create(CONFIG_MAPS, &name, json!({}));
        expected.insert(format!("/api/v1/configmaps/default/{name}"), newer["metadata"]["uid"].clone());
        site.stop_controller_manager();
        if uses_archive {
            site.compact();
            site.terminal.run(&recipe.use_archive);
        }
        site.terminal.run(&recipe.find_revision);
        let command = recipe.apply.lines().next().unwrap().trim_start_matches("$ ");
        let output = site.terminal.run(&format!("time {command}"));
        println!("{}", output.split_once("--dry-run lists all").unwrap().1);
        assert_eq!(output.contains("does not fit into one transaction"), !is_one_transaction, "{output}");
        assert!(site.terminal.run(command).contains("0 to restore"));
        site.assert_objects_stay(&expected, &["shop"], replicas);
    }
}

#[test]
fn release_a_namespace_of_2000_small_objects_comes_back_in_one_transaction() {
    restore_a_large_namespace(10, true);
}

#[test]
fn release_a_namespace_of_2000_large_objects_comes_back_in_several_transactions() {
    restore_a_large_namespace(3000, false);
}
