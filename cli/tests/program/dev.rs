//! `ios dev`: its cluster works, and it deletes temporary data only when no member needs it.

use crate::fixture::{IOS, assert_success, clean, eventually, shell};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs,
    io::Read,
    net::{Ipv4Addr, TcpListener},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU16, Ordering},
};

/// From the client port of a member of `ios dev` to its HTTP port.
const HTTP_PORT_OFFSET: u16 = 4265;

/// A process of `ios dev`, and its output so far.
pub struct Dev {
    child: Child,
    pub port: u16,
    said: String,
}

impl Dev {
    /// Starts three members and waits until one leads.
    pub fn start(arguments: &[&str]) -> Self {
        let port = free_ports();
        let mut command = dev(port);
        let mut child = command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let stdout = child.stdout.as_mut().unwrap();
        let mut said = String::new();
        while !said.contains("ready:") {
            let mut bytes = [0; 4096];
            let read = stdout.read(&mut bytes).unwrap();
            assert!(read > 0, "dev ended: {said}");
            said.push_str(str::from_utf8(&bytes[..read]).unwrap());
        }
        Self { child, port, said }
    }

    /// The printed commands that begin with `begin` after the program.
    fn commands(&self, begin: &str) -> Vec<&str> {
        let commands = self.said.lines().map(str::trim).filter(|line| line.starts_with(IOS));
        commands.filter(|line| line[IOS.len()..].trim_start().starts_with(begin)).collect()
    }

    pub fn pid(&self, id: u8) -> Pid {
        let line = self.said.lines().find(|line| line.starts_with(&format!("  n{id} "))).unwrap();
        Pid::from_raw(line.rsplit_once("pid ").unwrap().1.parse().unwrap()).unwrap()
    }

    pub fn http_port(&self, id: u16) -> u16 {
        self.port + HTTP_PORT_OFFSET + id
    }

    pub fn root(&self) -> PathBuf {
        let config = self
            .said
            .lines()
            .find_map(|line| line.strip_prefix("state of the members:  ios status --config "))
            .unwrap();
        PathBuf::from(config).parent().unwrap().to_owned()
    }

    /// Stops it as Ctrl-C does, and returns its standard error.
    pub fn stop(self) -> String {
        self.stop_by(Signal::INT)
    }

    fn stop_by(mut self, signal: Signal) -> String {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
        let mut said = String::new();
        self.child.stderr.take().unwrap().read_to_string(&mut said).unwrap();
        assert_eq!(self.child.wait().unwrap().code(), Some(0), "{said}");
        said
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // After a failed test, the members would go on without it.
        if let Ok(None) = self.child.try_wait() {
            let _ = kill_process(Pid::from_child(&self.child), Signal::INT);
            let _ = self.child.wait();
        }
    }
}

fn dev(port: u16) -> Command {
    let mut command = Command::new(IOS);
    clean(&mut command);
    command.args(["dev", "--base-port", &port.to_string()]);
    command
}

/// The first of 23 free ports in a row for clients, peers and clients of etcd, with free HTTP ports above them. Each
/// call returns others, because those of a cluster that is starting are still free.
fn free_ports() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    loop {
        let from = 21_000 + (std::process::id() % 300) as u16 * 100 + NEXT.fetch_add(23, Ordering::Relaxed);
        let mut ports = (from..from + 23).chain(from + HTTP_PORT_OFFSET..from + HTTP_PORT_OFFSET + 3);
        if ports.all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()) {
            return from;
        }
    }
}

#[test]
fn a_terminal_that_hangs_up_leaves_no_temporary_data() {
    let dev = Dev::start(&["-n", "1"]);
    let root = dev.root();
    dev.stop_by(Signal::HUP);
    assert!(!root.exists());
}

#[test]
fn named_data_and_other_settings_are_kept() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("cluster");
    // `ios dev` takes the settings of this file, but not the addresses of its members.
    let config = root.path().join("three.toml");
    let member = |id| format!("[[member]]\nid = {id}\npeer = \"10.0.0.{id}:8090\"\nclient = \"10.0.0.{id}:8080\"\n");
    fs::write(&config, format!("[node]\nmax_batch = 7\n{}{}{}", member(1), member(2), member(3))).unwrap();
    let dev = Dev::start(&["--data", data.to_str().unwrap(), "--config", config.to_str().unwrap()]);
    let ports = dev.port..dev.port + 3;
    for port in ports.clone() {
        assert!(dev.said.contains(&format!("clients 127.0.0.1:{port}")), "{}", dev.said);
        assert!(dev.said.contains(&format!("http 127.0.0.1:{}", port + HTTP_PORT_OFFSET)), "{}", dev.said);
    }
    assert!(!dev.said.contains("temporary"), "{}", dev.said);
    let say = |arguments: &[&str]| {
        let mut command = Command::new(IOS);
        clean(&mut command);
        let output = command.args(arguments).arg("--config").arg(data.join("ios.toml")).output().unwrap();
        assert_success(&output);
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(say(&["put", "a", "1"]), "OK\n");
    assert!(say(&["config", "show"]).contains("max_batch = 7\n"));
    dev.stop();
    for port in ports {
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("its members have ended");
    }
    assert!(data.join("n0/identity").exists(), "named data stays");
}

#[test]
fn temporary_data_is_announced_and_removed() {
    let dev = Dev::start(&[]);
    let root = dev.root();
    assert!(root.join("n0/identity").exists() && dev.said.contains("the data is temporary"), "{}", dev.said);
    // A second cluster on the same ports is refused before any member starts.
    let output = self::dev(dev.port + 1).output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(2) && output.stdout.is_empty(), "{said}");
    assert!(said.contains(&format!("port {} of this machine is in use", dev.port + 1)), "{said}");
    let said = dev.stop();
    assert!(!root.exists() && said.contains("is removed"), "{said}");
}

#[test]
fn data_that_a_member_restarted_by_hand_uses_is_never_removed() {
    let dev = Dev::start(&[]);
    let root = dev.root();
    let restart = dev.commands("serve --id 0 ");
    assert_eq!(restart.len(), 1, "{}", dev.said);
    kill_process(dev.pid(0), Signal::TERM).unwrap();
    let member = shell(restart[0]);
    let is_back = || shell(&format!("{IOS} health --endpoints 127.0.0.1:{}", dev.port)).wait_for_success();
    eventually("it is back in its cluster", is_back);
    let said = dev.stop();
    assert!(said.contains("n0 was restarted by hand and is still running, so the data is kept"), "{said}");
    assert!(root.join("n0/identity").exists());
    drop(member);
    fs::remove_dir_all(&root).unwrap();
}

#[test]
fn data_is_kept_after_a_crash() {
    let dev = Dev::start(&[]);
    let root = dev.root();
    kill_process(dev.pid(1), Signal::KILL).unwrap();
    eventually("it has noticed", || fs::read_dir(format!("/proc/{}", dev.pid(1).as_raw_nonzero())).is_err());
    let said = dev.stop();
    assert!(said.contains("n1 did not stop cleanly, so the data is kept"), "{said}");
    assert!(said.contains(&format!("--data {}", root.display())), "{said}");
    assert!(root.join("n1/identity").exists());
    fs::remove_dir_all(&root).unwrap();
}
