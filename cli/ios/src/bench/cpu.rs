//! CPU time of the load generator, and of the servers if they run on this machine.
//!
//! Server processes are found by their listen addresses: `/proc/net/tcp` maps addresses to sockets, and
//! `/proc/PID/fd` lists the sockets of a process. Without `/proc`, or without permission to read it, the servers' CPU
//! time is reported as unknown.

use crate::options::client_tls::{target_at, tls};
use iosdb_client::driver::{Race, find_cluster, send_request};
use iosdb_core::{
    ClusterId, Nanos,
    message::{Body, ClientRequest, ClientResponse},
};
use iosdb_harness::{LocalCluster, MemberProcess};
use iosdb_net::{clock::thread_cpu_time, names::Address};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener},
    time::Duration,
};

/// The timeout of the request that fetches all members' addresses from one member.
const QUERY_TIMEOUT: Nanos = Nanos::millis(500);
/// The unit of the CPU times in `/proc/PID/stat`. It is 10 ms on all common architectures.
const CPU_TICK: Nanos = Nanos::millis(10);

/// The processes of the members that run on this machine.
pub struct ServerProcesses {
    pids: BTreeSet<u32>,
    /// The number of members whose processes were found.
    pub found_members: usize,
    /// The number of members of the cluster.
    pub member_count: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CpuTime {
    /// CPU time of the load generator's thread.
    pub client: Nanos,
    /// CPU time of all servers; `None` if unknown.
    pub servers: Option<Nanos>,
}

impl CpuTime {
    /// The difference between two readings.
    pub fn since(self, earlier: Self) -> Self {
        let servers = self.servers.zip(earlier.servers).map(|(now, then)| Nanos(now.0.saturating_sub(then.0)));
        Self { client: Nanos(self.client.0 - earlier.client.0), servers }
    }
}

impl ServerProcesses {
    /// Finds the local processes of all members of the cluster at `endpoints`.
    pub fn find(endpoints: &[String]) -> Self {
        let mut addresses: BTreeSet<SocketAddr> = endpoints.iter().filter_map(|text| resolve(text)).collect();
        let cluster = find_cluster(endpoints, tls().as_ref(), QUERY_TIMEOUT.times(endpoints.len() as u64)).ok();
        let query = move |endpoint: &str| query_member_addresses(cluster?, resolve(endpoint)?);
        let reported = Race::new(endpoints.to_vec(), query).find_map(|(_, addresses)| addresses);
        if let Some(reported) = reported {
            addresses = reported;
        }
        let listening = listening_sockets();
        let local_sockets = |address: &SocketAddr| {
            let is_local = TcpListener::bind((address.ip(), 0)).is_ok();
            let bind_ips = [address.ip(), Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
            let sockets = bind_ips.iter().filter_map(|ip| listening.get(&SocketAddr::new(*ip, address.port())));
            is_local.then(|| sockets.copied().collect::<Vec<u64>>())
        };
        let sockets_per_member: Vec<Vec<u64>> =
            addresses.iter().filter_map(local_sockets).filter(|sockets| !sockets.is_empty()).collect();
        let socket_owners = socket_owners(&sockets_per_member.concat().into_iter().collect());
        let found_members = sockets_per_member
            .iter()
            .filter(|sockets| sockets.iter().any(|inode| socket_owners.contains_key(inode)))
            .count();
        Self { pids: socket_owners.into_values().collect(), found_members, member_count: addresses.len() }
    }

    pub fn of(cluster: &LocalCluster) -> Self {
        let pids = cluster.members().iter().filter_map(MemberProcess::pid);
        let pids: BTreeSet<u32> = pids.map(|pid| pid.as_raw_pid().unsigned_abs()).collect();
        Self { found_members: pids.len(), member_count: cluster.members().len(), pids }
    }

    /// Reads the CPU time used so far.
    pub fn cpu_time(&self) -> CpuTime {
        let client = thread_cpu_time();
        // If a server process has exited, the sum would be incomplete, so the servers' time is reported as unknown.
        let sum: Option<u64> = self.pids.iter().map(|pid| process_cpu_time(*pid)).sum();
        let servers = sum.filter(|_| !self.pids.is_empty()).map(Nanos);
        CpuTime { client, servers }
    }
}

fn resolve(endpoint: &str) -> Option<SocketAddr> {
    Address::from(endpoint).find(Duration::from_nanos(QUERY_TIMEOUT.0)).ok()?.into_iter().next()
}

/// Queries the member at `address` for the client addresses of all members. Returns `None` if the request fails or that
/// member is in another cluster.
fn query_member_addresses(cluster: ClusterId, address: SocketAddr) -> Option<BTreeSet<SocketAddr>> {
    match send_request(target_at(address), &ClientRequest::new(0, Body::Members), QUERY_TIMEOUT).ok()? {
        ClientResponse::Members { cluster: Some(remote), members, .. }
            if remote.id == cluster && !members.is_empty() =>
        {
            members.values().map(|text| resolve(text)).collect()
        }
        _ => None,
    }
}

/// The inodes of all listening TCP sockets, by address.
fn listening_sockets() -> BTreeMap<SocketAddr, u64> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().filter_map(|path| fs::read_to_string(path).ok());
    tables.flat_map(|table| table.lines().skip(1).filter_map(parse_listener).collect::<Vec<_>>()).collect()
}

/// Parses a line of `/proc/net/tcp`; `None` if the socket does not listen.
fn parse_listener(line: &str) -> Option<(SocketAddr, u64)> {
    const LISTENING: &str = "0A";
    let fields: Vec<&str> = line.split_whitespace().collect();
    let local = fields.get(1)?;
    let state = fields.get(3)?;
    let inode = fields.get(9)?;
    if *state != LISTENING {
        return None;
    }
    let (ip, port) = local.split_once(':')?;
    let words: Option<Vec<[u8; 4]>> = ip
        .as_bytes()
        .chunks(8)
        .map(|word| Some(u32::from_str_radix(str::from_utf8(word).ok()?, 16).ok()?.to_ne_bytes()))
        .collect();
    let ip: IpAddr = match &words?[..] {
        [v4] => IpAddr::from(*v4),
        v6 => IpAddr::from(<[u8; 16]>::try_from(v6.concat()).ok()?),
    };
    Some((SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?), inode.parse().ok()?))
}

