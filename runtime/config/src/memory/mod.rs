//! The memory budget of a member. Every structure that outside input can make grow has a demand on one [`account`], and
//! its limit is derived from the memory that it is granted. The store gets the remaining balance.
//! `docs/reference/configuration.md` has a table of the resulting limits.

mod account;

pub use account::BudgetExceeded;

use super::ClusterFile;
use account::{
    Demand, MIB,
    Share::{Queue, Table},
};
use iosdb_core::{Capacity, Limits, Options};
use iosdb_server::{ClientLimits, memory_limit};

/// The smallest budget.
pub const MEMORY_MIN: u64 = 128 * MIB;
/// A larger budget is capped at this value, so that no sum overflows.
const MEMORY_MAX: u64 = 1 << 50;
/// The fixed needs of the process. Stacks, fixed-size caches and snapshot blocks take 12 MiB. Hashing one password
/// takes 20 MiB.
const PROGRAM_BYTES: u64 = (12 + 20) * MIB;
/// The working memory of a thread, in messages of the largest size: it decodes one request, and encodes one reply.
const WORKING_MESSAGES: u64 = 8;

/// The limits of a member. Even if all are reached at once, they fit into its budget.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reservations {
    pub options: Options,
    pub clients: ClientLimits,
    pub store: StoreLimits,
}

/// The limits of the store, in bytes. `iosdb_store::Limits` describes the fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreLimits {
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

/// The memory that a store with this quota needs. It is doubled, because a snapshot that is received or written holds
/// up to a second copy, and a quarter is added, because the allocator rounds sizes up by that much.
fn store_bytes(quota: u64) -> u64 {
    (2 * Capacity::memory_for(quota.min(MEMORY_MAX))).div_ceil(4) * 5
}

/// The largest quota whose store fits into `bytes`, by binary search.
fn largest_quota(bytes: u64) -> u64 {
    let bits = (0..MEMORY_MAX.ilog2()).rev().map(|bit| 1 << bit);
    bits.fold(0, |quota, bit| if store_bytes(quota | bit) <= bytes { quota | bit } else { quota })
}

impl ClusterFile {
    /// The budget in bytes. The default leaves an eighth to the program's code, the page cache and sockets.
    pub fn memory_budget(&self) -> u64 {
        self.memory.unwrap_or_else(|| (memory_limit() / 8 * 7).max(MEMORY_MIN)).min(MEMORY_MAX)
    }

    fn demands(&self) -> Uses<Demand> {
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
            store_bytes: exactly(store_bytes(4 * MIB), 1)
                .overridden_by("max_state_bytes", self.max_state_bytes.map(store_bytes)),
            // This never goes below the default, because replies and pages do not shrink with `max_request_bytes`.
            message_bytes: exactly(usual_message as u64, WORKING_MESSAGES)
                .overridden_by("max_request_bytes", changed(message.max(usual_message), usual_message)),
            threads: exactly(0, WORKING_MESSAGES * message.max(usual_message) as u64)
                .overridden_by("threads", changed(self.limits.threads, 0)),
            connections: demand(Table(19), 64, self.limits.connections, ClientLimits::CONNECTION_BYTES as u64)
                .overridden_by("clients_max", self.clients_max.map(|count| count as u64)),
            client_bytes: demand(Table(7), (3 * message * self.limits.threads.max(1)) as u64, self.limits.memory, 1)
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

    /// Divides the budget into limits. Explicit settings are served first, and the defaults adapt to what is left.
    pub fn reservations(&self) -> Result<Reservations, BudgetExceeded> {
        let (granted, balance) = self.demands().reserve(self.memory_budget())?;
        let largest_quota = largest_quota(granted.store_bytes as u64 + balance);
        let capacity = Capacity {
            quota_bytes: self.max_state_bytes.unwrap_or(largest_quota),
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
            capacity: Some(capacity),
            memory_bytes_max: 2 * Capacity::memory_for(largest_quota),
            ..self.options.clone()
        };
        if let Some(bytes) = self.disk {
            options.fit_to_disk_space(bytes);
        }
        let capacity = options.capacity.expect("set above");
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
        Ok(Reservations { options, clients, store })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reservations(settings: &str) -> Result<Reservations, String> {
        let text = format!("[node]\n{settings}\n{}", crate::single_member_file());
        Ok(ClusterFile::parse("ios.toml", &text).map_err(|error| error.message)?.reservations().unwrap())
    }

    #[test]
    fn the_limits_add_up_to_at_most_the_budget() {
        for mebibytes in [128, 224, 1792, 30_000, 1 << 20] {
            for setting in ["", "clients_max = 500", "max_state_bytes = \"12MiB\"", "threads = 1", "reads_max = 9000"] {
                let Reservations { options, clients, store } =
                    reservations(&format!("memory = \"{mebibytes}MiB\"\n{setting}")).unwrap();
                options.check().unwrap();
                let limits = options.limits;
                let capacity = options.capacity.unwrap();
                assert!(Capacity::service_bytes_for(capacity.quota_bytes) <= capacity.service_bytes);
                let queues = limits.queue_bytes + 2 * limits.ready_read_bytes + 2560 * options.reads_max;
                let log = 2 * limits.log_memory_bytes + limits.disk_backlog_bytes + 3 * options.link_bytes;
                let local = (clients.total_memory + options.watch_memory + queues + log) as u64;
                let sessions = u64::from(4096 * capacity.sessions + 2 * capacity.reply_bytes);
                let copies = capacity.service_bytes / 2 * 5 + store.compacted_bytes_max;
                let sum = (PROGRAM_BYTES + local + sessions + copies) / MIB;
                assert!((mebibytes * 2 / 3..mebibytes).contains(&sum), "{sum} of {mebibytes} MiB with {setting}");
            }
        }
    }

    #[test]
    fn the_reference_shows_the_default_limits() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/configuration.md");
        let row = |container: u64| {
            let Reservations { options, clients, store } =
                reservations(&format!("memory = {}", container * MIB / 8 * 7)).unwrap();
            let quota = store.quota_bytes / MIB;
            let sessions = options.capacity.unwrap().sessions;
            let connections = clients.connections;
            let buffers = clients.memory >> 20;
            let watches = options.watch_memory >> 20;
            format!("| {container} MiB | {quota} MiB | {connections} | {buffers} MiB | {sessions} | {watches} MiB |\n")
        };
        let rows = [256, 2048, 8192, 32_768].map(row).concat();
        assert!(std::fs::read_to_string(page).unwrap().contains(&rows), "\n{rows}");
    }

    #[test]
    fn settings_that_overdraw_the_budget_are_named_with_their_cost() {
        let error = reservations("memory = \"1GiB\"\nmax_state_bytes = \"1GiB\"\nclients_max = 1024").unwrap_err();
        let costs = "its budget is 1024 MiB; `max_state_bytes` takes 3265 MiB; `clients_max` takes 40 MiB. Raise";
        assert!(error.contains(costs), "{error}");
        assert!(reservations(&format!("memory = {0}\nmax_state_bytes = {0}\nlength = {0}", i64::MAX)).is_err());
    }
}
