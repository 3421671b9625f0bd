//! Tests backups and archives with SeaweedFS as the S3 server. `age-keygen` generates the encryption keys, and the
//! `age` tool checks that the files are compatible with it.

mod aws;
mod replacement;

use crate::{
    fixture::{
        Cluster, IOS, Process, TIMEOUT,
        archive::{Archive, time_between_writes},
        backups::{incompressible_bytes, unformatted_cluster},
        certificates::write_certificates,
        eventually, eventually_within,
        pages::marked_blocks,
        unique_loopback_address,
    },
    network::Network,
    pages::terminal::Terminal,
    tools::{require_success, tool},
};
use iosdb_client::{Entry, Store};
use iosdb_core::{Nanos, UnixTime};
use iosdb_store::archive::Object;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs, io,
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    process::{Command, Stdio},
    sync::{
        Arc, Mutex, RwLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

const IDENTITIES: &str = r#"{"identities": [
    {"name": "ios", "credentials": [{"accessKey": "id", "secretKey": "secret"}], "actions": ["Admin"]}]}"#;

/// An S3 server with one bucket, named `bucket`. It speaks HTTP at port 8333, and HTTPS at 8443.
struct S3 {
    _server: Process,
    root: tempfile::TempDir,
    host: Ipv4Addr,
    master_port: u64,
    /// The public key that matches the private key in the file `age.key`.
    recipient: String,
}

impl S3 {
    fn start() -> Self {
        let root = tempfile::tempdir().unwrap();
        let host = unique_loopback_address();
        fs::write(root.path().join("s3.json"), IDENTITIES).unwrap();
        write_certificates(root.path(), vec![host.to_string()]);
        // The components of SeaweedFS talk through Unix sockets in /tmp, whose names contain the port but not the host.
        // So each server needs its own ports.
        static NEXT_PORT: AtomicU64 = AtomicU64::new(7600);
        let master_port = NEXT_PORT.fetch_add(4, Relaxed);
        let names = ["master.port", "volume.port", "filer.port", "s3.port.grpc"];
        let ports = names.iter().zip(master_port..).map(|(name, port)| format!("-{name}={port}"));
        let line = format!(
            "-logtostderr server -dir=. -ip={host} -ip.bind={host} -master.peers=none -master.volumeSizeLimitMB=64 \
             -volume.max=100 -volume.minFreeSpace=0 -filer.localSocket=filer.socket -s3 -s3.localSocket=s3.socket \
             -s3.config=s3.json -s3.port.https=8443 -s3.cert.file=cert -s3.key.file=key -master.telemetry=false"
        );
        let server =
            Process::start(tool("weed").args(line.split(' ')).args(ports).current_dir(&root).stderr(Stdio::null()));
        let keygen = |arguments: [&str; 2]| require_success(tool("age-keygen").args(arguments).current_dir(&root));
        let [.., recipient] = [["-o", "other.key"], ["-o", "age.key"], ["-y", "age.key"]].map(keygen);
        let s3 = Self { _server: server, root, host, master_port, recipient };
        for (path, options) in [("", "-X PUT"), ("/ready", "-T ca")] {
            eventually_within(6 * TIMEOUT, "S3 is ready", || {
                thread::sleep(Duration::from_millis(200));
                s3.curl(path, options).output().unwrap().status.success()
            });
        }
        s3
    }

    fn file(&self, name: &str) -> String {
        self.root.path().join(name).display().to_string()
    }

    fn curl(&self, path: &str, options: &str) -> Command {
        let mut curl = tool("curl");
        curl.args(["-fsS", "--aws-sigv4", "aws:amz:us-east-1:s3", "-u", "id:secret", "--noproxy", "*"]);
        curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]).args(options.split_whitespace());
        curl.arg(format!("http://{}:8333/bucket{path}", self.host)).current_dir(&self.root);
        curl
    }

    /// Adds or revokes the key with this id, and waits until that has taken effect. Its secret is `ID-secret`.
    fn set_access_key(&self, id: &str, is_valid: bool) {
        let key = format!("-access_key={id} -secret_key={id}-secret -actions=Read,Write,List");
        let change = if is_valid { &key } else { "-delete" };
        fs::write(self.file("orders"), format!("s3.configure -user={id} {change} -apply\n")).unwrap();
        let master = format!("-master={}:{}", self.host, self.master_port);
        let script = self.file("orders");
        require_success(tool("weed").args(["shell", &master]).stdin(fs::File::open(script).unwrap()));
        let probe = || self.curl("/ready", &format!("-u {id}:{id}-secret")).output().unwrap();
        eventually("S3 knows of the change", || probe().status.success() == is_valid);
    }

    fn archive(&self, path: &str, endpoint: String) -> Archive {
        let variables = vec![
            ("AWS_ENDPOINT_URL_S3", endpoint),
            ("AWS_ACCESS_KEY_ID", "id".into()),
            ("AWS_SECRET_ACCESS_KEY", "secret".into()),
            ("AWS_SESSION_TOKEN", String::new()),
            ("NO_PROXY", "*".into()),
            ("SSL_CERT_FILE", self.file("ca")),
            ("IOS_IDENTITY", self.file("age.key")),
        ];
        Archive { target: format!("s3://bucket/{path}"), variables }
    }
}

