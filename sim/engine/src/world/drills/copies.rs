//! A drill with a copy of a member's disk, amid restarts, half-open connections and partitions. The copy runs beside
//! the original, or replaces it. No fault budget applies: the copy may meet no witness, and then the log forks.

use super::{configuration_of, encode, machines::Machines};
use crate::{subject::Random, world::users};
use bytes::Bytes;
use iosdb_core::{
    Fault, NodeId, Options, Participant, QuorumSpec, RamDisk, Sequence, Span,
    audit::{self, AuditResult, Inconsistency},
    message::{Body, ClientRequest, ClientResponse, ReadMode},
    service::Service,
};
use iosdb_store::Operation;

/// Election timeouts that suffice to replace a half-open connection, or to refuse a copy.
const SETTLE_TIMEOUTS: u64 = 9;
/// Election timeouts after which members have stored what they know of each other.
const STORE_TIMEOUTS: u64 = 12;
const WRITE_ATTEMPTS: usize = 20;

pub(super) fn run(mut options: Options, random: &mut Random) -> AuditResult {
    let (members, story) = (*random.pick(&[3, 3, 5]), random.below(4));
    if story == 3 {
        // Compaction can hide a fork.
        (options.snapshot_interval, options.length) = (0, Options::default().length);
    }
    (options.participant, options.participant_read) = (Participant::Refer, true);
    options.explicit_commit = random.below(2) == 0;
    let victim = random.below(members.into()) as usize;
    let machines = Machines::formatted(configuration_of(members, QuorumSpec::Majority), options);
    let mut drill = Copies { machines, random, members: members.into(), victim, keys: Vec::new(), attempts: 0 };
    (0..drill.members).try_for_each(|machine| drill.start(machine))?;
    drill.write(0)?;
    drill.disturb()?;
    let copy = drill.machines.all[victim].disk.clone();
    match story {
        0 => drill.clone_beside_original(copy),
        1 => drill.clone_of_unreachable_original(copy),
        2 => drill.rollback(copy),
        _ => drill.fork(copy),
    }
}

struct Copies<'r> {
    machines: Machines,
    random: &'r mut Random,
    members: usize,
    /// The member whose disk is copied.
    victim: usize,
    /// The acknowledged writes. The value of each is its key.
    keys: Vec<Vec<u8>>,
    attempts: u64,
}

