//! What each operation does, and when it counts as done.

use super::{
    client::{Address, Client, HeldLock, Watch, ensure},
    deployment::{KEY_PREFIX, KEYS, PREFIX, key},
    matrix::{Contender, Operation},
};
use crate::BoxError;
use std::{cell::Cell, time::Duration};
use tokio::{
    sync::{Mutex, broadcast},
    task::JoinSet,
    time::{Instant, sleep},
};

const PAGE_KEYS: u32 = 100;
/// Handovers rotate among this many locks, so that a new waiter has more than a second to join the queue of its lock.
const LOCKS: usize = 16;
const EVENTS_MAX: usize = 1 << 15;
/// How long to wait for the first waiters to join their queues, and for a follower to apply all initial writes.
const SETTLING_TIME: Duration = Duration::from_millis(400);

/// The set of clients that is connected to one member, as an application would be.
pub struct Application {
    pub contender: Contender,
    address: Address,
    client: Client,
    /// The client for watches and serializable reads. It sends nothing that needs the leader, so it stays at its member
    /// even if `client` is referred to the leader.
    observer: Client,
    /// The client whose writes cause the watch events. It is connected to the leader, so that a follower does not learn
    /// of the writes early by forwarding them.
    writer: Client,
    /// The prefix of the keys that no other application uses.
    prefix: String,
    lease: i64,
    events: broadcast::Receiver<Vec<u8>>,
    locks: Vec<Mutex<ContendedLock>>,
    handovers: Cell<usize>,
    _watcher: JoinSet<()>,
}

impl Application {
    pub async fn start(contender: Contender, address: Address, leader: &Address) -> Result<Self, BoxError> {
        let client = address.connect().await?;
        let observer = address.connect().await?;
        let writer = leader.connect().await?;
        let prefix = format!("{PREFIX}{:08x}/", fastrand::u32(..));
        // The first write of a client may be slower. `Operation::NewClient` measures that case, so exclude it here.
        writer.put(&key(0)).await?;
        let lease = client.grant_lease().await?;
        let (sender, events) = broadcast::channel(EVENTS_MAX);
        let mut watcher = JoinSet::new();
        watcher.spawn_local(forward_event_keys(observer.watch(&format!("{prefix}events/")).await?, sender));
        let mut locks = JoinSet::new();
        for number in 0..LOCKS {
            locks.spawn_local(ContendedLock::new(client.clone(), format!("{prefix}locks/{number}")));
        }
        let locks = locks.join_all().await.into_iter().map(|lock| lock.map(Mutex::new)).collect::<Result<_, _>>()?;
        sleep(SETTLING_TIME).await;
        let handovers = Cell::new(0);
        Ok(Self {
            contender,
            address,
            client,
            observer,
            writer,
            prefix,
            lease,
            events,
            locks,
            handovers,
            _watcher: watcher,
        })
    }

    /// Performs `operation`, and returns the time at which it completed.
    pub async fn perform(&self, operation: Operation) -> Result<Instant, BoxError> {
        let key = key(fastrand::usize(..KEYS));
        match operation {
            Operation::Put => self.client.put(&key).await?,
            Operation::Transaction => self.client.create(&self.new_key("objects")).await?,
            Operation::Read => self.client.get(&key, false).await?,
            Operation::SerializableRead => self.observer.get(&key, true).await?,
            Operation::Page => self.client.read_page(KEY_PREFIX, PAGE_KEYS).await?,
            Operation::Event => return self.cause_event().await,
            Operation::Grant => _ = self.client.grant_lease().await?,
            Operation::Refresh => self.client.refresh_lease(self.lease).await?,
            Operation::Handover => {
                let number = self.handovers.replace(self.handovers.get() + 1);
                return self.locks[number % LOCKS].lock().await.hand_over().await;
            }
            Operation::Login => self.address.log_in(&key).await?,
            Operation::NewClient => {
                let client = self.address.connect().await?;
                return client.put(&key).await.map(|()| Instant::now());
            }
        }
        Ok(Instant::now())
    }

    async fn cause_event(&self) -> Result<Instant, BoxError> {
        let key = self.new_key("events");
        let mut events = self.events.resubscribe();
        let arrival = async {
            while events.recv().await? != key.as_bytes() {}
            Ok(Instant::now())
        };
        Ok(tokio::try_join!(arrival, self.writer.put(&key))?.0)
    }

    fn new_key(&self, dir: &str) -> String {
        format!("{}{dir}/{:016x}", self.prefix, fastrand::u64(..))
    }
}

/// Forwards the keys of the watch's events to `events`. If the watch fails, the channel closes, so that all later
/// `Operation::Event`s fail.
async fn forward_event_keys(mut watch: Watch, events: broadcast::Sender<Vec<u8>>) {
    loop {
        match watch.next().await {
            Ok(keys) => keys.into_iter().for_each(|key| drop(events.send(key))),
            Err(error) => return eprintln!("a watch has failed: {error}"),
        }
    }
}

/// A lock with a holder and one waiter.
struct ContendedLock {
    client: Client,
    name: String,
    holder: Option<HeldLock>,
    waiter: JoinSet<Result<HeldLock, BoxError>>,
}

impl ContendedLock {
    async fn new(client: Client, name: String) -> Result<Self, BoxError> {
        let holder = Some(client.clone().lock(name.clone()).await?);
        let mut lock = Self { client, name, holder, waiter: JoinSet::new() };
        lock.add_waiter();
        Ok(lock)
    }

    fn add_waiter(&mut self) {
        self.waiter.spawn_local(self.client.clone().lock(self.name.clone()));
    }

    async fn hand_over(&mut self) -> Result<Instant, BoxError> {
        let holder = self.holder.take().ok_or("an earlier handover has failed")?;
        ensure(self.waiter.try_join_next().transpose()?.transpose()?.is_none(), "a lock has two holders")?;
        let acquisition = async {
            let next = self.waiter.join_next().await.expect("a held lock has a waiter")??;
            Ok((next, Instant::now()))
        };
        let ((next, acquired_at), ()) = tokio::try_join!(acquisition, holder.release())?;
        self.holder = Some(next);
        self.add_waiter();
        Ok(acquired_at)
    }
}