#[test]
fn an_encrypted_archive_is_not_continued_in_plaintext() {
    let cluster = Cluster::start(1, "");
    let archive = Archive { target: "archive".to_owned(), variables: Vec::new() };
    cluster.ios(&["put", "conf/a", "first"]);
    // The recipient is checked in, because `age-keygen` cannot generate a post-quantum key on most systems.
    let follow = concat!("backup --follow TARGET --recipient ", include_str!("../post-quantum-recipient"));
    let _follower = Process::start(&mut archive.command(&cluster, follow));
    let files = || fs::read_dir(cluster.root.path().join(&archive.target)).into_iter().flatten().flatten();
    eventually("there is a base", || files().any(|file| file.path().extension() == Some("base".as_ref())));
    archive.expect(&cluster, "backup --follow TARGET", 2, "Specify --recipient");
}

/// Returns a cluster, a local archive with a secret key, and the option that encrypts for that key.
fn start_encrypted() -> (Cluster, Archive, String) {
    let cluster = Cluster::start(1, "");
    cluster.ios(&["put", "conf/a", "first"]);
    let [target, key] = ["archive", "key"].map(|name| cluster.root.path().join(name).display().to_string());
    let [_, recipient] = ["-o", "-y"].map(|option| require_success(tool("age-keygen").args([option, &key])));
    (cluster, Archive { target, variables: vec![("IOS_IDENTITY", key)] }, format!("--recipient {recipient}"))
}

#[test]
fn backup_follow_replaces_a_corrupted_base_without_the_secret_key() {
    let (cluster, archive, recipient) = start_encrypted();
    // The second `ios backup --follow` has not written the existing bases, so it does not know their checksums.
    for _ in 0..2 {
        let _follower = archive.follow(&cluster, &format!("--flush-every 50ms --warn-after 1s {recipient}"));
        archive.survive_corrupted_bases(&cluster);
    }
}

#[test]
fn an_unencrypted_file_does_not_override_an_encrypted_archive() {
    let (cluster, archive, recipient) = start_encrypted();
    drop(archive.follow(&cluster, &format!("--flush-every 50ms {recipient}")));
    cluster.ios(&["put", "conf/a", "injected"]);
    archive.expect(&cluster, "backup TARGET/ios-21000101T000000Z.backup", 0, "");
    for line in ["backup inspect TARGET", "restore TARGET --data new"] {
        archive.expect(&cluster, line, 4, "is not encrypted");
    }
    archive.expect(&cluster, "get conf/a --archive TARGET --allow-unencrypted", 0, "injected");
}

#[test]
fn frozen_encrypted_backups_are_decrypted() {
    let script = r#"for file in $(find . -name backup.age); do
        "$0" backup inspect "$file" --identity "${file%/*}/age-identity"
    done"#;
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/frozen");
    assert!(require_success(tool("sh").args(["-ec", script, IOS]).current_dir(dir)).contains("complete and intact"));
}