/// Maps each of these socket inodes to the id of the process that has it open.
fn socket_owners(sockets: &BTreeSet<u64>) -> BTreeMap<u64, u32> {
    let mut socket_owners = BTreeMap::new();
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    for pid in processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok()) {
        for file in fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten() {
            let target = fs::read_link(file.path()).ok();
            let name = target.as_ref().and_then(|target| target.to_str());
            let socket = name.and_then(|name| name.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok());
            if let Some(socket) = socket.filter(|socket| sockets.contains(socket)) {
                socket_owners.insert(socket, pid);
            }
        }
    }
    socket_owners
}

/// Nanoseconds of CPU time of one process, in user and system mode.
fn process_cpu_time(pid: u32) -> Option<u64> {
    parse_cpu_ticks(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?).map(|ticks| CPU_TICK.times(ticks).0)
}

fn parse_cpu_ticks(stat: &str) -> Option<u64> {
    // The second field is a name in parentheses, which may contain anything. `utime` and `stime` are fields 14 and 15.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    Some(fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_tables_are_parsed() {
        let line = "   0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000  1000  0 40123 1 0 100";
        if cfg!(target_endian = "little") {
            assert_eq!(parse_listener(line), Some(("127.0.0.1:8080".parse().unwrap(), 40123)));
            let ipv6_line = line.replace("0100007F", "00000000000000000000000001000000");
            assert_eq!(parse_listener(&ipv6_line), Some(("[::1]:8080".parse().unwrap(), 40123)));
        }
        assert_eq!(parse_listener(&line.replace(" 0A ", " 01 ")), None, "connected, not listening");
        assert_eq!(parse_listener("nonsense"), None);
        let stat = "77 (a (strange) name) S 1 77 77 0 -1 4194560 100 0 0 0 250 50 0 0 20 0 1 0 100 0 0";
        assert_eq!(parse_cpu_ticks(stat), Some(300));
    }

    #[test]
    fn a_listening_process_is_found() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let ServerProcesses { pids, found_members, member_count: members } =
            ServerProcesses::find(&[address.to_string()]);
        let expected = BTreeSet::from_iter(cfg!(target_os = "linux").then(std::process::id));
        assert_eq!((found_members, members, pids), (expected.len(), 1, expected));
    }
}
