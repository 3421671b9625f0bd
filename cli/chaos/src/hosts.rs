//! Emulates a host for each member with Linux namespaces. Each host has its own name, network stack and address. All
//! hosts share the file system.
//!
//! This process moves to a new host too, the *router*, which forwards packets between the other hosts. No packet can
//! leave this network, and the hosts disappear when this process exits.

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::{
    ffi::OsString,
    fs::File,
    io::{self, Read},
    net::Ipv4Addr,
    os::fd::AsFd,
    process::{Child, Command, Stdio},
};

const ROUTER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 254);

#[derive(Debug)]
pub struct Host {
    pub address: Ipv4Addr,
    /// A process that keeps the namespaces alive until its standard input is closed.
    namespace_holder: Child,
}

/// Moves this thread, and all threads and processes that it starts later, to the router. Connections to `port` between
/// the hosts 1 to 15 are delivered to the router itself, so that the relay can intercept them.
pub fn enter_router(port: u16) -> io::Result<()> {
    let router = Host::unconnected(ROUTER)?;
    let namespace = File::open(format!("/proc/{}/ns/net", router.namespace_holder.id()))?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
    let script = format!(
        "ip link set lo up
         echo 1 > /proc/sys/net/ipv4/ip_forward
         ip rule add from 10.0.0.0/28 to 10.0.0.0/28 ipproto tcp dport {port} table 1
         ip route add local default dev lo table 1"
    );
    run_script(&[], &script)
}

impl Host {
    /// Connects a new host to the router, with the address 10.0.0.`number`.
    pub fn new(number: u8) -> io::Result<Self> {
        let host = Self::unconnected(Ipv4Addr::new(10, 0, 0, number))?;
        let address = host.address;
        let pid = host.namespace_holder.id();
        let on_router = format!(
            "ip link add port{number} up type veth peer name eth0 netns {pid}
             ip address add {ROUTER} peer {address} dev port{number}"
        );
        let on_host = format!(
            "echo host{number} > /proc/sys/kernel/hostname
             ip link set lo up
             ip link set eth0 up
             ip address add {address} peer {ROUTER} dev eth0
             ip route add default via {ROUTER}"
        );
        run_script(&[], &on_router)?;
        run_script(&host.command_prefix(), &on_host).map(|()| host)
    }

    fn unconnected(address: Ipv4Addr) -> io::Result<Self> {
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "--uts", "sh", "-c", "echo; exec cat"]);
        let mut holder = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        // The shell prints an empty line once the namespaces exist.
        match holder.stdout.take().expect("it is piped").read_exact(&mut [0]) {
            Ok(()) => Ok(Self { address, namespace_holder: holder }),
            Err(_) => Err(to_error(&holder.wait_with_output()?.stderr)),
        }
    }

    /// The prefix of a command line that runs the command on this host.
    pub fn command_prefix(&self) -> Vec<OsString> {
        ["nsenter", "--net", "--uts", "--target", &self.namespace_holder.id().to_string()].map(OsString::from).into()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        _ = self.namespace_holder.wait();
    }
}

fn run_script(wrapper: &[OsString], script: &str) -> io::Result<()> {
    let output = Command::new("env").args(wrapper).args(["sh", "-ec", script]).output()?;
    if output.status.success() { Ok(()) } else { Err(to_error(&output.stderr)) }
}

fn to_error(stderr: &[u8]) -> io::Error {
    io::Error::other(String::from_utf8_lossy(stderr).trim())
}