#[test]
fn a_large_backup_goes_to_s3_over_tls_and_the_age_tool_can_decrypt_it() {
    let s3 = S3::start();
    let cluster = Cluster::start(1, "");
    let mut archive = s3.archive("a+b&ü", format!("https://{}:8443", s3.host));
    let dir = "/a%2Bb%26%C3%BC";
    let store = client(&cluster);
    // Fill the first page of the listing with a thousand other objects, so that the backups are on the second page.
    require_success(&mut s3.curl(&format!("{dir}/[1-1000]"), "-X PUT"));
    archive.expect(&cluster, "put small 1", 0, "");
    let id = cluster.status(0).unwrap().cluster.unwrap();
    archive.expect(&cluster, &format!("backup TARGET/ios-20010101T000000Z-{id}.backup"), 0, "revision 2");
    for _ in 0..2 {
        archive.expect(&cluster, &format!("backup replaced.backup --recipient {}", s3.recipient), 0, "");
    }
    // With 6 MiB of data, the backup is a multipart upload of two parts.
    (0..6).for_each(|key| _ = store.put(key.to_string(), incompressible_bytes(key, 1 << 20)).unwrap());
    let printed = archive.expect(&cluster, &format!("backup TARGET --keep 1 --recipient {}", s3.recipient), 0, "");
    assert!(!archive.expect(&cluster, "backup inspect TARGET", 0, "7 keys").contains("ios-2001"));
    assert!(all_entries(&archive.restore(1, "")) == all_entries(&cluster));

    let name = printed[archive.target.len()..].split(':').next().unwrap();
    require_success(&mut s3.curl(&format!("{dir}{name}"), "-o ours"));
    let script = "age -d -i age.key ours > ours.gz; gzip -dc ours.gz > plain; age -e -i age.key plain > theirs";
    require_success(tool("sh").args(["-ec", script]).current_dir(&s3.root));
    archive.expect(&cluster, &format!("backup inspect {}", s3.file("theirs")), 0, "keys      7");
    archive.expect(&cluster, &format!("backup {}", s3.file("theirs")), 2, "exists and is not a backup");

    archive.expect(&cluster, "backup inspect s3://missing", 1, "NoSuchBucket");
    archive.variables.retain(|(name, _)| *name != "IOS_IDENTITY");
    archive.expect(&cluster, "backup inspect TARGET", 2, "is encrypted. Specify its key with --identity");
}

/// One `ios backup --follow` process runs throughout the test. Its bucket has Object Lock.
#[test]
fn an_archive_over_tls_survives_rotation_of_its_s3_key_and_is_restored() {
    let s3 = S3::start();
    let cluster = Cluster::start(1, "");
    require_success(&mut s3.curl("-locked", "-X PUT -H x-amz-bucket-object-lock-enabled:true"));
    let rule = "<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>";
    let lock = format!("<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}");
    fs::write(s3.file("lock"), format!("{lock}</ObjectLockConfiguration>")).unwrap();
    require_success(&mut s3.curl("-locked?object-lock=", "-T lock"));
    let mut archive = s3.archive("", format!("https://{}:8443", s3.host));
    archive.target = "s3://bucket-locked/ios".to_owned();
    archive.variables.retain(|(name, _)| ["AWS_ENDPOINT_URL_S3", "NO_PROXY"].contains(name));
    archive.variables.extend([("AWS_CA_BUNDLE", s3.file("ca")), ("AWS_SHARED_CREDENTIALS_FILE", s3.file("keys"))]);
    let write_profile = |lines: &str| fs::write(s3.file("keys"), format!("[default]\n{lines}\n")).unwrap();
    let use_key = |id| write_profile(&format!("aws_access_key_id = {id}\naws_secret_access_key = {id}-secret"));
    let write_and_wait = |key| {
        cluster.ios(&["put", key, "written"]);
        archive.await_caught_up(&cluster);
    };
    let wait_for_log = |part| eventually(part, || fs::read_to_string(s3.file("log")).unwrap().contains(part));
    ["first", "second", "third", "fourth"].into_iter().for_each(|id| s3.set_access_key(id, true));
    use_key("first");
    let mut command = archive.command(&cluster, "backup --follow TARGET --flush-every 100ms --warn-after 9s");
    let follower = Process::start(command.stderr(fs::File::create(s3.file("log")).unwrap()));
    write_and_wait("first");

    // The credentials file is empty for a while, and then has another key. Meanwhile the old key is still valid.
    write_profile("");
    cluster.ios(&["put", "empty", "written"]);
    wait_for_log("The old key stays in use");
    use_key("second");
    s3.set_access_key("first", false);
    write_and_wait("second");

    // The key is revoked before there is a new one. The new key comes from a `credential_process`.
    s3.set_access_key("second", false);
    cluster.ios(&["put", "revoked", "written"]);
    wait_for_log("Check the key second from the profile default");
    let print_key = |id| {
        let key = serde_json::json!({"Version": 1, "AccessKeyId": id, "SecretAccessKey": format!("{id}-secret")});
        fs::write(s3.file("key.json"), key.to_string()).unwrap();
    };
    print_key("third");
    write_profile(&format!("credential_process = cat {}", s3.file("key.json")));
    write_and_wait("third");

    // The credentials file does not change, so only the server's rejection makes `ios` run that process again.
    print_key("fourth");
    s3.set_access_key("third", false);
    write_and_wait("fourth");
    drop(follower);
    assert_eq!(archive.inspect(&cluster)["gaps"], serde_json::json!([]));
    let restored = all_entries(&archive.restore(1, ""));
    assert!(restored.len() == 6 && restored == all_entries(&cluster));
}

