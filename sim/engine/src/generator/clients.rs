//! Draws the kinds of clients of a seed. Each kind is drawn independently of the others, and of all faults.

use super::draw::{Draw, Substream};
use crate::scenario::{LockRequestKind, EtcdWorkload, Scenario, Workload};

/// A `calm` scenario is one that gets no faults.
pub(super) fn add_clients(seed: u64, calm: bool, scenario: &mut Scenario) {
    let substream = |stream| Draw::substream(seed, stream);
    let (workload, draw) = (&mut scenario.workload, &mut substream(Substream::Watches));
    workload.watches = workload.watches.max(if draw.coin() { draw.range(1, 4) as u8 } else { 0 });
    let draw = &mut substream(Substream::Locks);
    workload.lockers = workload.lockers.max(if draw.range(1, 9) <= 4 { draw.range(1, 4) as u8 } else { 0 });
    if workload.lockers > 0 {
        claims(draw, calm, workload);
    }
    let draw = &mut substream(Substream::Bank);
    workload.bank_clients = if draw.one_in(12) { draw.range(1, 4) as u8 } else { 0 };
    etcd_clients(&mut substream(Substream::Etcd), scenario);
    let draw = &mut substream(Substream::RandomRequests);
    random_clients(draw, &mut scenario.workload);
    // Some seeds keep the keys apart, so that their history owes nothing to the model of the store.
    scenario.workload.shared_keys = !draw.one_in(5);
    rejections(draw, scenario);
}

/// Draws the kind of claim (a lock, an election, and so on) for which the clients called *lockers* compete.
fn claims(draw: &mut Draw, calm: bool, workload: &mut Workload) {
    workload.claim = match draw.range(0, 13) {
        0..4 => LockRequestKind::Lock,
        4..8 => LockRequestKind::Election,
        8..11 => LockRequestKind::Semaphore(draw.range(2, 3) as u8),
        11..13 => LockRequestKind::Contender,
        _ => LockRequestKind::Lease,
    };
    // A semaphore needs more lockers than permits, or nobody waits.
    workload.lockers = workload.lockers.max(workload.claim.permits() * 2 - 1);
    if workload.claim == LockRequestKind::Contender {
        workload.lockers = workload.lockers.max(2);
    }
    workload.observers = if workload.claim == LockRequestKind::Election { draw.range(0, 2) as u8 } else { 0 };
    workload.claim_faults = !calm && !draw.one_in(3);
}

/// Each kind of call is enabled with probability 2/3.
fn etcd_clients(draw: &mut Draw, Scenario { cluster, workload, .. }: &mut Scenario) {
    if draw.range(1, 9) > 4 {
        return;
    }
    let mut count = || if draw.one_in(3) { 0 } else { draw.log_uniform(8, 80) as u32 };
    let (calls, watch_requests, lease_calls) = (count(), count(), count());
    workload.etcd = EtcdWorkload {
        clients: draw.range(1, u64::from(cluster.clients.clamp(1, 3))) as u8,
        calls,
        watch_requests,
        lease_calls,
        rare_calls: if draw.coin() { draw.log_uniform(8, 40) as u32 } else { 0 },
        varies_encodings: draw.coin(),
        uses_json: draw.one_in(6),
        buffer_bytes: if draw.coin() { (draw.log_uniform(32, 1000) as u32).max(workload.value / 2) } else { 0 },
        changes_members: !draw.one_in(4),
        retries_locks: lease_calls > 0 && !draw.one_in(4),
        retries_leases: lease_calls > 0 && draw.coin(),
    };
}

fn random_clients(draw: &mut Draw, workload: &mut Workload) {
    if draw.one_in(3) {
        workload.random_clients = draw.range(1, 4) as u8;
        workload.watches = workload.watches.max(draw.range(0, 2) as u8);
    }
}

/// Draws alarms and a quota. Only random requests and random etcd calls raise alarms, and delete enough to get below a
/// quota again.
fn rejections(draw: &mut Draw, Scenario { cluster, workload, .. }: &mut Scenario) {
    if workload.random_clients == 0 && workload.etcd.calls == 0 {
        return;
    }
    workload.alarms = draw.one_in(8);
    if draw.one_in(8) {
        // Each key takes a little more than 200 bytes, so random writes take the store above and below this quota.
        let other_keys_bytes = u64::from(workload.keys) * (200 + u64::from(workload.value));
        cluster.quota_bytes = draw.range(0, other_keys_bytes.min(5000)) + draw.range(300, 1500);
    }
}
