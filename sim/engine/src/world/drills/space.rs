//! A drill in which clients fill small volumes. Meanwhile snapshots are slow, and members crash or fall behind.
//!
//! - No volume runs full: the quota refuses growth first, and keys can be overwritten without end.
//! - After a restart of all members a backup has the whole state, even if another program has taken all free space.
//! - Once the keys are deleted, writes work again on the same volumes.

use super::{Drill, Observer, configuration_of, draw_options, encode, users};
use crate::subject::{AnyService, Random};
use iosdb_core::{
    ConnectionId, DiskAction, DiskError, DiskResult, FileId, Input, InstantDisk, NodeId, Options, QuorumSpec,
    RamCluster, RamDisk, ReadDisk, Sequence, SessionId, Span,
    audit::{self, AuditResult, Inconsistency},
    message::{Body, ClientRequest, ClientResponse, Refusal},
    service::{Machine, Restorer},
};
use iosdb_store::Operation;

const SMALL_VOLUME_BYTES: u64 = 1 << 20;
/// A write gives up after this many rounds, in each of which a disk writes at least one block of a snapshot.
const ROUNDS_MAX: u32 = 2000;

/// A disk of limited size.
#[derive(Default)]
struct Volume {
    disk: RamDisk,
    /// `None` while it is formatted.
    size: Option<u64>,
    /// The files at the moment when it first ran full.
    overflow: Option<Vec<(FileId, u64)>>,
}

impl ReadDisk for Volume {
    fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError> {
        self.disk.files()
    }

    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        self.disk.read(file, offset, length)
    }
}

impl InstantDisk for Volume {
    fn perform(&mut self, action: &DiskAction) -> DiskResult {
        let end = match action {
            DiskAction::Create { size, .. } => *size,
            DiskAction::Write { writes, .. } => writes.iter().map(|(at, it)| at + it.len() as u64).max().unwrap_or(0),
            _ => 0,
        };
        let files = self.files().expect("a disk in memory can be listed");
        let growth = end.saturating_sub(files.iter().find(|it| it.0 == action.file()).map_or(0, |it| it.1));
        if growth > 0 && self.size.is_some_and(|size| files.iter().map(|it| it.1).sum::<u64>() + growth > size) {
            self.overflow.get_or_insert(files);
            return DiskResult::Failed(DiskError::Full);
        }
        self.disk.perform(action)
    }
}

struct Filling {
    drill: Drill<Volume>,
    /// The options and the size of the volume, by member.
    members: Vec<(Options, u64)>,
    value: Vec<u8>,
}

pub(super) fn run(random: &mut Random) -> AuditResult {
    run_with(random, Options::fit_disk)
}

fn run_with(random: &mut Random, fit_disk: fn(&mut Options, u64)) -> AuditResult {
    let mut filling = Filling::start(random, fit_disk)?;
    let keys = filling.fill(random)?;
    let ids = filling.drill.cluster.ids();
    ids.iter().for_each(|id| filling.drill.cluster.stop(id));
    ids.iter().try_for_each(|id| filling.start_member(id))?;
    filling.overwrite(0)?;
    filling.check_backup(random.below(2) == 0)?;
    for key in 0..keys {
        audit::require(filling.write(Operation::delete(&key.to_be_bytes()))?, "a deletion is refused")?;
    }
    (keys..keys + keys / 2).try_for_each(|key| filling.overwrite(key))?;
    filling.drill.run_for_timeouts(4);
    let revision = filling.drill.leader()?.status().revision;
    let current = filling.drill.cluster.nodes().filter(|node| node.status().revision == revision);
    audit::compare("members that have caught up", current.count(), ids.len())?;
    filling.drill.audit()
}

impl Filling {
    fn start(random: &mut Random, fit_disk: fn(&mut Options, u64)) -> Result<Self, Inconsistency> {
        let options = Options {
            snapshot_block: *random.pick(&[4 << 10, 64 << 10]),
            max_batch_bytes: 24 << 10,
            ..draw_options(random)
        };
        let configuration = configuration_of(*random.pick(&[1, 3, 3]), QuorumSpec::Majority);
        let cluster = RamCluster::formatted(configuration, options.clone(), AnyService::default(), Observer::default());
        let drill = Drill { cluster, caller: users::certified(0), session: None, unix_ns: 0 };
        let mut filling = Self { drill, members: Vec::new(), value: vec![7; *random.pick(&[5000, 12_000, 24_000])] };
        for id in filling.drill.cluster.ids().iter() {
            let size = SMALL_VOLUME_BYTES * if id.0 == 0 { 1 } else { *random.pick(&[1, 1, 16]) };
            let mut options = options.clone();
            fit_disk(&mut options, size);
            filling.members.push((options, size));
            filling.start_member(id)?;
        }
        Ok(filling)
    }

    fn start_member(&mut self, id: NodeId) -> AuditResult {
        let (options, size) = self.members[usize::from(id.0)].clone();
        self.drill.cluster.options = options;
        self.drill.cluster.member(id).disk.size = Some(size);
        self.drill.start(id, AnyService::default())
    }

