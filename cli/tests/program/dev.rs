//! Tests of `ios dev`: the cluster that the command starts works, and the command deletes temporary data only when no
//! member needs that data.

use crate::fixture::{
    IOS, assert_success, clean,
    dev::{Dev, HTTP_PORT_OFFSET, dev},
    eventually, shell,
};
use rustix::process::{Signal, kill_process};
use std::{
    fs,
    net::{Ipv4Addr, TcpListener},
    process::Command,
};

#[test]
fn temporary_data_is_removed_on_sighup() {
    let dev = Dev::start(&["-n", "1"]);
    let root = dev.root();
    dev.stop_with_signal(Signal::HUP);
    assert!(!root.exists());
}

#[test]
fn explicit_data_directory_is_kept_and_config_settings_apply() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("cluster");
    // `ios dev` uses the settings in this file, but ignores the member addresses in it.
    let config = root.path().join("three.toml");
    let member = |id| format!("[[member]]\nid = {id}\npeer = \"10.0.0.{id}:8090\"\nclient = \"10.0.0.{id}:8080\"\n");
    fs::write(&config, format!("[node]\nmax_batch = 7\n{}{}{}", member(1), member(2), member(3))).unwrap();
    let dev = Dev::start(&["--data", data.to_str().unwrap(), "--config", config.to_str().unwrap()]);
    let ports = dev.port..dev.port + 3;
    for port in ports.clone() {
        assert!(dev.printed.contains(&format!("127.0.0.1:{port}  pid")), "{}", dev.printed);
        assert!(!dev.printed.contains(&format!(":{}", port + HTTP_PORT_OFFSET)), "{}", dev.printed);
    }
    assert!(!dev.printed.contains("temporary"), "{}", dev.printed);
    let run_ios = |arguments: &[&str]| {
        let mut command = Command::new(IOS);
        clean(&mut command);
        let output = command.args(arguments).arg("--config").arg(data.join("ios.toml")).output().unwrap();
        assert_success(&output);
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(run_ios(&["put", "a", "1"]), "OK\n");
    assert!(run_ios(&["config", "show"]).contains("max_batch = 7 "));
    dev.stop();
    for port in ports {
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("the members have released their ports");
    }
    assert!(data.join("n0/member/ios/identity").exists(), "an explicit data directory is kept");
}

#[test]
fn temporary_data_is_announced_and_removed() {
    let dev = Dev::start(&[]);
    let root = dev.root();
    assert!(
        root.join("n0/member/ios/identity").exists() && dev.printed.contains("the data is temporary"),
        "{}",
        dev.printed
    );
    // A second cluster on the same ports is refused before any member starts.
    let output = self::dev(dev.port + 1).output().unwrap();
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(2) && output.stdout.is_empty(), "{printed}");
    assert!(printed.contains(&format!("port {} of this machine is in use", dev.port + 1)), "{printed}");
    let printed = dev.stop();
    assert!(!root.exists() && printed.contains("is removed"), "{printed}");
}

#[test]
fn data_of_a_manually_restarted_member_is_kept() {
    let mut dev = Dev::start(&[]);
    let root = dev.root();
    kill_process(dev.pid(0), Signal::TERM).unwrap();
    let member = shell(&dev.restart_command());
    let is_back = || shell(&format!("{IOS} health --endpoints 127.0.0.1:{}", dev.port)).wait_for_success();
    eventually("the member has rejoined", is_back);
    let printed = dev.stop();
    assert!(printed.contains("n0 was restarted by hand and is still running, so the data is kept"), "{printed}");
    assert!(root.join("n0/member/ios/identity").exists());
    drop(member);
    fs::remove_dir_all(&root).unwrap();
}

#[test]
fn data_is_kept_after_a_crash() {
    let dev = Dev::start(&[]);
    let root = dev.root();
    kill_process(dev.pid(1), Signal::KILL).unwrap();
    eventually("`ios dev` reaps n1", || fs::read_dir(format!("/proc/{}", dev.pid(1).as_raw_nonzero())).is_err());
    let printed = dev.stop();
    assert!(printed.contains("n1 did not stop cleanly, so the data is kept"), "{printed}");
    assert!(printed.contains(&format!("--data {}", root.display())), "{printed}");
    assert!(root.join("n1/member/ios/identity").exists());
    fs::remove_dir_all(&root).unwrap();
}
