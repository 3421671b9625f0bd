//! An open-loop load generator: it starts each operation when it is due, whether or not earlier ones have completed.

use super::{
    client::with_timeout,
    matrix::{Contender, Operation},
    operations::Application,
};
use crate::BoxError;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use std::{cell::Cell, iter, os::fd::OwnedFd, rc::Rc, slice, time::Duration};
use tokio::{
    io::{Interest, unix::AsyncFd},
    task::JoinSet,
    time::{Instant, sleep},
};

/// Up to this rate, the operations of the contenders are interleaved. At higher rates the contenders would disturb each
/// other, so they run one after the other.
const INTERLEAVED_RATE_MAX: u32 = 10;
/// The minimum number of times that each operation occurs in the mix.
const SAMPLES_MIN: usize = 4;
/// The highest rate of each expensive operation, per second. At a higher rate, a small machine would be overloaded.
const RARE_RATE_MAX: usize = 10;
const LOGINS: usize = 3;
const LOGIN_PAUSE: Duration = Duration::from_millis(40);
/// etcd writes to its database up to 100 ms after a request. The pause keeps that write from slowing the next
/// contender.
const PAUSE_BETWEEN_CONTENDERS: Duration = Duration::from_millis(110);

pub type Sample = (Contender, Operation, Result<Duration, BoxError>);

/// Runs the mix of `operations` once for each application. If `operations` includes logins, a second pass measures
/// them.
pub async fn run_round(
    applications: &[Rc<Application>],
    operations: &[Operation],
    rate: u32,
) -> Result<Vec<Sample>, BoxError> {
    let mix = shuffled_operations(operations, rate as usize);
    let mut samples = Vec::new();
    for group in applications.chunks(if rate <= INTERLEAVED_RATE_MAX { applications.len() } else { 1 }) {
        samples.extend(generate_load(group, mix.iter().copied(), rate).await?);
        sleep(PAUSE_BETWEEN_CONTENDERS).await;
    }
    if operations.contains(&Operation::Login) {
        for application in applications {
            samples.extend(measure_logins_under_load(application, &mix, rate).await?);
            sleep(PAUSE_BETWEEN_CONTENDERS).await;
        }
    }
    // The mix may have been padded with puts that were not requested. Keep only their failures.
    samples.retain(|(_, operation, outcome)| operations.contains(operation) || outcome.is_err());
    Ok(samples)
}

/// Returns the operations of one pass in random order. They last at least a second at `rate`, and include no login.
fn shuffled_operations(operations: &[Operation], rate: usize) -> Vec<Operation> {
    use Operation::{Handover, NewClient, Page, Refresh};
    let is_rare = |operation: &Operation| matches!(operation, Page | Refresh | Handover | NewClient);
    let (rare, mut common): (Vec<_>, Vec<_>) =
        operations.iter().copied().filter(|operation| *operation != Operation::Login).partition(is_rare);
    if common.is_empty() {
        common.push(Operation::Put);
    }
    let kinds = rare.len() + common.len();
    let length = rate.max(kinds * SAMPLES_MIN);
    let rare = rare.repeat(RARE_RATE_MAX.min(length / kinds));
    let mut mix: Vec<_> = rare.into_iter().chain(common.into_iter().cycle()).take(length).collect();
    fastrand::shuffle(&mut mix);
    mix
}

/// Measures consecutive logins while the mix runs. Password hashing slows the mix down, so only its failures are
/// recorded.
async fn measure_logins_under_load(
    application: &Rc<Application>,
    mix: &[Operation],
    rate: u32,
) -> Result<Vec<Sample>, BoxError> {
    let is_done = Cell::new(false);
    let mut samples = Vec::new();
    let logins = async {
        for _ in 0..LOGINS {
            sleep(LOGIN_PAUSE).await;
            samples.push(time_operation(application.clone(), Operation::Login, Instant::now()).await);
        }
        is_done.set(true);
    };
    // The load is finite, because otherwise slow logins and a growing backlog would prolong each other.
    let operations = mix.repeat(2).into_iter().take_while(|_| !is_done.get());
    let (load, ()) = tokio::join!(generate_load(slice::from_ref(application), operations, rate), logins);
    samples.extend(load?.into_iter().filter(|(.., outcome)| outcome.is_err()));
    Ok(samples)
}

/// Lets each application perform `operations` at `rate`.
async fn generate_load(
    applications: &[Rc<Application>],
    operations: impl Iterator<Item = Operation>,
    rate: u32,
) -> Result<Vec<Sample>, BoxError> {
    let mean_gap = Duration::from_secs(1) / rate / applications.len() as u32;
    let timer = Timer::new()?;
    let mut tasks = JoinSet::new();
    let mut due_at = Instant::now();
    let mut woke_at = Instant::now();
    for (operation, application) in operations.flat_map(|operation| iter::repeat(operation).zip(applications)) {
        // Randomize the gaps, because fixed gaps could stay in phase with the servers' timers.
        due_at += mean_gap.mul_f64(0.5 + fastrand::f64());
        if due_at > Instant::now() {
            timer.sleep_until(due_at).await?;
            woke_at = Instant::now();
        }
        // Measure from the wake-up, so that a late timer does not count as latency of the server.
        tasks.spawn_local(time_operation(application.clone(), operation, due_at.max(woke_at)));
    }
    Ok(tasks.join_all().await)
}

async fn time_operation(application: Rc<Application>, operation: Operation, due_at: Instant) -> Sample {
    let done_at = with_timeout(application.perform(operation)).await;
    (application.contender, operation, done_at.map(|done_at| done_at - due_at))
}

/// A precise timer. Those of tokio round up to milliseconds, which would send 1,000 requests a second in bursts.
struct Timer(AsyncFd<OwnedFd>);

impl Timer {
    #[expect(deprecated, reason = "the replacement is unsafe, and an owned descriptor cannot dangle")]
    fn new() -> Result<Self, BoxError> {
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        Ok(Self(AsyncFd::with_interest(timer, Interest::READABLE)?))
    }

    async fn sleep_until(&self, due_at: Instant) -> Result<(), BoxError> {
        // Zero would disarm the timer.
        let it_value = due_at.duration_since(Instant::now()).max(Duration::from_nanos(1)).try_into()?;
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
        self.0.async_io(Interest::READABLE, |timer| Ok(rustix::io::read(timer, &mut [0; 8])?)).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ValueEnum;

    #[test]
    fn mix_has_every_operation_but_login() {
        let counts = |operations, rate| -> Vec<usize> {
            let mix = shuffled_operations(operations, rate);
            Operation::value_variants()
                .iter()
                .map(|kind| mix.iter().filter(|operation| *operation == kind).count())
                .collect()
        };
        assert_eq!(counts(Operation::value_variants(), 10), [4, 4, 4, 4, 4, 4, 4, 4, 4, 0, 4]);
        assert_eq!(counts(Operation::value_variants(), 1000), [160, 160, 160, 160, 10, 160, 160, 10, 10, 0, 10]);
        assert_eq!(counts(&[Operation::Handover], 1000), [990, 0, 0, 0, 0, 0, 0, 0, 10, 0, 0]);
    }
}