    /// Adds keys up to the quota, and overwrites them with more bytes than a volume holds. Returns their number.
    fn fill(&mut self, random: &mut Random) -> Result<u64, Inconsistency> {
        let (value, mut keys) = (self.value.clone(), 0_u64);
        while self.write(Operation::put(&keys.to_be_bytes(), &value))? {
            keys += 1;
        }
        let per_volume = SMALL_VOLUME_BYTES / value.len() as u64;
        audit::require(keys >= per_volume / 6, "the quota leaves most of a volume unused")?;
        let absent = NodeId(random.below(self.members.len() as u64) as u8);
        (0..per_volume / 2).try_for_each(|_| self.overwrite(random.below(keys)))?;
        self.drill.cluster.stop(absent);
        if self.members.len() > 1 {
            (0..random.below(per_volume)).try_for_each(|_| self.overwrite(random.below(keys)))?;
        }
        self.start_member(absent)?;
        (0..per_volume).try_for_each(|_| self.overwrite(random.below(keys)))?;
        Ok(keys)
    }

    fn overwrite(&mut self, key: u64) -> AuditResult {
        let is_written = self.write(Operation::put(&key.to_be_bytes(), &self.value.clone()))?;
        audit::require(is_written, "a write that fits is refused")
    }

    /// Returns false if the quota refuses the write. Snapshots hardly advance unless the write has to wait.
    fn write(&mut self, operation: Operation<'_>) -> Result<bool, Inconsistency> {
        let (session, acked) = self.session()?;
        let (sequence, payload) = (Sequence(acked.0 + 1), encode(&[operation]));
        let request = ClientRequest::new(1, Body::Write { session, sequence, acked, timeout: Span::FOREVER, payload });
        let mut must_send = true;
        for _ in 0..ROUNDS_MAX {
            let leader = self.drill.leader()?.id();
            let cluster = &mut self.drill.cluster;
            cluster.members.iter_mut().for_each(|member| member.is_disk_paused = true);
            if must_send {
                let request = request.clone().by(self.drill.caller.clone());
                cluster.step(leader, Input::Client { connection: ConnectionId(1), request });
            }
            self.run_disks();
            let cluster = &mut self.drill.cluster;
            cluster.members.iter_mut().for_each(|member| member.is_disk_paused = false);
            let overflow = cluster.members.iter().find_map(|member| member.disk.overflow.as_ref());
            audit::compare("files that have filled a volume", overflow, None)?;
            match cluster.last_response.take() {
                Some(ClientResponse::Written { .. }) => {
                    self.drill.session = Some((session, sequence));
                    return Ok(true);
                }
                Some(ClientResponse::Refused { refusal: Refusal::Full { .. }, .. }) => return Ok(false),
                response => must_send = response.is_some(),
            }
        }
        Err(Inconsistency("a write waits for ever".into()))
    }

    fn session(&mut self) -> Result<(SessionId, Sequence), Inconsistency> {
        if self.drill.session.is_none() {
            self.drill.write(&[Operation::put(b"first", b"")])?;
        }
        Ok(self.drill.session.expect("a write opens a session"))
    }

    /// Lets a moment pass. Each disk performs one operation on a snapshot, and all others.
    fn run_disks(&mut self) {
        let cluster = &mut self.drill.cluster;
        cluster.run_for(Span::millis(5));
        for id in cluster.ids().iter() {
            let mut may_touch_snapshot = true;
            while cluster.node(id).is_some() {
                let member = cluster.member(id);
                let is_snapshot = |action: &DiskAction| matches!(action.file(), FileId::Snapshot(_));
                let next = member.pending.iter().position(|(_, action)| may_touch_snapshot || !is_snapshot(action));
                let Some((op, action)) = next.and_then(|next| member.pending.remove(next)) else { break };
                may_touch_snapshot &= !is_snapshot(&action);
                let result = member.disk.perform(&action);
                cluster.step(id, Input::Disk { op, result });
            }
        }
        cluster.settle();
    }

    fn check_backup(&mut self, is_space_taken: bool) -> AuditResult {
        if is_space_taken {
            self.drill.cluster.members.iter_mut().for_each(|member| member.disk.size = Some(0));
        }
        let state_hash = self.drill.leader()?.status().state_hash;
        let (blocks, index) = self.drill.copy_snapshot()?;
        let blank = Machine::new(AnyService::default(), self.drill.cluster.configuration.session_ttl());
        let mut restorer = Restorer::begin_foreign(blank);
        let is_valid = blocks.iter().all(|block| restorer.feed(block).is_ok());
        audit::require(is_valid && restorer.finish(index, state_hash).is_ok(), "a backup lacks the state")?;
        for (member, (_, size)) in self.drill.cluster.members.iter_mut().zip(&self.members) {
            member.disk.size = Some(*size);
            member.disk.overflow.take_if(|_| is_space_taken);
        }
        self.drill.run_for_timeouts(4);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::choice::Chooser;

    fn problems(fit_disk: fn(&mut Options, u64)) -> impl Iterator<Item = (u64, String)> {
        let run = move |seed| run_with(&mut Random::new(Chooser::new(seed), 0, 0), fit_disk);
        (0..6).filter_map(move |seed| Some((seed, run(seed).err()?.0)))
    }

    #[test]
    fn members_at_their_quota_take_a_backup_and_recover() {
        assert_eq!(Vec::from_iter(problems(Options::fit_disk)), []);
    }

    #[test]
    fn members_without_a_disk_budget_fill_their_volumes() {
        assert!(problems(|_, _| {}).next().unwrap().1.contains("filled a volume"));
    }
}
