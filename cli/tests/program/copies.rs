//! Copies of a data directory: a clone beside its original, and a directory that is rolled back.

use crate::fixture::{Cluster, IOS, Process, code_and_text, eventually};
use iosdb_harness::unique_loopback_address;
use rustix::process::Signal;
use std::{fs, path::PathBuf, process::Command};

/// The exit code of a member whose disk is refused.
const REFUSED: Option<i32> = Some(10);

#[track_caller]
fn expect(cluster: &Cluster, line: &str, exit: i32, part: &str) {
    let mut command = cluster.command(&Vec::from_iter(line.split(' ')));
    let (code, text) = code_and_text(command.current_dir(cluster.root.path()));
    assert!(code == exit && text.contains(part), "{line}: {code}: {text}");
}

fn copy_of_n2(cluster: &mut Cluster) -> PathBuf {
    cluster.ios(&["put", "a", "1"]);
    eventually("all members are linked", || {
        (0..3).all(|id| cluster.status(id).is_some_and(|status| status.reachable.len() == 3 && status.applied.0 > 0))
    });
    let copy = cluster.root.path().join("copy");
    cluster.signal(2, Signal::STOP);
    assert!(Command::new("cp").arg("-a").args([&cluster.data(2), &copy]).status().unwrap().success());
    cluster.signal(2, Signal::CONT);
    copy
}

#[test]
fn a_clone_stops_and_its_original_goes_on() {
    let mut cluster = Cluster::start(3, "");
    let (copy, config) = (copy_of_n2(&mut cluster), cluster.root.path().join("clone.toml"));
    let [old, new] = [cluster.addresses[2], unique_loopback_address()].map(|host| format!("{host}:"));
    fs::write(&config, fs::read_to_string(cluster.config()).unwrap().replace(&old, &new)).unwrap();
    let mut clone = Command::new(IOS);
    clone.args(["serve", "--id", "2", "--config"]).arg(config).arg("--data").arg(&copy);
    assert_eq!(Process::start(&mut clone).end().0, REFUSED);
    eventually("a peer logs the clone", || (0..2).any(|id| cluster.log(id).contains("a second copy")));
    cluster.kill(0);
    cluster.ios(&["put", "a", "2"]);
    cluster.kill(2);
    assert_eq!(Process::start(&mut clone).end().0, REFUSED);
    cluster.start_member(2);
    assert_eq!(cluster.ios(&["get", "a"]), "2\n");
    cluster.kill(2);
    fs::remove_dir_all(cluster.data(2)).and_then(|()| fs::rename(copy, cluster.data(2))).unwrap();
    expect(&cluster, "doctor --timeout 1s", 6, "a refused copy");
}

#[test]
fn an_old_copy_is_refused_by_a_witness_that_has_restarted() {
    let mut cluster = Cluster::start(3, "");
    let copy = copy_of_n2(&mut cluster);
    cluster.kill(2);
    cluster.start_member(2);
    cluster.kill(0);
    cluster.ios(&["put", "a", "2"]);
    cluster.kill(1);
    cluster.kill(2);
    fs::remove_dir_all(cluster.data(2)).and_then(|()| fs::rename(copy, cluster.data(2))).unwrap();
    cluster.start_member(2);
    cluster.start_member(1);
    assert_eq!(cluster.wait(2), REFUSED);
    assert!(cluster.log(2).contains("an old copy"));
    cluster.start_member(0);
    assert_eq!(cluster.ios(&["get", "a"]), "2\n");
    expect(&cluster, "doctor", 8, "a copy or a fork");
    expect(&cluster, "serve --id 2 --data n2", 10, "leave this copy stopped");
    expect(&cluster, "recover build n2 --to copy.ios", 4, "--accept-loss");
    expect(&cluster, "recover build n2 --to copy.ios --accept-loss", 0, "may be missing");
}

#[test]
fn the_side_of_a_fork_that_an_old_copy_outvotes_stops_for_good_and_can_be_read() {
    let mut cluster = Cluster::start(3, "");
    let copy = copy_of_n2(&mut cluster);
    cluster.kill(1);
    cluster.kill(2);
    cluster.start_member(2);
    cluster.ios(&["put", "a", "alice"]);
    cluster.ios(&["put", "b", "alice"]);
    cluster.kill(0);
    cluster.kill(2);
    fs::remove_dir_all(cluster.data(2)).and_then(|()| fs::rename(copy, cluster.data(2))).unwrap();
    cluster.start_member(1);
    cluster.start_member(2);
    for _ in 0..6 {
        cluster.ios(&["put", "a", "bob"]);
    }
    cluster.kill(1);
    expect(&cluster, "recover build n0 n1 --to side.ios", 2, "the log has forked");
    cluster.start_member(1);
    eventually("the old copy leads", || {
        cluster.command(&["transfer", "--to", "2"]).output().is_ok() && cluster.leader() == 2
    });

    let mut serve = cluster.command(&["serve", "--id", "0"]);
    assert_eq!(Process::start(serve.arg("--data").arg(cluster.data(0))).end().0, Some(12));
    expect(&cluster, "serve --id 0 --data n0", 12, "no member starts from it again");
    expect(&cluster, "doctor", 8, "fork");
    expect(&cluster, "recover seal n0", 0, "is sealed");
    expect(&cluster, "recover build n0 --to side.ios --accept-loss", 0, "one side of a fork");
    expect(&cluster, "export --archive side.ios", 0, "alice");
    assert_eq!(cluster.ios(&["get", "a"]), "bob\n");
}