impl Copies<'_> {
    /// The clone stops. The original goes on, even if it restarts while a supervisor keeps starting the clone.
    fn clone_beside_original(&mut self, copy: RamDisk) -> AuditResult {
        self.disturb()?;
        let clone = self.machines.add(NodeId(self.victim as u8), copy);
        self.supervise(clone);
        self.check_members_run(None)?;
        audit::require(!self.runs(clone), "a clone runs beside its original")?;
        self.machines.stop(self.victim, false);
        self.supervise(clone);
        self.start(self.victim)?;
        self.check_service(None)
    }

    /// The clone may pass for a restart. Once the original is back, exactly one of the two runs.
    fn clone_of_unreachable_original(&mut self, copy: RamDisk) -> AuditResult {
        self.disturb()?;
        self.machines.all[self.victim].side = 1;
        let clone = self.machines.add(NodeId(self.victim as u8), copy);
        self.supervise(clone);
        self.write(0)?;
        self.heal();
        self.check_service(Some(self.victim))?;
        audit::require(self.runs(clone) != self.runs(self.victim), "both copies of a disk run, or neither")
    }

    /// The copy lacks writes that a minority has missed too. It is refused, because a witness is in reach.
    fn rollback(&mut self, copy: RamDisk) -> AuditResult {
        let has_restarted = self.random.below(2) == 0;
        if has_restarted {
            self.restart(self.victim)?;
        }
        let witnesses = self.write_without_minority()?;
        if self.random.below(2) == 0 {
            self.machines.run_for_timeouts(STORE_TIMEOUTS);
            (0..self.members).for_each(|machine| self.machines.stop(machine, true));
            let victim = self.victim;
            (0..self.members).filter(|machine| *machine != victim).try_for_each(|machine| self.start(machine))?;
        }
        self.put_back(copy);
        // The minority has witnessed the restart, but not the writes.
        if !has_restarted {
            self.machines.all[*self.random.pick(&witnesses)].side = 1;
        }
        self.supervise(self.victim);
        audit::require(!self.runs(self.victim), "an old copy runs, although a peer knows what it has forgotten")?;
        self.heal();
        self.check_service(Some(self.victim))
    }

    /// The copy meets no witness, and forms a quorum with the minority. Once the sides meet, all reads agree, and each
    /// acknowledged write is still in the state of a member that runs on its own disk.
    fn fork(&mut self, copy: RamDisk) -> AuditResult {
        self.write_without_minority()?;
        self.put_back(copy);
        self.start(self.victim)?;
        (0..=self.random.below(12)).try_for_each(|_| self.write(1))?;
        self.machines.run_for_timeouts(1);
        self.heal();
        let mut answers = Vec::new();
        for _ in 0..2 * self.members {
            let machine = self.random.below(self.members as u64) as usize;
            let mode = *self.random.pick(&[ReadMode::Leader, ReadMode::Participant]);
            answers.extend(self.read(machine, mode));
            self.machines.tick();
        }
        answers.dedup();
        audit::require(answers.len() <= 1, "members answer linearizable reads differently")?;
        self.machines.run_for_timeouts(SETTLE_TIMEOUTS);
        let mut replies = Vec::new();
        for machine in self.machines.all.iter().filter(|machine| usize::from(machine.id.0) != self.victim) {
            for node in machine.node.iter().chain(machine.fault.iter().map(|(_, node)| node)) {
                node.service().query(&self.query(), &mut replies);
            }
        }
        for machine in 0..self.members {
            if matches!(self.machines.all[machine].fault, Some((Fault::Divergence { .. }, _))) {
                audit::require(self.start(machine).is_err(), "a member that a fork has stopped starts again")?;
            }
        }
        audit::require(self.machines.has_reported_fork, "no member reports the fork")?;
        audit::compare("the acknowledged writes that survive a fork", self.found(&replies), vec![true; self.keys.len()])
    }

    /// Moves a minority to side 1, and writes. Returns the members that stay with the victim.
    fn write_without_minority(&mut self) -> Result<Vec<usize>, Inconsistency> {
        let mut others: Vec<usize> = (0..self.members).filter(|machine| *machine != self.victim).collect();
        for _ in 0..self.members / 2 {
            let machine = others.swap_remove(self.random.below(others.len() as u64) as usize);
            self.machines.all[machine].side = 1;
        }
        (0..=self.random.below(8)).try_for_each(|_| self.write(0))?;
        self.machines.run_for_timeouts(1);
        Ok(others)
    }

    /// Replaces the disk of the victim, and moves its machine to the minority.
    fn put_back(&mut self, copy: RamDisk) {
        self.machines.stop(self.victim, self.random.below(2) == 0);
        let machine = &mut self.machines.all[self.victim];
        (machine.disk, machine.side) = (copy, 1);
    }

    fn heal(&mut self) {
        self.machines.all.iter_mut().for_each(|machine| machine.side = 0);
    }

    /// Writes and restarts, which must stop nobody.
    fn disturb(&mut self) -> AuditResult {
        for _ in 0..self.random.below(4) {
            match self.random.below(2 * self.members as u64) as usize {
                machine if machine < self.members => self.restart(machine)?,
                _ => self.write(0)?,
            }
        }
        self.machines.run_for_timeouts(1);
        self.check_members_run(None)
    }

    fn start(&mut self, machine: usize) -> AuditResult {
        self.machines.start(machine).map_err(|error| Inconsistency(format!("n{machine} does not open: {error}")))
    }

    fn restart(&mut self, machine: usize) -> AuditResult {
        self.machines.stop(machine, self.random.below(2) == 0);
        self.start(machine)?;
        self.machines.run_for_timeouts(SETTLE_TIMEOUTS);
        let reachable = self.machines.all[machine].node.as_ref().map(|node| node.status().reachable.len());
        audit::compare("members that a restarted member reaches", reachable, Some(self.members))
    }

    /// Starts a machine again and again, until it stays up or refuses to open.
    fn supervise(&mut self, machine: usize) {
        for _ in 0..8 {
            if !self.runs(machine) && self.machines.start(machine).is_ok() {
                self.machines.run_for_timeouts(SETTLE_TIMEOUTS);
            }
        }
    }

    fn runs(&self, machine: usize) -> bool {
        self.machines.all[machine].node.is_some()
    }

    fn request(&mut self, machine: usize, body: Body) -> Option<ClientResponse> {
        self.machines.request(machine, ClientRequest::new(1, body).by(users::certified(0)))
    }

    /// Writes a new key, through any machine on `side`.
    fn write(&mut self, side: u8) -> AuditResult {
        for _ in 0..WRITE_ATTEMPTS {
            for machine in 0..self.machines.all.len() {
                if self.machines.all[machine].side == side && self.write_at(machine) {
                    return Ok(());
                }
            }
            self.machines.run_for_timeouts(1);
        }
        Err(Inconsistency("a connected majority takes no write".into()))
    }

    fn write_at(&mut self, machine: usize) -> bool {
        let Some(ClientResponse::Registered { session, .. }) = self.request(machine, Body::Register) else {
            return false;
        };
        self.attempts += 1;
        let key = format!("<key {}>", self.attempts).into_bytes();
        let payload = encode(&[Operation::put(&key, &key)]);
        let write = Body::Write { session, sequence: Sequence(1), acked: Sequence(0), timeout: Span::FOREVER, payload };
        let is_written = matches!(self.request(machine, write), Some(ClientResponse::Written { .. }));
        self.keys.extend(is_written.then_some(key));
        is_written
    }

    fn query(&self) -> Bytes {
        encode(&self.keys.iter().map(|key| Operation::get(key)).collect::<Vec<_>>())
    }

    /// Which acknowledged writes are in the reply to [`Copies::query`].
    fn found(&self, reply: &[u8]) -> Vec<bool> {
        self.keys.iter().map(|key| reply.windows(key.len()).any(|bytes| bytes == key)).collect()
    }

    fn read(&mut self, machine: usize, mode: ReadMode) -> Option<Vec<bool>> {
        match self.request(machine, Body::Read { mode, payload: self.query() })? {
            ClientResponse::Read { payload, .. } => Some(self.found(&payload)),
            _ => None,
        }
    }

    fn check_members_run(&self, except: Option<usize>) -> AuditResult {
        (0..self.members).filter(|machine| Some(*machine) != except).try_for_each(|machine| {
            let Some((fault, _)) = &self.machines.all[machine].fault else { return Ok(()) };
            Err(Inconsistency(format!("n{machine} stops, although it runs on its own disk: {fault}")))
        })
    }

    /// Every member serves every acknowledged write.
    fn check_service(&mut self, except: Option<usize>) -> AuditResult {
        self.machines.run_for_timeouts(SETTLE_TIMEOUTS);
        self.check_members_run(except)?;
        self.write(0)?;
        (0..self.members).filter(|machine| Some(*machine) != except).try_for_each(|machine| {
            let found = self.read(machine, ReadMode::Leader);
            audit::compare("the acknowledged writes that a member serves", found, Some(vec![true; self.keys.len()]))
        })
    }
}
