//! The memory budget of a member. Every structure that outside input can make grow has a demand on one [`account`], and
//! its limit is derived from the memory that it is granted. The store gets the remaining balance.
//! `docs/reference/configuration.md` has a table of the resulting limits.
//!
//! The snapshots of the store need only [a small reserve](capacity), and connections, buffers and watches share
//! [one pool](ClientLimits::pool) with the data. The snapshots of an embedded service, and those of the store at
//! feature level 1, need memory for a second copy of the state. Those services have a smaller quota.

mod account;
mod capacity;
mod sizing;

pub use account::BudgetExceeded;

use super::ClusterFile;
use account::{
    Demand, MIB,
    Share::{Queue, Table},
};
use capacity::{SnapshotNeeds, snapshot_reserve};
use iosdb_core::{Capacity, Limits, Options};
use iosdb_server::{ClientLimits, has_container_memory_limit, memory_limit};

/// The smallest budget.
pub const MEMORY_MIN: u64 = 128 * MIB;
/// A larger budget is capped at this value, so that no sum overflows.
const MEMORY_MAX: u64 = 1 << 50;
/// The smallest default quota of the store.
const QUOTA_MIN: u64 = MIB;
/// The fixed needs of the process. Stacks, fixed-size caches and snapshot blocks take 12 MiB. Hashing one password
/// takes 20 MiB.
const PROGRAM_BYTES: u64 = (12 + 20) * MIB;
/// The working memory of a thread, in messages of the largest size: it decodes one request, and encodes one reply.
const WORKING_MESSAGES: u64 = 8;

/// Even when the data has its maximum size, the clients' pool keeps a third of what connections, buffers and watches
/// could use together, up to this many bytes.
const POOL_RESERVE_MAX: u64 = 192 * MIB;
const POOL_RESERVE_DIVISOR: u64 = 3;
/// The smallest limit on the number of connections.
const CONNECTIONS_MIN: u64 = 64;
/// A container leaves at most this many bytes, plus a 32nd of its limit, to the program's code, the page cache and
/// sockets. Those do not grow in proportion to the data.
const CONTAINER_HEADROOM_BYTES: u64 = 128 * MIB;
const CONTAINER_HEADROOM_DIVISOR: u64 = 32;

/// The limits of a member. Whatever its clients do, it stays within its budget.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reservations {
    pub options: Options,
    pub clients: ClientLimits,
    pub store: StoreLimits,
}

/// The limits of the store, in bytes. `iosdb_store::Limits` describes the fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreLimits {
    /// The quota at the newest feature level, which is that of a new or restored cluster.
    pub quota_bytes: u64,
    pub request_bytes_max: usize,
    pub compacted_bytes_max: u64,
}

/// Declares the struct `Uses`, with one field for each use of memory. It holds either the demands, or the number of
/// units that each is granted.
macro_rules! demands {
    ($($name:ident),*) => {
        struct Uses<T> { $($name: T),* }

        impl Uses<Demand> {
            /// Returns the number of units that each demand is granted, and the remaining balance in bytes.
            fn reserve(self, budget: u64) -> Result<(Uses<usize>, u64), BudgetExceeded> {
                let ([$($name),*], balance) = account::reserve(budget, PROGRAM_BYTES, [$(self.$name),*])?;
                Ok((Uses { $($name: usize::try_from($name).unwrap_or(usize::MAX)),* }, balance))
            }
        }
    };
}

demands! {
    store_bytes, message_bytes, threads, connections, client_bytes, watch_bytes, sessions, reply_bytes, commands,
    command_bytes, reads, read_bytes, batches, log_bytes, disk_bytes, link_bytes, compacted_bytes
}

#[derive(Clone, Copy)]
struct Budget {
    total: u64,
    /// The part of `total` from which the shares are taken. A large container has more, because it needs less headroom
    /// than a machine. All of that surplus goes to the store's data.
    shared: u64,
}

/// The result of dividing a budget.
struct Division {
    granted: Uses<usize>,
    /// The bytes that no other use is granted.
    service_bytes: u64,
}

/// The default budget on a machine with this much memory. The rest is left to other programs and to the kernel.
fn machine_budget(memory: u64) -> u64 {
    (memory / 8 * 7).clamp(MEMORY_MIN, MEMORY_MAX)
}

/// The default budget in a container with this memory limit.
fn container_budget(limit: u64) -> u64 {
    let headroom = CONTAINER_HEADROOM_BYTES + limit / CONTAINER_HEADROOM_DIVISOR;
    limit.saturating_sub(headroom).clamp(machine_budget(limit), MEMORY_MAX)
}

