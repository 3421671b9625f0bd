//! `ios bench disk` measures the latency of single synced writes. `ios bench put` compares the latency of single puts
//! with that of synced writes.

use super::{
    arguments::{BenchPut, ProbeOptions},
    local::{self, TempDir},
    report::{new_latency_histogram, print_latencies},
};
use crate::{
    connection::{CLOSE_TIMEOUT, client_options, endpoints, probe_endpoints, with_connection_errors},
    exit::{CommandError, Exit},
    options::{Global, client_tls::tls},
};
use bytes::Bytes;
use hdrhistogram::Histogram;
use iosdb_client::driver::Driver;
use iosdb_core::{DiskAction, FileId, client::Outcome, service::Access};
use iosdb_harness::Addresses;
use iosdb_net::clock::Clock;
use iosdb_server::{Files, Persistence};
use iosdb_store::{Operation, encode};
use std::path::Path;

/// Synced writes cycle through a file with this many slots, each the size of one write. Like a journal segment, the
/// file is first filled with zeros. `ios bench put` cycles through the same number of keys.
const FILE_SLOTS: u64 = 1024;
const FILE: FileId = FileId::Segment(0);
/// The number of puts that are sent before the measurement begins.
const WARM_UP_PUTS: u64 = 100;

/// `ios bench disk`: measures synced writes.
pub fn measure_disk(global: &Global, options: &ProbeOptions) -> Result<Exit, CommandError> {
    let directory = TempDir::create(&options.data)?;
    let mut probe = DiskProbe::new(directory.path(), Persistence::Dsync, options.size)?;
    for _ in 0..options.count {
        probe.write_once()?;
    }
    print_latencies(global, &[(probe.name(), &probe.latencies)])?;
    Ok(Exit::Ok)
}

/// `ios bench put`: measures single puts, and after each put one synced write of the same size.
pub fn measure_puts(global: &Global, bench: &BenchPut) -> Result<Exit, CommandError> {
    let directory = TempDir::create(&bench.probe.data)?;
    let mut probe = DiskProbe::new(directory.path(), bench.persistence, bench.probe.size)?;
    let mut global = global.clone();
    let cluster = if local::needs_temporary_cluster(&global) {
        let cluster = local::start(&Addresses::with_free_ports(bench.nodes)?, bench.persistence, &directory)?;
        global.endpoints = cluster.endpoints();
        Some(cluster)
    } else {
        None
    };
    let endpoints = endpoints(&global)?;
    let client_error = |error| CommandError::system("run a client", error);
    probe_endpoints(&endpoints)?;
    // Use the driver directly, because a `Store` would add the hand-over to its background thread to each latency.
    let mut driver = Driver::new(&endpoints, client_options().into()).map_err(client_error)?.with_tls(tls());
    let mut clock = Clock::default();
    let mut puts = new_latency_histogram();
    let value = vec![b'x'; bench.probe.size as usize];
    for round in 0..bench.probe.count + WARM_UP_PUTS {
        let key = format!("bench/{}", round % FILE_SLOTS);
        let request = encode(&[Operation::put(key.as_bytes(), &value)]);
        let request = request.map_err(|error| CommandError::new(Exit::Usage, error.to_string()))?;
        let started = clock.now();
        let result = match driver.call(Access::Write, request, global.timeout).map_err(client_error)? {
            Outcome::Done { .. } => Ok(()),
            Outcome::NotDone { reason } => Err(CommandError::not_done(&reason)),
            Outcome::Unknown { reason } => Err(CommandError::unknown(&reason)),
        };
        result.map_err(|error| with_connection_errors(error, &driver.connection_errors()))?;
        let latency = clock.now().since(started);
        if round >= WARM_UP_PUTS {
            puts.saturating_record(latency.0);
            probe.write_once()?;
        }
    }
    let deadline = driver.now() + CLOSE_TIMEOUT;
    driver.close(deadline).map_err(client_error)?;
    if let Some(cluster) = cluster {
        cluster.stop()?;
    }
    print_latencies(&global, &[("put", &puts), (probe.name(), &probe.latencies)])?;
    Ok(Exit::Ok)
}

/// Measures synced writes in one sync mode.
struct DiskProbe {
    files: Files,
    persistence: Persistence,
    clock: Clock,
    latencies: Histogram<u64>,
    bytes: Bytes,
    write_count: u64,
}

impl DiskProbe {
    fn new(root: &Path, persistence: Persistence, write_size: u32) -> Result<Self, CommandError> {
        let mut probe = Self {
            files: Files::new(root, persistence).map_err(|error| CommandError::system("open the directory", error))?,
            persistence,
            clock: Clock::default(),
            latencies: new_latency_histogram(),
            bytes: Bytes::from(vec![0x5a; write_size as usize]),
            write_count: 0,
        };
        let file_size = FILE_SLOTS * u64::from(write_size);
        probe.perform(&DiskAction::Create { file: FILE, size: file_size, head: Bytes::new() })?;
        Ok(probe)
    }

    fn name(&self) -> &'static str {
        match self.persistence {
            Persistence::Dsync => "write+fdatasync",
            Persistence::None => "write alone",
        }
    }

    fn write_once(&mut self) -> Result<(), CommandError> {
        let offset = self.write_count % FILE_SLOTS * self.bytes.len() as u64;
        self.write_count += 1;
        let write = DiskAction::Write { file: FILE, writes: vec![(offset, self.bytes.clone())] };
        let started = self.clock.now();
        self.perform(&write)?;
        self.latencies.saturating_record(self.clock.now().since(started).0);
        Ok(())
    }

    fn perform(&mut self, action: &DiskAction) -> Result<(), CommandError> {
        self.files.try_perform(action).map_err(|error| CommandError::system("write to the disk", error))
    }
}