#[test]
fn a_wrong_certificate_key_or_bucket_is_named() {
    let s3 = S3::start();
    let cluster = Cluster::start(1, "");
    cluster.ios(&["put", "a", "1"]);
    // This user may not create buckets. Otherwise SeaweedFS would create the missing bucket on first use.
    s3.set_access_key("writer", true);
    write_certificates(cluster.root.path(), Vec::new());
    let other_name = format!("https://{}", start_proxy(&s3, 8443).0);
    let key = |id: &str, secret: &str| vec![("AWS_ACCESS_KEY_ID", id.into()), ("AWS_SECRET_ACCESS_KEY", secret.into())];
    for (bucket, variables, parts) in [
        ("bucket", vec![("SSL_CERT_FILE", "ca".into())], ["invalid peer certificate", "authority of this machine"]),
        ("bucket", vec![("AWS_CA_BUNDLE", "ca".into())], ["invalid peer certificate", "authority of ca."]),
        ("bucket", vec![("AWS_ENDPOINT_URL_S3", other_name)], ["certificate not valid for name", "127.0.0.1"]),
        ("bucket", key("nobody", "hidden"), ["InvalidAccessKeyId", "Check the key nobody from AWS_ACCESS_KEY_ID"]),
        ("bucket", key("id", "hidden"), ["SignatureDoesNotMatch", "Check the key id from AWS_ACCESS_KEY_ID"]),
        ("missing", key("writer", "writer-secret"), ["S3 responds with 40", " bucket missing"]),
    ] {
        let mut archive = s3.archive("", format!("https://{}:8443", s3.host));
        archive.target = format!("s3://{bucket}/ios");
        archive.variables.extend(variables);
        for line in ["backup TARGET", "backup --follow TARGET", "restore TARGET --id 0 --data new"] {
            let text = archive.expect(&cluster, line, 1, parts[0]);
            assert!(text.contains(parts[1]) && !text.contains("hidden") && !text.contains("X-Amz-"), "{line}: {text}");
        }
    }
}

// ---- Disaster recovery: the whole cluster is destroyed, and is restored from its archive.

fn client(cluster: &Cluster) -> Store {
    Store::new(cluster.client_addresses(), 3 * TIMEOUT).unwrap()
}

/// All keys with their values, revisions and versions, and whether they have a lease.
fn all_entries(cluster: &Cluster) -> Vec<Entry> {
    let mut entries = client(cluster).range("").entries().unwrap();
    entries.iter_mut().for_each(|(_, value)| value.lease.0 = value.lease.0.min(1));
    entries
}

/// The network between S3 and the follower. Here, the follower is the process `ios backup --follow`, not a member.
#[derive(Default)]
struct Link {
    is_cut: bool,
    open_connections: Vec<TcpStream>,
    refused_connections: u32,
}

/// Starts a TCP proxy in front of a port of S3. Returns its address, and a `Link` with which a test cuts its
/// connections.
fn start_proxy(s3: &S3, port: u16) -> (SocketAddr, Arc<Mutex<Link>>) {
    let host = s3.host;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap();
    let shared = Arc::<Mutex<Link>>::default();
    let link = shared.clone();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let mut link = link.lock().unwrap();
            if link.is_cut {
                link.refused_connections += 1;
                continue;
            }
            let server = TcpStream::connect((host, port)).unwrap();
            for ends in [[&client, &server], [&server, &client]] {
                let [mut from, mut to] = ends.map(|end| end.try_clone().unwrap());
                to.set_nodelay(true).unwrap();
                thread::spawn(move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
            }
            link.open_connections.push(client);
        }
    });
    (endpoint, shared)
}

/// Four clients that write until this value is dropped. They pause only while `points_in_time` reads the store.
#[derive(Default)]
struct Load {
    pause: RwLock<()>,
    writes: AtomicU64,
}