impl ClusterFile {
    /// The budget in bytes.
    pub fn memory_budget(&self) -> u64 {
        match self.memory {
            Some(bytes) => bytes.min(MEMORY_MAX),
            None if has_container_memory_limit() => container_budget(memory_limit()),
            None => machine_budget(memory_limit()),
        }
    }

    /// The budget that a machine or container with `limit` bytes of memory has at least, unless `memory` is set.
    pub fn default_memory_budget(limit: u64) -> u64 {
        machine_budget(limit)
    }

    fn budget(&self) -> Budget {
        let total = self.memory_budget();
        Budget { total, shared: if self.memory.is_some() { total } else { machine_budget(memory_limit()) } }
    }

    /// Divides `budget` so that a service with these `needs` has at least `quota`, if that is given.
    fn divide(&self, budget: u64, needs: SnapshotNeeds, quota: Option<u64>) -> Result<Division, BudgetExceeded> {
        let (granted, balance) = self.demands(needs, quota).reserve(budget)?;
        Ok(Division { service_bytes: granted.store_bytes as u64 + balance, granted })
    }

    fn demands(&self, needs: SnapshotNeeds, quota: Option<u64>) -> Uses<Demand> {
        let options = &self.options;
        let default = Options::default();
        let limits = Limits::DEFAULT;
        let demand = |share, min: u64, max: usize, unit_bytes| Demand::new(share, min..=max as u64, unit_bytes);
        let exactly = |units, unit_bytes| Demand::new(Table(0), units..=units, unit_bytes);
        let changed = |value: usize, default: usize| (value != default).then_some(value as u64);
        let message = self.limits.message_bytes();
        let usual_message = ClientLimits::default().message_bytes();
        let batch = message.max(options.max_batch_bytes) as u64;
        // At least two peers are assumed, because a single member may get peers later.
        let peers = self.members.len().max(3) as u64 - 1;
        Uses {
            store_bytes: exactly(needs.memory_for(4 * MIB), 1)
                .overridden_by("max_state_bytes", quota.map(|quota| needs.memory_for(quota))),
            // This never goes below the default, because replies and pages do not shrink with `max_request_bytes`.
            message_bytes: exactly(usual_message as u64, WORKING_MESSAGES)
                .overridden_by("max_request_bytes", changed(message.max(usual_message), usual_message)),
            threads: exactly(0, WORKING_MESSAGES * message.max(usual_message) as u64)
                .overridden_by("threads", changed(self.limits.threads, 0)),
            connections: demand(
                Table(19),
                CONNECTIONS_MIN,
                self.limits.connections,
                ClientLimits::CONNECTION_BYTES as u64,
            )
            .overridden_by("clients_max", self.clients_max.map(|count| count as u64)),
            client_bytes: demand(Table(7), self.buffer_bytes_min(), self.limits.memory, 1)
                .overridden_by("clients_memory", self.clients_memory.map(|bytes| bytes as u64)),
            watch_bytes: demand(Table(4), MIB, options.watch_memory, 1),
            sessions: demand(Table(4), 256, limits.sessions, 4 << 10),
            // Counted twice: for the sessions' reply cache, and for the current batch.
            reply_bytes: demand(Queue(2), MIB, limits.cached_reply_bytes, 2),
            commands: demand(Queue(1), 1024, default.queue_max, 160)
                .overridden_by("queue_max", changed(options.queue_max, default.queue_max)),
            command_bytes: demand(Queue(3), batch, limits.queue_bytes, 1),
            // A slot in the read queue costs at most 2.5 KiB, because long reads are allowed fewer slots. With
            // `participant_read` the cost doubles, because quorum reads have their own queue.
            reads: demand(Queue(4), 256, default.reads_max, 2560 << u8::from(options.participant_read))
                .overridden_by("reads_max", changed(options.reads_max, default.reads_max)),
            // Counted twice, because slow clients have their own queue.
            read_bytes: demand(Queue(1), MIB / 2, limits.ready_read_bytes, 2),
            // A batch that is only on the disk keeps its digest and its location in memory.
            batches: demand(Table(2), 1 << 14, default.length as usize, 48)
                .overridden_by("length", changed(options.length as usize, default.length as usize)),
            // Counted three times: a follower that catches up holds twice the limit, and the rest is the overhead of
            // small batches.
            log_bytes: demand(Queue(3), MIB, limits.log_memory_bytes, 3),
            disk_bytes: demand(Queue(2), batch, limits.disk_backlog_bytes, 1),
            // Counted once for each peer, and once more for the commands in flight.
            link_bytes: demand(Queue(6), (2 * batch).max(MIB), options.link_bytes, peers + 1),
            compacted_bytes: demand(Queue(2), MIB, 32 << 20, 1),
        }
    }

