//! Monitors the members under load. On request, also kills and restarts the leader.

use super::{
    Run, reads,
    report::{MIB, PhaseCost, Sample},
};
use crate::{
    BoxError,
    cluster::send_and_read_to_end,
    disk::Disk,
    etcd::{self, RANGE},
    servers::{Servers, cpu_time_us, number_after},
};
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLES_PER_PROGRESS_LINE: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const DOWNTIME: Duration = Duration::from_secs(10);
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);

pub struct Monitor {
    pub run: Arc<Run>,
    pub servers: Servers,
    pub disk: Disk,
}

impl Monitor {
    /// Runs one phase of the benchmark, and takes a sample every second. With `kill`, kills the leader halfway through,
    /// and restarts that member later.
    pub async fn run_phase(
        &mut self,
        label: &str,
        kill: bool,
        phase: impl Future<Output = Result<(), BoxError>>,
    ) -> Result<(PhaseCost, Vec<Sample>), BoxError> {
        let start = Instant::now();
        let usage = self.servers.usage()?;
        let client_cpu_us = cpu_time_us("self")?;
        let disk_bytes = self.disk.bytes_written();
        let mut phase = pin!(phase);
        let mut samples = Vec::new();
        let mut killed_member = None;
        let mut ticks = interval_at(start + SAMPLE_INTERVAL, SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut kill_at = pin!(sleep(self.run.duration / 2));
        let mut restart_at = pin!(sleep(self.run.duration / 2 + DOWNTIME.min(self.run.duration / 8)));
        let mut will_kill = kill;
        loop {
            tokio::select! {
                outcome = &mut phase => break outcome?,
                _ = ticks.tick() => {
                    samples.push(self.sample(start));
                    print_progress(label, &samples);
                }
                () = &mut kill_at, if will_kill => {
                    will_kill = false;
                    killed_member = Some(self.kill_leader()?);
                }
                () = &mut restart_at, if killed_member.is_some() => {
                    self.restart(killed_member.take().expect("a member was killed"))?;
                }
            }
        }
        // The last partial second may have too few writes for a percentile, so merge it with the previous sample.
        let mut last = self.sample(start);
        if let Some(previous) = samples.pop() {
            last.p99_ms = last.p99_ms.max(previous.p99_ms);
            last.lag_p99_ms = last.lag_p99_ms.max(previous.lag_p99_ms);
        }
        samples.push(last);
        let after = self.servers.usage()?;
        let mut stats = self.run.stats();
        for member in (0..self.run.members.len()).filter(|member| self.servers.memory(*member).current_bytes == 0) {
            stats.record_failure("members that have exited", self.servers.last_log_lines(member).join(" <- "));
        }
        let cost = PhaseCost {
            seconds: start.elapsed().as_secs_f64(),
            writes: std::mem::take(&mut stats.write_count) as f64,
            put_bytes: std::mem::take(&mut stats.put_bytes) as f64,
            elections: std::mem::take(&mut stats.elections),
            servers_cpu_us: (after.cpu_us - usage.cpu_us) as f64,
            client_cpu_us: (cpu_time_us("self")? - client_cpu_us) as f64,
            written_bytes: after.written_bytes.saturating_sub(usage.written_bytes) as f64,
            disk_bytes: self.disk.bytes_written().zip(disk_bytes).map_or(f64::NAN, |(after, before)| after - before),
        };
        Ok((cost, samples))
    }

    fn sample(&self, start: Instant) -> Sample {
        let memory = [0, 1, 2].map(|member| self.servers.memory(member));
        let mut stats = self.run.stats();
        for (peak, resident) in stats.peak_memory.iter_mut().zip(memory) {
            *peak = resident.peak_bytes.max(*peak);
        }
        Sample {
            second: start.elapsed().as_secs_f64(),
            writes: stats.write_count,
            p99_ms: stats.writes.take_recent_p99_ms(),
            lag_p99_ms: stats.watch_lag.take_recent_p99_ms(),
            memory: memory.map(|resident| resident.current_bytes),
            history_bytes: stats.history_bytes,
        }
    }

    fn kill_leader(&mut self) -> Result<usize, BoxError> {
        let mut stats = self.run.stats();
        eprintln!("killing member {}, the leader", stats.leader);
        stats.is_election_expected = true;
        self.servers.kill(stats.leader)?;
        Ok(stats.leader)
    }

    fn restart(&mut self, member: usize) -> Result<(), BoxError> {
        self.servers.restart(member)?;
        self.run.stats().restarted = Some((member, Instant::now()));
        Ok(())
    }
}

fn print_progress(label: &str, samples: &[Sample]) {
    if !samples.len().is_multiple_of(SAMPLES_PER_PROGRESS_LINE) {
        return;
    }
    let (earlier, recent) = samples.split_at(samples.len() - SAMPLES_PER_PROGRESS_LINE);
    let (writes, second) = earlier.last().map_or((0, 0.0), |sample| (sample.writes, sample.second));
    let last = &recent[recent.len() - 1];
    let worst = |value: fn(&Sample) -> f64| recent.iter().map(value).fold(f64::NAN, f64::max);
    eprintln!(
        "{label}, {:.0} s: {:.0} writes/s; p99 of the worst second {:.1} ms, watch lag {:.1} ms; RSS {:?} MiB",
        last.second,
        (last.writes - writes) as f64 / (last.second - second),
        worst(|sample| sample.p99_ms),
        worst(|sample| sample.lag_p99_ms),
        last.memory.map(|bytes| bytes / MIB),
    );
}

/// Polls a member forever: whether it leads, the size of its history, and whether it has recovered from a restart.
pub async fn poll_member(run: Arc<Run>, member: usize, is_ios: bool) {
    let mut grpc = run.client.member(member);
    loop {
        let restarted = run.stats().restarted.filter(|(number, _)| *number == member);
        if let Some((_, restarted_at)) = restarted {
            let get = etcd::call::<_, ()>(&mut grpc, RANGE, reads::heartbeat_request(0, 0));
            if let Ok(Ok(())) = timeout(SAMPLE_INTERVAL, get).await {
                let mut stats = run.stats();
                stats.restarted = None;
                stats.restart_time = Some(restarted_at.elapsed());
            }
            sleep(POLL_INTERVAL).await;
            continue;
        }
        let Ok(status) = etcd::status(&mut grpc).await else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        if status.header.member == status.leader {
            run.stats().record_leader(member, status.raft_term);
        }
        if is_ios {
            let metrics =
                send_and_read_to_end(run.members[member], "GET /metrics HTTP/1.0\r\n\r\n").await.unwrap_or_default();
            run.stats().history_bytes[member] = number_after(&metrics, "ios_history_bytes");
        }
        sleep(SAMPLE_INTERVAL).await;
    }
}

/// Waits until the restarted member responds again.
pub async fn wait_for_restart(run: &Run) {
    while run.stats().restarted.is_some_and(|(_, restarted_at)| restarted_at.elapsed() < RESTART_TIMEOUT) {
        sleep(POLL_INTERVAL).await;
    }
    let mut stats = run.stats();
    if stats.restarted.is_some() {
        stats.record_failure("members that did not return", format!("no answer within {RESTART_TIMEOUT:?}"));
    }
}
