//! CSV files with the results of `ios bench`, in the format that the scripts of the Go prototype read.
//!
//! - `latency.csv` has one line per successful request, and no header row. Its columns are
//!   `start_unix_ns,request_id,latency_ns,tries,readonly`.
//! - `results.csv` has one line per run. Its columns are
//!   `clients,total time [ms],throughput [req/sec],throughput [Kbps]`.
//!
//! New results are appended to existing files.

use crate::exit::CommandError;
use iosdb_core::Nanos;
use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
};

const RESULTS_HEADING: &str = "clients,total time [ms],throughput [req/sec],throughput [Kbps]";

pub struct CsvFiles {
    latency: BufWriter<File>,
    results: File,
    directory: PathBuf,
}

impl CsvFiles {
    /// Opens both files in `directory`, and creates them and the directory if necessary.
    pub fn open(directory: &Path) -> Result<Self, CommandError> {
        let open = |name: &str| File::options().create(true).append(true).open(directory.join(name));
        let files = fs::create_dir_all(directory).and_then(|()| Ok((open("latency.csv")?, open("results.csv")?)));
        let (latency, mut results) = files.map_err(|error| write_error(directory, error))?;
        let is_new = results.metadata().is_ok_and(|metadata| metadata.len() == 0);
        if is_new {
            writeln!(results, "{RESULTS_HEADING}").map_err(|error| write_error(directory, error))?;
        }
        Ok(Self { latency: BufWriter::with_capacity(1 << 20, latency), results, directory: directory.to_owned() })
    }

    /// Appends a successful request to `latency.csv`. `number` counts the requests of a run from 1.
    pub fn append_request(
        &mut self,
        start_unix_ns: u64,
        number: u64,
        latency: Nanos,
        tries: u32,
        is_read: bool,
    ) -> io::Result<()> {
        writeln!(self.latency, "{start_unix_ns},{number},{},{tries},{is_read}", latency.0)
    }

    /// Appends a run to `results.csv`.
    pub fn append_run(&mut self, clients: u32, total: Nanos, per_second: f64, kbps: f64) -> Result<(), CommandError> {
        let row = format!("{clients},{},{per_second:.2},{kbps:.2}", total.0 / 1_000_000);
        let result = self.latency.flush().and_then(|()| writeln!(self.results, "{row}"));
        result.map_err(|error| write_error(&self.directory, error))
    }
}

fn write_error(directory: &Path, error: io::Error) -> CommandError {
    CommandError::system(&format!("write results in {}", directory.display()), error)
}
