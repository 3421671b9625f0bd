//! Compares Ios with other systems on one machine under the same load. Built and run by `bench/compare`.

mod compare;
mod everyday;
mod kubernetes;
mod small;
mod report;
mod systems;
mod cluster;
mod load;
mod ios;
mod etcd;
mod wire;
mod network;
mod servers;
mod disk;
mod floor;

use clap::Parser;
use std::{error::Error, net::SocketAddr, path::PathBuf, process::ExitCode};
use tokio::signal::unix::{SignalKind, signal};

/// An error with a message for the user.
type BoxError = Box<dyn Error + Send + Sync>;

#[derive(Parser)]
#[command(name = "bench/compare", about = "Measures Ios and its rivals side by side", max_term_width = 120)]
enum Command {
    /// Start all systems, measure them in turns, and print a table
    Compare(Box<compare::Options>),
    /// Run one process of the baseline system `floor`, whose three processes do nothing but copy and sync every write
    Floor {
        /// Address to listen on
        #[arg(long)]
        listen: SocketAddr,
        /// File to write to
        #[arg(long)]
        log: PathBuf,
        /// Addresses of the two followers. With this option the process is the leader; without it, a follower
        #[arg(long, value_delimiter = ',')]
        followers: Vec<SocketAddr>,
    },
}

fn main() -> ExitCode {
    let outcome = match Command::parse() {
        Command::Compare(options) => compare_until_interrupted(*options),
        Command::Floor { listen, log, followers } if followers.is_empty() => floor::run_follower(listen, &log),
        Command::Floor { listen, log, followers } => floor::run_leader(listen, &followers, &log),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("compare: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the comparison until it ends or a signal arrives. Either way its future is dropped, which stops the servers.
#[tokio::main(flavor = "current_thread")]
async fn compare_until_interrupted(options: compare::Options) -> Result<(), BoxError> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::select! {
        outcome = compare::run(options) => outcome,
        _ = interrupt.recv() => Err("interrupted".into()),
        _ = terminate.recv() => Err("terminated".into()),
        _ = hangup.recv() => Err("the terminal was closed".into()),
    }
}