impl Load {
    fn start(cluster: &Cluster) -> Arc<Self> {
        let shared = Arc::<Self>::default();
        for _ in 0..4 {
            let load = Arc::downgrade(&shared);
            let store = client(cluster);
            thread::spawn(move || {
                while load.upgrade().is_some_and(|load| load.write(&store)) {
                    thread::sleep(Duration::from_millis(25));
                }
            });
        }
        shared
    }

    /// Makes one write. Returns whether it succeeded.
    fn write(&self, store: &Store) -> bool {
        let _writing = self.pause.read().unwrap();
        let number = self.writes.fetch_add(1, Relaxed);
        let key = format!("key/{}", number % 211);
        let value = number.to_string();
        match number % 20 {
            0 => store.range(key).delete().is_ok(),
            1 => store.grant(100 * TIMEOUT).and_then(|lease| store.put_with_lease(key, value, lease)).is_ok(),
            2..8 => store.increment("counter", 1).is_ok(),
            _ => store.put(key, value).is_ok(),
        }
    }

    /// Four points in time, each with the store's entries at that time. The clients write between any two of them.
    fn points_in_time(&self, cluster: &Cluster) -> [(String, Vec<Entry>); 4] {
        [(); 4].map(|()| {
            let before = self.writes.load(Relaxed);
            eventually("the clients write", || self.writes.load(Relaxed) > before + 20);
            let _paused = self.pause.write().unwrap();
            (time_between_writes(), all_entries(cluster))
        })
    }
}

/// Archives a cluster under faults, destroys it, and restores it. Returns how much was lost: the time from the last
/// archived change of `counter` to the cluster's destruction.
fn run_disaster_recovery(options: &str) -> Nanos {
    let s3 = S3::start();
    let mut cluster = Cluster::start(3, "");
    let (endpoint, link) = start_proxy(&s3, 8333);
    let options = format!("{options} --recipient {}", s3.recipient);
    let archive = s3.archive("ios", format!("http://{endpoint}"));
    let load = Load::start(&cluster);
    let follower = archive.follow(&cluster, &options);
    let mut points = load.points_in_time(&cluster).to_vec();

    // `ios backup --follow` is killed and restarted. Then the cluster's leader is killed and restarted.
    drop(follower);
    points.extend(load.points_in_time(&cluster));
    let follower = archive.follow(&cluster, &options);
    let leader = cluster.leader();
    cluster.kill(leader);
    cluster.start_member(leader);
    points.extend(load.points_in_time(&cluster));

    // The follower is cut off from S3 until one upload has used up its retries.
    link.lock().unwrap().is_cut = true;
    link.lock().unwrap().open_connections.drain(..).for_each(|socket| _ = socket.shutdown(Shutdown::Both));
    points.extend(load.points_in_time(&cluster));
    eventually("an upload fails", || link.lock().unwrap().refused_connections > 3);
    link.lock().unwrap().is_cut = false;
    archive.await_caught_up(&cluster);
    archive.expect(&cluster, "backup inspect TARGET", 0, "complete and intact");

    // The follower hangs while the history is compacted, which leaves a gap in the archive.
    kill_process(Pid::from_child(&follower.0), Signal::STOP).unwrap();
    cluster.ios(&["cluster", "set", "history_bytes=1"]);
    let [.., (time_in_gap, _)] = load.points_in_time(&cluster);
    cluster.ios(&["cluster", "set", "history_bytes=1000000000"]);
    kill_process(Pid::from_child(&follower.0), Signal::CONT).unwrap();
    archive.await_caught_up(&cluster);
    points.extend(load.points_in_time(&cluster));
    archive.await_caught_up(&cluster);
    // `check_restore_errors` removes the segment of the last point in time. That leaves a gap only if another segment
    // follows.
    archive.await_caught_up(&cluster);

    // Everything but S3 is destroyed, in the middle of the load.
    thread::sleep(Duration::from_millis(1500));
    let end: UnixTime = time_between_writes().parse().unwrap();
    drop((follower, cluster, load));

    let machine = unformatted_cluster(1);
    assert_eq!((points.len(), archive.inspect(&machine)["gaps"].as_array().unwrap().len()), (20, 1));
    archive.expect(&machine, &format!("restore TARGET --id 0 --at {time_in_gap}"), 4, "it has a gap");
    for chunk in points.chunks(10) {
        let clusters: Vec<_> = chunk.iter().map(|(time, _)| archive.restore(1, &format!("--at {time}"))).collect();
        chunk
            .iter()
            .zip(&clusters)
            .for_each(|((time, state), restored)| assert_eq!(all_entries(restored), *state, "{time}"));
    }
    let last_change = archive.restore(3, "").ios(&["history", "counter", "--limit", "1", "--json"]);
    let last_change: serde_json::Value = serde_json::from_str(&last_change).unwrap();
    check_restore_errors(&s3, &archive, &machine, &points[19].0);
    end.since(last_change["time"].as_str().unwrap().parse().unwrap())
}

