//! The key-value commands against a real member: values may contain any bytes, long lists are complete, and all
//! examples in the help work.

use crate::fixture::{Cluster, TIMEOUT, TextOutput, assert_success, connect, decode_output};
use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Read, Write},
    process::{Output, Stdio},
};

/// Enough keys that listing them takes more than two replies.
const KEY_COUNT: usize = 100_000;

fn one_member_cluster() -> Cluster {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    cluster
}

fn run(cluster: &Cluster, arguments: &[&str], input: &[u8]) -> Output {
    let mut command = cluster.command(arguments);
    command.args(["--timeout", "15s"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    std::thread::scope(|scope| {
        // The input is written from a thread, because the command may exit without reading the input, or block until
        // its output is read.
        scope.spawn(move || _ = stdin.write_all(input));
        child.wait_with_output().unwrap()
    })
}

fn ios(cluster: &Cluster, arguments: &[&str]) -> TextOutput {
    decode_output(run(cluster, arguments, b""))
}

/// Writes [`KEY_COUNT`] keys from `k00000` upwards, a thousand per line of piped input.
fn write_keys(cluster: &Cluster) {
    let keys: Vec<String> = (0..KEY_COUNT).map(|key| format!("put k{key:05} {key}")).collect();
    let lines: String = keys.chunks(1000).map(|keys| keys.join("; ") + "\n").collect();
    assert_success(&run(cluster, &[], lines.as_bytes()));
}

#[test]
fn binary_values_round_trip_through_files_and_pipes() {
    let cluster = one_member_cluster();
    let bytes: Vec<u8> = (0..=255).chain(*b"\r\n\n").collect();
    let file = cluster.root.path().join("value");
    fs::write(&file, &bytes).unwrap();
    let name = file.to_str().unwrap();
    assert_success(&run(&cluster, &["put", "file", "--file", name], b""));
    assert_success(&run(&cluster, &["put", "pipe", "--file", "-"], &bytes));
    assert_success(&run(&cluster, &["put", "nothing", "--file", "-"], b""));
    for key in ["file", "pipe"] {
        assert_eq!(run(&cluster, &["get", key, "--raw"], b"").stdout, bytes);
        assert_eq!(run(&cluster, &["get", key], b"").stdout, [&bytes[..], b"\n"].concat());
        assert_eq!(run(&cluster, &["repl"], format!("get {key}").as_bytes()).stdout, [&bytes[..], b"\n"].concat());
    }
    assert_eq!(
        ios(&cluster, &["get", "nothing", "--raw"]),
        TextOutput { stdout: String::new(), stderr: String::new(), code: 0 }
    );
    assert_eq!(
        ios(&cluster, &["get", "none", "--raw"]),
        TextOutput { stdout: String::new(), stderr: "key not found\n".to_owned(), code: 3 }
    );

    fs::write(&file, vec![0; (3 << 19) + 1]).unwrap();
    let TextOutput { stderr, code, .. } = ios(&cluster, &["put", "file", "--file", name]);
    assert!(stderr.contains("over the limit of 1572864") && code == 4, "{stderr}");
    let TextOutput { stderr, code, .. } = ios(&cluster, &["put", "file", "--file", "/nowhere"]);
    assert!(stderr.contains("cannot read /nowhere: No such file") && code == 1, "{stderr}");
    let TextOutput { stderr, code, .. } = ios(&cluster, &["put", "file", "-"]);
    assert!(stderr.contains("--file -") && code == 2, "{stderr}");
    assert_eq!(run(&cluster, &["get", "file", "--raw"], b"").stdout, bytes);
}

#[test]
fn failure_to_write_to_standard_output_is_an_error() {
    let cluster = one_member_cluster();
    cluster.ios(&["put", "key", "value"]);
    let full = File::options().write(true).open("/dev/full").unwrap();
    let output = cluster.command(&["get", "key"]).stdout(full).output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(
        stderr.contains("cannot write to standard output: No space left") && output.status.code() == Some(1),
        "{stderr}"
    );
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = cluster.command(&["get", "key"]).stdout(writer).output().unwrap();
    assert_eq!(
        (output.stderr, output.status.code()),
        (vec![], Some(1)),
        "nothing is printed after the reader has gone"
    );
}

#[test]
fn list_longer_than_a_reply_is_complete_in_every_interface() {
    let cluster = one_member_cluster();
    write_keys(&cluster);
    let expected: String = (0..KEY_COUNT).map(|key| format!("k{key:05}, {key}\n")).collect();
    let TextOutput { stdout: listing, stderr, code } = ios(&cluster, &["ls"]);
    assert!(listing == expected && stderr.is_empty() && code == 0, "{} bytes, {stderr}", listing.len());
    let piped = run(&cluster, &[], b"print\n").stdout;
    assert!(piped == (expected + "\n").into_bytes(), "{} bytes", piped.len());
    let json: serde_json::Value = serde_json::from_str(&cluster.ios(&["ls", "--json"])).unwrap();
    assert_eq!((json["pairs"].as_array().unwrap().len(), &json["more"]), (KEY_COUNT, &false.into()));
    assert_eq!(json["pairs"][KEY_COUNT - 1]["value"], (KEY_COUNT - 1).to_string());

    // If `print` shares a request with other commands, it prints only the first page, and then an error.
    let output = run(&cluster, &[], b"count; print\n");
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.starts_with("100000; k00000, 0\n") && text.contains("error: the remaining keys"), "{:.200}", text);
    assert_eq!(output.status.code(), Some(1));
    let mut http = connect(cluster.http_address(0));
    http.write_all(b"GET /request/print HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    http.read_to_string(&mut response).unwrap();
    let is_complete = response.lines().filter(|line| line.starts_with('k')).count() == KEY_COUNT;
    assert!(is_complete || !response.split(' ').nth(1).unwrap().starts_with('2'), "{:.200}", response);
}

#[test]
fn lists_counts_and_deletions_are_limited_to_a_prefix() {
    let cluster = one_member_cluster();
    write_keys(&cluster);
    let check = |arguments: &[&str], expected: &str| {
        assert_eq!(
            ios(&cluster, arguments),
            TextOutput { stdout: expected.to_owned(), stderr: String::new(), code: 0 },
            "{arguments:?}"
        );
    };
    check(
        &["ls", "--prefix", "k0000", "--keys-only", "--limit", "10"],
        &(0..10).map(|k| format!("k0000{k}\n")).collect::<String>(),
    );
    let TextOutput { stdout: listing, stderr, code } = ios(&cluster, &["ls", "--limit", "2"]);
    assert_eq!(
        (&*listing, &*stderr, code),
        ("k00000, 0\nk00001, 1\n", "more keys follow; raise --limit to see them\n", 0)
    );
    check(&["count", "--prefix", "k"], "100000\n");
    check(&["count", "--prefix", "k01"], "1000\n");
    check(&["count", "--prefix", "x"], "0\n");
    let TextOutput { stdout: count, stderr, code } = ios(&cluster, &["delete", "--prefix", "k1"]);
    assert!(count == "10000\n" && stderr.ends_with(" --deleted --prefix=k1\n") && code == 0, "{count}{stderr}");
    check(&["count"], "90000\n");
    check(&["delete", "--prefix", "x"], "0\n");
    let TextOutput { stderr, code, .. } = ios(&cluster, &["delete", "--prefix", ""]);
    assert!(stderr.contains("ios delete --all") && code == 2, "{stderr}");
    assert_eq!(cluster.ios(&["delete", "--all"]), "90000\n");
    check(&["ls"], "");
}

#[test]
fn paginated_list_is_consistent() {
    let cluster = one_member_cluster();
    write_keys(&cluster);
    let mut writer = cluster.command(&[]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let mut lines = writer.stdin.take().unwrap();
    // The key `a` is on the first page of the list, and `z` on the last. One request increments both, so they always
    // have equal values. The thread returns when the `writer` process exits.
    let writer_thread = std::thread::spawn(move || while lines.write_all(b"incr a; incr z\n").is_ok() {});
    let mut seen_values = Vec::new();
    while seen_values.len() < 3 {
        let TextOutput { stdout, stderr, code } = ios(&cluster, &["ls"]);
        assert_eq!((code, &stderr[..]), (0, ""));
        let value = |key: &str| stdout.lines().find_map(|line| line.strip_prefix(key)).map(str::to_owned);
        assert_eq!(value("a, "), value("z, "));
        seen_values.extend(value("a, "));
        seen_values.dedup();
    }
    writer.kill().unwrap();
    writer.wait().unwrap();
    writer_thread.join().unwrap();
}

#[test]
fn cas_absent_creates_a_key_only_once() {
    let cluster = one_member_cluster();
    let create = |value| ios(&cluster, &["cas", "--absent", "lock", value]);
    assert_eq!(create("me"), TextOutput { stdout: "true\n".to_owned(), stderr: String::new(), code: 0 });
    let stderr = "not written: the key exists, since revision 2\n".to_owned();
    assert_eq!(create("you"), TextOutput { stdout: "false\n".to_owned(), stderr, code: 3 });
    assert_eq!(ios(&cluster, &["get", "lock"]).stdout, "me\n");
}

#[test]
fn the_examples_in_the_help_run() {
    let cluster = one_member_cluster();
    let root = cluster.root.path();
    fs::write(root.join("photo.png"), b"\x89PNG\r\n").unwrap();
    let mut script = "set -e\n".to_owned();
    for command in [
        "put",
        "get",
        "exists",
        "cas",
        "count",
        "ls",
        "incr",
        "txn",
        "lease grant",
        "compact",
        "export",
        "import",
        "delete",
        "repl",
    ] {
        let help = cluster.ios(&[&command.split(' ').collect::<Vec<_>>()[..], &["--help"]].concat());
        let examples = help.lines().skip(1).take_while(|line| line.starts_with("  "));
        // The examples that need etcd are covered by the tests of `ios import --etcd`.
        let examples: Vec<&str> = examples.map(str::trim).filter(|example| !example.contains("--etcd")).collect();
        assert!(!examples.is_empty(), "{help}");
        script.push_str("ios put greeting hello; ios put -- -key-that-begins-with-a-hyphen 1\n");
        examples.iter().for_each(|example| script.push_str(&format!("{example}\n")));
    }
    let mut shell = std::process::Command::new("sh");
    let path = std::path::Path::new(crate::fixture::IOS).parent().unwrap().display().to_string();
    // `gzip` and `zcat` are replaced, because only coreutils are certain to be installed.
    shell
        .args(["-c", &script.replace("| gzip", "| cat").replace("zcat ", "cat ")])
        .current_dir(root)
        .stdin(Stdio::null());
    crate::fixture::clean_environment(&mut shell);
    shell.env("PATH", format!("{path}:{}", std::env::var("PATH").unwrap())).env("IOS_CONFIG", cluster.config());
    let output = shell.env("IOS_TIMEOUT", format!("{}s", TIMEOUT.as_secs())).output().unwrap();
    assert_success(&output);
    assert!(String::from_utf8_lossy(&output.stdout).contains("hello\n"), "{script}");
    assert_eq!(fs::read(root.join("photo.png")).unwrap(), b"\x89PNG\r\n");
}

#[test]
fn prefix_works_as_a_flag_or_with_a_value_and_an_empty_prefix_deletes_nothing() {
    let cluster = one_member_cluster();
    cluster.ios(&["txn", "set a/1 x; set a/2 y; set b z; set c w"]);
    let run =
        |line: &str| ios(&cluster, &line.split(' ').map(|argument| argument.trim_matches('\'')).collect::<Vec<_>>());
    for line in ["del --prefix", "del '' --prefix", "del --prefix=", "del --prefix=true", "del a --prefix=b"] {
        let TextOutput { stderr, code, .. } = run(line);
        assert!(code == 2 && stderr.contains("prefix"), "{line}: {stderr}");
    }
    assert_eq!(ios(&cluster, &["txn", "delete --prefix ''"]).code, 2);
    for (line, expected) in [
        ("get a/ --prefix", "a/1, x\na/2, y\n"),
        ("get --prefix a/ --keys-only", "a/1\na/2\n"),
        ("get --prefix=a/ --print-value-only", "x\ny\n"),
        ("get a/ --prefix=true --count-only", "2\n"),
        ("get b --prefix=false --print-value-only", "z\n"),
        ("get '' --prefix --keys-only --limit=1", "a/1\n"),
        ("get a/2 c", "a/2, y\nb, z\n"),
        ("get c a", ""),
        ("get b --from-key", "b, z\nc, w\n"),
        ("list a/ --prefix --rev 1", ""),
        ("count a/", "2\n"),
        ("keys *", "a/1\na/2\nb\nc\n"),
        ("del a/ --prefix=false", "OK\n"),
        ("del a/ --prefix", "2\n"),
        ("rm --prefix=b", "1\n"),
        ("dbsize", "1\n"),
    ] {
        let TextOutput { stdout, stderr, code } = run(line);
        assert_eq!((stdout, code), (expected.into(), 0), "{line}: {stderr}");
    }
    for line in ["watch a/ --prefix --rev 1", "watch --prefix a/ --rev 1", "watch --prefix --rev 1"] {
        let mut watch = cluster.command(&line.split(' ').collect::<Vec<_>>());
        let mut watch = watch.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let first = BufReader::new(watch.stdout.take().unwrap()).lines().next();
        watch.kill().and_then(|()| watch.wait()).unwrap();
        assert_eq!(first.unwrap().unwrap(), "2 put a/1, x", "{line}");
    }
}

#[test]
fn the_commands_leader_export_and_recover_print_json() {
    let mut cluster = one_member_cluster();
    let json = |text: &str| serde_json::from_str::<serde_json::Value>(text.lines().next().unwrap()).unwrap();
    let no_leader = run(&cluster, &["leader", "e", "-o", "json"], b"");
    assert_eq!(no_leader.status.code(), Some(3));
    assert_eq!(json(str::from_utf8(&no_leader.stdout).unwrap())["found"], false);
    cluster.ios(&["put", "e/1", "me", "--lease", cluster.ios(&["lease", "grant", "1h"]).trim()]);
    let leader = json(&cluster.ios(&["leader", "e", "-o", "json"]));
    assert!(leader["value"] == "me" && leader["key"] == "e/1" && leader["token"].is_u64(), "{leader}");
    assert!(cluster.ios(&["leader", "e", "-o", "table"]).starts_with("VALUE  KEY  TOKEN\nme "));
    assert!(json(&cluster.ios(&["export", "-o", "json"])).is_object());
    cluster.kill(0);
    let [data, backup_path] = [cluster.data(0), cluster.root.path().join("new")].map(|path| path.display().to_string());
    assert_eq!(json(&cluster.ios(&["recover", "seal", &data, "--json"]))["sealed"], true);
    let report = json(&cluster.ios(&["recover", "show", &data, "--json"]));
    assert!(report["complete"] == true && report["disks"][0]["id"] == 0, "{report}");
    assert_eq!(
        json(&cluster.ios(&["recover", "build", &data, "--to", &backup_path, "--json"]))["file"]["path"],
        backup_path
    );
}