    fn buffer_bytes_min(&self) -> u64 {
        (self.limits.buffer_bytes_min() * self.limits.threads.max(1)) as u64
    }

    /// Returns the bytes that connections, buffers and watches could use together, and the part of them that stays
    /// reserved when the data has its maximum size. Watches and explicit settings are always reserved in full.
    fn pool_bytes(&self, granted: &Uses<usize>) -> (u64, u64) {
        let connection_bytes = |count: u64| count * ClientLimits::CONNECTION_BYTES as u64;
        let watches = granted.watch_bytes as u64;
        let most = connection_bytes(granted.connections as u64) + granted.client_bytes as u64 + watches;
        let connections =
            self.clients_max.map_or(CONNECTIONS_MIN * granted.threads.max(1) as u64, |count| count as u64);
        let buffers = self.clients_memory.map_or(0, |bytes| bytes as u64).max(self.buffer_bytes_min());
        let needed = connection_bytes(connections) + buffers + watches;
        (most, needed.max((most / POOL_RESERVE_DIVISOR).min(POOL_RESERVE_MAX)))
    }

    /// The largest quota of the store, given the limits of all other uses. `surplus_bytes` is the part of the budget
    /// that `division` does not cover.
    fn store_quota(&self, division: &Division, surplus_bytes: u64) -> u64 {
        let (pooled, reserved) = self.pool_bytes(&division.granted);
        let bytes = division.service_bytes + surplus_bytes + pooled;
        SnapshotNeeds::Reserve.largest_quota(bytes.saturating_sub(reserved))
    }

    /// Returns the division for the store, and the largest quota that it allows. The other uses keep their default
    /// shares, unless the operator's quota needs their memory.
    fn divide_for_store(&self, budget: Budget) -> Result<(Division, u64), BudgetExceeded> {
        if let Ok(division) = self.divide(budget.shared, SnapshotNeeds::Reserve, Some(QUOTA_MIN)) {
            let quota = self.store_quota(&division, budget.total - budget.shared);
            if self.max_state_bytes.is_none_or(|setting| setting <= quota) {
                return Ok((division, quota));
            }
        }
        let division = self.divide(budget.total, SnapshotNeeds::Reserve, self.max_state_bytes)?;
        let quota = self.store_quota(&division, 0);
        Ok((division, quota))
    }

    /// The largest quota of the store at feature level 1. A setting that leaves no memory for a second copy of the
    /// state takes effect only at a higher level.
    fn first_level_quota(&self, budget: Budget) -> u64 {
        let divide = |quota| self.divide(budget.shared, SnapshotNeeds::SecondCopy, quota);
        let division = divide(self.max_state_bytes.filter(|_| !self.is_quota_from_flag)).or_else(|_| divide(None));
        division.map_or(0, |division| SnapshotNeeds::SecondCopy.largest_quota(division.service_bytes))
    }

    /// Divides the budget into limits for the store. Explicit settings are served first, and the defaults adapt to what
    /// is left.
    pub fn reservations(&self) -> Result<Reservations, BudgetExceeded> {
        self.reservations_within(self.budget())
    }

    fn reservations_within(&self, budget: Budget) -> Result<Reservations, BudgetExceeded> {
        let (division, quota) = self.divide_for_store(budget)?;
        let first_level_quota = self.first_level_quota(budget).min(quota).max(QUOTA_MIN);
        let mut reserved = self.limits_for(&division.granted, first_level_quota, Some(quota));

        let data_bytes = Capacity::service_bytes_for(quota) + snapshot_reserve(quota);
        let (_, pool_reserve) = self.pool_bytes(&division.granted);
        let to_usize = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        reserved.options.memory_bytes_max = data_bytes;
        reserved.options.limits.snapshot_memory_bytes = to_usize(data_bytes);
        reserved.options.catch_up_bytes = snapshot_reserve(quota);
        reserved.clients.pool = to_usize(ClientLimits::with_allocator_overhead(data_bytes) + pool_reserve);
        reserved.clients.history_bytes_min = Capacity::history_bytes_min(quota);
        Ok(reserved)
    }

