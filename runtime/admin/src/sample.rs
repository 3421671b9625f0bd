//! Test fixtures: the members of a healthy two-member cluster. A test can modify their reports.

use crate::{
    Cluster,
    members::{PolledMember, StartInfo},
};
use iosdb_core::{
    ClusterId, Incarnation, Index, Nanos, NodeId, Revision, Time, View,
    message::{Host, Report, ReportedRole, StartupOptions, Status, Utilization},
};

fn endpoint(id: u8) -> String {
    format!("127.0.0.1:808{id}")
}

fn startup_options(id: u8) -> StartupOptions {
    StartupOptions {
        machine: "here".to_owned(),
        start: format!("ios serve --id {id} --config /c/ios.toml --data /d/n{id}"),
        stop: format!("kill 10{id}"),
        config: "/c/ios.toml".to_owned(),
        data: format!("/d/n{id}"),
        client: endpoint(id),
    }
}

/// A healthy member whose report is then modified by `change`. Member 0 is the leader.
pub fn member(id: u8, change: impl FnOnce(&mut Report)) -> PolledMember {
    let nodes = vec![NodeId(0), NodeId(1)];
    let status = Status {
        node: NodeId(id),
        incarnation: Incarnation(1),
        cluster: Some(ClusterId(7)),
        role: if id == 0 { ReportedRole::Leader } else { ReportedRole::Follower },
        view: View { round: 1, node: NodeId(0) },
        leader: Some(NodeId(0)),
        members: nodes.clone(),
        reachable: nodes.clone(),
        commit_index: Index(10),
        applied: Index(10),
        last_index: Index(10),
        revision: Revision(8),
        state_hash: 1,
        sessions: 2,
        log_time: Time(5),
        wall_clock_time: Default::default(),
        unreadable_entries: 0,
        log_incomplete: false,
        timeout: Nanos::millis(500),
    };
    let host = Host {
        version: "0.1.0".to_owned(),
        uptime: Nanos::secs(100),
        is_durable: true,
        sync_p99: Nanos::micros(500),
        disk: Utilization { used: 90 << 30, limit: 100 << 30 },
        ..Host::default()
    };
    let member_startup_options = [(NodeId(id), startup_options(id))].into();
    let client_addresses = nodes.iter().map(|node| (*node, endpoint(node.0))).collect();
    let mut report = Report {
        quarantine: None,
        addresses: Default::default(),
        forks: Vec::new(),
        rejection: None,
        foreign_members: Vec::new(),
        removed_members: Vec::new(),
        may_shorten_members: false,
        quotas: Default::default(),
        is_left_out: false,
        scrub: Default::default(),
        status,
        client_addresses,
        queued_commands: Utilization::default(),
        log_entries: Utilization::default(),
        log_bytes: Utilization::default(),
        lag: Some(0),
        behind_for: Nanos::ZERO,
        is_catching_up: false,
        usage: Default::default(),
        member_startup_options,
        host,
        ..Report::default()
    };
    change(&mut report);
    PolledMember {
        endpoint: endpoint(id),
        relayed_by: None,
        node: Some(NodeId(id)),
        response: Ok(report),
        latency: Nanos::millis(1),
        clock_offset_ns: 0,
        is_connected: true,
        start: Some(StartInfo { startup_options: startup_options(id), is_local: true, is_blank: false }),
    }
}

/// A member that does not respond.
pub fn unresponsive_member(id: u8) -> PolledMember {
    PolledMember {
        endpoint: endpoint(id),
        relayed_by: None,
        node: Some(NodeId(id)),
        response: Err(iosdb_engine_client::MemberError::from(std::io::Error::other("refused")).into()),
        latency: Nanos::ZERO,
        clock_offset_ns: 0,
        is_connected: false,
        start: Some(StartInfo { startup_options: startup_options(id), is_local: true, is_blank: false }),
    }
}

pub fn cluster() -> Cluster {
    Cluster { endpoints: vec![endpoint(0), endpoint(1)], config: None, tls: None, timeout: Nanos::secs(1) }
}
