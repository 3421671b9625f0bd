//! Uses network namespaces to emulate machines, and captures all traffic between the machines. Requires root.

use crate::{
    fixture::{Process, assert_success, clean_environment, eventually},
    tools::{require_root, tool},
};
use rustix::{
    net::{AddressFamily, RecvFlags, SocketType, eth, recv, socket, sockopt},
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use std::{
    fs::{self, File},
    os::fd::{AsFd, OwnedFd},
    process::{Command, Stdio},
};

/// Size of the kernel's capture buffer, far more than any test sends.
const CAPTURE_BYTES: usize = 512 << 20;

/// Three machines, 10.0.0.1 to 10.0.0.3, on a bridge. The bridge is on a fourth machine, which runs the test.
pub struct Network {
    /// One process per namespace, to keep the namespace alive.
    machines: [Process; 3],
    capture: OwnedFd,
    packets: Vec<Packet>,
}

fn namespace_of(process: &Process) -> String {
    format!("/proc/{}/ns/net", process.0.id())
}

fn new_namespace() -> Process {
    let process = Process::start(tool("unshare").args(["--net", "cat"]).stdin(Stdio::piped()));
    let own_namespace = fs::read_link("/proc/thread-self/ns/net").unwrap();
    eventually("there is a new namespace", || fs::read_link(namespace_of(&process)).unwrap() != own_namespace);
    process
}

fn run(shell: &mut Command, script: &str) {
    assert_success(&shell.args(["-ec", script]).output().unwrap());
}

impl Network {
    /// Creates the network and moves this thread to the fourth machine. Threads and processes that this thread starts
    /// later run there too.
    pub fn enter() -> Self {
        require_root();
        tool("ip");
        let namespace = File::open(namespace_of(&new_namespace())).unwrap();
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        let script = "ip link set lo up; ip link add bridge0 up type bridge; ip address add 10.0.0.9/24 dev bridge0";
        run(&mut tool("sh"), script);
        let capture = socket(AddressFamily::PACKET, SocketType::RAW, Some(eth::ALL)).unwrap();
        sockopt::set_socket_recv_buffer_size_force(&capture, CAPTURE_BYTES).unwrap();
        let network = Self { machines: [(); 3].map(|()| new_namespace()), capture, packets: Vec::new() };
        for (id, machine) in network.machines.iter().enumerate() {
            let pid = machine.0.id();
            run(
                &mut tool("sh"),
                &format!("ip link add port{id} up master bridge0 type veth peer name eth0 netns {pid}"),
            );
            let script =
                format!("ip link set lo up; ip link set eth0 up; ip address add 10.0.0.{}/24 dev eth0", id + 1);
            run(&mut network.command(id, "sh"), &script);
        }
        network
    }

    /// A command that runs `program` on the machine `id`, counted from 0.
    pub fn command(&self, id: usize, program: &str) -> Command {
        let mut command = tool("nsenter");
        clean_environment(&mut command);
        command.arg(format!("--net={}", namespace_of(&self.machines[id]))).arg(program);
        command
    }

    /// All packets that have passed the bridge so far.
    pub fn packets(&mut self) -> &[Packet] {
        let mut frame = vec![0; 1 << 17];
        while let Ok((length, _)) = recv(&self.capture, &mut frame[..], RecvFlags::DONTWAIT) {
            // In an Ethernet frame with IPv4, bytes 26 to 33 hold the source and destination addresses.
            if let Some(&[10, 0, 0, from, 10, 0, 0, to]) = frame[..length].get(26..34) {
                self.packets.push(Packet { from, to, text: String::from_utf8_lossy(&frame[..length]).into_owned() });
            }
        }
        &self.packets
    }
}

/// A captured packet. `from` and `to` are the last octets of its IP addresses.
pub struct Packet {
    pub from: u8,
    pub to: u8,
    pub text: String,
}