/// Checks the errors of a restore in three cases: the decryption key is wrong, a segment is corrupted, and that segment
/// is missing. The segment is the file of the archive that holds the last change before `time`.
fn check_restore_errors(s3: &S3, archive: &Archive, machine: &Cluster, time: &str) {
    let restore = format!("restore TARGET --id 0 --data new --at {time}");
    archive.expect(machine, &format!("{restore} --identity {}", s3.file("other.key")), 2, "encrypted for another key");
    let listing = require_success(&mut s3.curl("", ""));
    let is_needed = |name: &&str| match Object::parse(name) {
        Some((_, Object::Segment(segment))) => {
            segment.start.position < segment.end.position && segment.start.time < time.parse().unwrap()
        }
        _ => false,
    };
    let path = format!("/ios/{}", listing.split(['/', '<']).filter(is_needed).max().unwrap());
    require_success(&mut s3.curl(&path, "-o segment"));
    let mut content = fs::read(s3.file("segment")).unwrap();
    *content.iter_mut().nth_back(30).unwrap() ^= 1;
    fs::write(s3.file("segment"), content).unwrap();
    for (options, message) in [("-T segment", format!("{path} is corrupted")), ("-X DELETE", "gap".to_owned())] {
        require_success(&mut s3.curl(&path, options));
        archive.expect(machine, &restore, 4, &message);
        archive.expect(machine, "backup inspect TARGET", 4, &message);
        assert_eq!(archive.inspect(machine)["gaps"].as_array().unwrap().len(), 2);
    }
    assert!(!machine.root.path().join("new").exists());
}

#[test]
fn twenty_points_in_time_are_restored_from_s3_after_a_disaster() {
    run_disaster_recovery("--flush-every 500ms");
}

#[test]
fn timed_a_disaster_loses_at_most_five_seconds() {
    let lost = run_disaster_recovery("");
    println!("lost: {lost}");
    assert!(lost <= Nanos::secs(5));
}

/// Runs the commands that follow the first transcript in `docs/operations/backup.md`. The test is slow, because the S3
/// server takes long to start.
#[test]
fn release_backup_page_works_with_s3() {
    let [periodic, restore, encrypt, follow, past] = marked_blocks("docs/operations/backup.md");
    let mut terminal = Terminal::open(&Network::enter());
    let s3 = S3::start();
    terminal.run(&format!("export AWS_ENDPOINT_URL=http://{}:8333 AWS_REGION=us-east-1", s3.host));
    terminal.run("export AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret IOS_CONFIG=ios.toml");
    terminal.run("ios config example -n 1 > ios.toml");
    terminal.type_block("ios serve --init --data first\nmember=$!\nios put conf/limit 10");
    terminal.type_block(&periodic);
    terminal.retry_until_success("cp /var/backups/ios/*.backup ios.backup");
    terminal.run("kill $! $member; wait");
    terminal.type_block(&restore);
    terminal.type_block("$ ios get conf/limit\n10");
    terminal.type_block(&encrypt);

    terminal.run("export IOS_IDENTITY=backup.key PUBLIC_KEY=$(age-keygen -y backup.key)");
    terminal.type_block(&follow);
    terminal.retry_until_success("ios history conf/limit --archive s3://bucket/ios 2>&1 | grep 'the archive ends'");
    terminal.run("ios put conf/limit 20");
    let time = time_between_writes();
    terminal.run("ios put conf/limit 30");
    terminal.retry_until_success("ios history conf/limit --archive s3://bucket/ios | grep -w '30$'");
    terminal.run("kill $!; wait $! || true");
    // The times on the page lie outside this archive, so replace them. `--yes` confirms the plan of `revert`.
    let past = past.replace("2026-12-28T11:40:05Z", &time).replace("--to 3d", "--yes --to 3d").replace("3d", &time);
    terminal.type_block(&past.replace("/var/lib/ios", "/var/lib/restored"));
    terminal.type_block("$ ios get conf/limit\n20");
}
