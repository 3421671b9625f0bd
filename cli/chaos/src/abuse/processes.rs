//! A temporary cluster of separate processes, so that the members do not share memory, files and processor time with
//! the load generator.

use iosdb::{
    bench::local::{TempDir, free_addresses},
    exit::{Exit, Failure},
    member_process::{self, StartOptions},
    output::notice,
};
use std::{fs, path::PathBuf, process::Child};

/// The members stop when this value is dropped.
pub struct ProcessCluster {
    /// The addresses for clients.
    pub endpoints: Vec<String>,
    /// The addresses for clients of etcd, of the same members.
    pub etcd: Vec<String>,
    children: Vec<(Child, PathBuf)>,
}

impl ProcessCluster {
    /// Starts `nodes` members on free ports with default settings.
    pub fn start(nodes: u8, directory: &TempDir) -> Result<Self, Failure> {
        let addresses = free_addresses(3 * usize::from(nodes))?;
        let (peers, others) = addresses.split_at(usize::from(nodes));
        let (clients, etcd) = others.split_at(usize::from(nodes));
        let member = |(id, ((peer, client), etcd))| {
            format!("[[member]]\nid = {id}\npeer = \"{peer}\"\nclient = \"{client}\"\netcd = \"{etcd}\"\n")
        };
        let text: String = peers.iter().zip(clients).zip(etcd).enumerate().map(member).collect();
        let config = directory.path().join("ios.toml");
        fs::write(&config, text).map_err(|error| Failure::system(&format!("write {}", config.display()), error))?;
        let mut cluster = Self { endpoints: clients.to_vec(), etcd: etcd.to_vec(), children: Vec::new() };
        for id in 0..nodes {
            let [data, log] = ["", ".log"].map(|ending| directory.path().join(format!("n{id}{ending}")));
            let (config, data) = (&config, &data);
            let child = member_process::start(StartOptions {
                id,
                config,
                data,
                log: &log,
                level: "info",
                options: &["--init"],
                own_process_group: true,
                environment: &[],
            })?;
            cluster.children.push((child, log));
        }
        Ok(cluster)
    }

    /// Fails if a member has exited, with its exit status and the last line of its log.
    pub fn check(&mut self) -> Result<(), Failure> {
        for (child, log) in &mut self.children {
            if let Ok(Some(status)) = child.try_wait() {
                let output = fs::read_to_string(log).unwrap_or_default();
                let last = member_process::last_message(&output);
                let how = member_process::how_it_ended(status);
                return Err(Failure::new(Exit::Error, format!("a member has ended ({how}): {last}")));
            }
        }
        Ok(())
    }
}

impl Drop for ProcessCluster {
    fn drop(&mut self) {
        // A member stops when its standard input is closed.
        self.children.iter_mut().for_each(|(child, _)| drop(child.stdin.take()));
        for (child, _) in &mut self.children {
            if let Err(error) = child.wait() {
                notice(format_args!("ios: waiting for a member: {error}"));
            }
        }
    }
}