    /// Like [`ClusterFile::reservations`], for a service whose snapshots hold a whole copy of its state.
    pub fn reservations_for_copies(&self) -> Result<Reservations, BudgetExceeded> {
        let division = self.divide(self.budget().shared, SnapshotNeeds::SecondCopy, self.max_state_bytes)?;
        let quota = SnapshotNeeds::SecondCopy.largest_quota(division.service_bytes);
        let mut reserved = self.limits_for(&division.granted, quota, None);
        reserved.options.memory_bytes_max = 2 * Capacity::memory_for(quota);
        reserved.options.limits.snapshot_memory_bytes =
            usize::try_from(reserved.options.memory_bytes_max).unwrap_or(usize::MAX);
        Ok(reserved)
    }

    /// The limits that follow from the granted memory, and from the largest quotas that fit below and at level 2.
    fn limits_for(&self, granted: &Uses<usize>, largest_quota: u64, upgraded_quota: Option<u64>) -> Reservations {
        let capacity_for = |largest_quota: u64| Capacity {
            quota_bytes: self.max_state_bytes.map_or(largest_quota, |setting| setting.min(largest_quota)),
            service_bytes: Capacity::service_bytes_for(largest_quota),
            sessions: granted.sessions as u32,
            reply_bytes: granted.reply_bytes as u32,
            quota_setting: self.max_state_bytes.unwrap_or(u64::MAX),
            is_left_out: false,
        };
        let mut options = Options {
            queue_max: granted.commands,
            reads_max: granted.reads,
            watch_memory: granted.watch_bytes,
            link_bytes: granted.link_bytes,
            length: granted.batches as u64,
            limits: Limits {
                log_memory_bytes: granted.log_bytes,
                queue_bytes: granted.command_bytes,
                disk_backlog_bytes: granted.disk_bytes,
                ready_read_bytes: granted.read_bytes,
                ..self.options.limits
            },
            capacity: Some(capacity_for(largest_quota)),
            upgraded_capacity: upgraded_quota.map(capacity_for),
            ..self.options.clone()
        };
        if let Some(bytes) = self.disk {
            options.fit_to_disk_space(bytes);
        }
        let capacity = options.upgraded_capacity.or(options.capacity).expect("set above");
        let connection_bytes = granted.connections * ClientLimits::CONNECTION_BYTES;
        let with_borrowed_bytes = (granted.client_bytes + connection_bytes / 3 * 2).min(self.limits.memory);
        let gateways = self.members.len().max(1) * granted.threads.max(1);
        let clients = ClientLimits {
            connections: granted.connections,
            memory: self.clients_memory.unwrap_or(with_borrowed_bytes),
            total_memory: granted.client_bytes + connection_bytes,
            resident_memory: self.memory_budget(),
            // Half of the cluster's sessions are left for native clients.
            sessions: (granted.sessions / 2 / gateways).clamp(1, self.limits.sessions),
            ..self.limits
        };
        let store = StoreLimits {
            request_bytes_max: self.limits.message_bytes().min(granted.message_bytes),
            quota_bytes: capacity.quota_bytes,
            compacted_bytes_max: granted.compacted_bytes as u64,
        };
        Reservations { options, clients, store }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reservations(settings: &str) -> Result<Reservations, String> {
        let text = format!("[node]\n{settings}\n{}", crate::single_member_file());
        Ok(ClusterFile::parse("ios.toml", &text).map_err(|error| error.message)?.reservations().unwrap())
    }

    /// The limits in a container of this size, without any setting.
    fn in_container(mebibytes: u64) -> Reservations {
        let file = ClusterFile::parse("ios.toml", &crate::single_member_file()).unwrap();
        let limit = mebibytes * MIB;
        file.reservations_within(Budget { total: container_budget(limit), shared: machine_budget(limit) }).unwrap()
    }

    #[test]
    fn the_limits_add_up_to_at_most_the_budget() {
        for mebibytes in [128, 224, 1792, 30_000, 1 << 20] {
            let larger_quota = format!("max_state_bytes = \"{}MiB\"", (mebibytes - 100) * 2 / 5);
            let settings = [
                "",
                "clients_max = 500",
                "max_state_bytes = \"12MiB\"",
                &larger_quota,
                "threads = 1",
                "reads_max = 9000",
            ];
            for setting in settings {
                let Reservations { options, clients, store } =
                    reservations(&format!("memory = \"{mebibytes}MiB\"\n{setting}")).unwrap();
                options.check().unwrap();
                let limits = options.limits;
                let capacity = options.upgraded_capacity.unwrap();
                assert!(Capacity::service_bytes_for(capacity.quota_bytes) <= capacity.service_bytes);
                assert!(capacity.service_bytes + 12 * MIB <= limits.snapshot_memory_bytes as u64);
                assert!(options.capacity.unwrap().service_bytes <= capacity.service_bytes);
                let queues = limits.queue_bytes + 2 * limits.ready_read_bytes + 2560 * options.reads_max;
                let log = 2 * limits.log_memory_bytes + limits.disk_backlog_bytes + 3 * options.link_bytes;
                let sessions = u64::from(4096 * capacity.sessions + 2 * capacity.reply_bytes);
                let tables = ClientLimits::with_allocator_overhead(capacity.service_bytes / 16);
                let service = sessions + tables + store.compacted_bytes_max;
                let total = PROGRAM_BYTES + (clients.pool + queues + log) as u64 + service;
                assert!(total <= mebibytes * MIB, "{mebibytes} MiB, {setting}: {total}");

                let node_bytes = limits.snapshot_memory_bytes / 4 * 5 + options.watch_memory;
                let connections = if setting.starts_with("clients_max") { 500 } else { 64 };
                let clients_need = clients.buffer_bytes_min() + connections * ClientLimits::CONNECTION_BYTES;
                assert!(node_bytes + clients_need <= clients.pool, "{mebibytes} MiB, {setting}");
            }
        }
    }

    #[test]
    fn the_default_quota_is_a_third_to_a_half_of_a_container() {
        for (mebibytes, percent) in [(512, 33), (2048, 40), (6144, 50)] {
            let quota = in_container(mebibytes).store.quota_bytes;
            assert!(quota * 100 >= percent * mebibytes * MIB, "{mebibytes} MiB: {} MiB", quota / MIB);
        }
    }

    /// A full cluster would otherwise reject writes after a rolling upgrade.
    #[test]
    fn no_quota_is_lower_than_in_the_previous_release() {
        for (container, previous_first_level, previous) in
            [(256, 26, 62), (512, 73, 176), (2048, 349, 862), (6144, 1137, 3074), (32_768, 7952, 18_739)]
        {
            let Reservations { options, store, .. } = in_container(container);
            assert!(options.capacity.unwrap().quota_bytes >= previous_first_level * MIB, "{container} MiB");
            assert!(store.quota_bytes >= previous * MIB, "{container} MiB");
        }
    }

    #[test]
    fn etcds_flag_does_not_raise_the_quota_of_level_1() {
        let file = ClusterFile { memory: Some(448 * MIB), ..ClusterFile::default() };
        let quotas = |file: &ClusterFile| {
            let options = file.reservations().unwrap().options;
            [options.capacity, options.upgraded_capacity].map(|capacity| capacity.unwrap().quota_bytes)
        };
        let with_flag = ClusterFile { max_state_bytes: Some(100 * MIB), is_quota_from_flag: true, ..file.clone() };
        assert_eq!(quotas(&with_flag), [quotas(&file)[0], 100 * MIB]);
    }

    #[test]
    fn the_reference_shows_the_default_limits() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/configuration.md");
        let row = |container: u64| {
            let Reservations { options, clients, store } = in_container(container);
            let quota = store.quota_bytes / MIB;
            let first_quota = options.capacity.unwrap().quota_bytes / MIB;
            let sessions = options.capacity.unwrap().sessions;
            let connections = clients.connections;
            let buffers = clients.memory >> 20;
            let watches = options.watch_memory >> 20;
            let quotas = format!("{quota} MiB | {first_quota} MiB");
            format!("| {container} MiB | {quotas} | {connections} | {buffers} MiB | {sessions} | {watches} MiB |\n")
        };
        let rows = [256, 512, 2048, 6144, 32_768].map(row).concat();
        assert!(std::fs::read_to_string(page).unwrap().contains(&rows), "\n{rows}");
    }

    #[test]
    fn settings_that_overdraw_the_budget_are_named_with_their_cost() {
        let error = reservations("memory = \"1GiB\"\nmax_state_bytes = \"1GiB\"\nclients_max = 1024").unwrap_err();
        let costs = "its budget is 1024 MiB; `max_state_bytes` takes 1713 MiB; `clients_max` takes 40 MiB. By";
        assert!(error.contains(costs), "{error}");
        assert!(reservations(&format!("memory = {0}\nmax_state_bytes = {0}\nlength = {0}", i64::MAX)).is_err());
    }
}
