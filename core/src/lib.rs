//! The core of Ios: consensus, journal, sessions, services and client protocol as plain synchronous state machines.
//!
//! A [`Node`] processes one [`interface::Input`] at a time and returns the actions to perform as
//! [`interface::Output`]s. It has no clock, no source of randomness and no I/O. The driver provides time, network and
//! disk: the simulator provides simulated ones, the runtime real ones, and the following example none at all. Three
//! nodes agree:
//!
//! ```
//! use iosdb_core::{Node, NodeConfig, configuration::*, ids::*, interface::*, journal, options::*, ram_disk::*};
//! use iosdb_core::{message::{Body, ClientRequest}, time::Time};
//! use iosdb_store::Store;
//!
//! let members: Vec<NodeId> = (0..3).map(NodeId).collect();
//! let configuration =
//!     Configuration::new(ConfigurationDraft { members: members.clone(), ..Default::default() }).unwrap();
//! let mut disks = vec![RamDisk::default(); 3];
//! let mut nodes: Vec<Node<Store>> = (0..3)
//!     .map(|n| {
//!         for action in journal::format(members[n], DiskNonce(n as u128), &configuration) {
//!             disks[n].perform(&action);
//!         }
//!         let config =
//!             NodeConfig { node: members[n], configuration: configuration.clone(), options: Options::default() };
//!         Node::open(config, Store::default(), n as u64, Time::ZERO, &mut disks[n]).unwrap()
//!     })
//!     .collect();
//! // Links come up. Messages and disk completions arrive at once; time passes only when nothing else is due.
//! let pairs = (0..3).flat_map(|n| (0..3).filter(move |peer| *peer != n).map(move |peer| (n, peer)));
//! let mut inputs: Vec<(usize, Input)> =
//!     pairs.map(|(n, peer)| (n, Input::Link { peer: members[peer], up: true })).collect();
//! let (mut now, mut out) = (Time::ZERO, Vec::new());
//! while nodes.iter().any(|node| node.applied() < Index(1)) {
//!     let due = |n: &usize| nodes[*n].deadline().filter(|(time, _)| inputs.is_empty() || *time <= now);
//!     if let Some(n) = (0..3).filter(|n| due(n).is_some()).min_by_key(|n| due(n)) {
//!         now = now.max(due(&n).unwrap().0);
//!         inputs.push((n, Input::Wake));
//!     }
//!     for (n, input) in std::mem::take(&mut inputs) {
//!         nodes[n].step(now, input, &mut out);
//!         for output in out.drain(..) {
//!             match output {
//!                 Output::Send { to, message } => inputs.extend(to.iter().map(|peer| {
//!                     (usize::from(peer.0), Input::Peer { from: members[n], message: message.clone() })
//!                 })),
//!                 Output::Disk { op, action } => {
//!                     inputs.push((n, Input::Disk { op, result: disks[n].perform(&action) }));
//!                 }
//!                 // The leader accepts requests now, so a client registers a session.
//!                 Output::Note(Note::WindowOpened { .. }) => inputs.push((n, Input::Client {
//!                     connection: ConnectionId(1),
//!                     request: ClientRequest::new(1, Body::Register),
//!                 })),
//!                 _ => {}
//!             }
//!         }
//!     }
//! }
//! let agreed = nodes[0].status().state_hash;
//! assert!(nodes.iter().all(|node| node.status().state_hash == agreed));
//! ```
//!
//! Not here, on purpose: threads, sockets, files, clocks and randomness of the operating system (`no_std` and the ban
//! on `unsafe` keep them out), and any knowledge of the replicated data. That is the business of a
//! [`service::Service`].
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod address;
pub mod backup;
pub mod batch;
pub mod caller;
pub mod client;
pub mod configuration;
pub mod histogram;
pub mod history;
pub mod ids;
pub mod interface;
pub mod journal;
pub mod level;
pub mod membership;
pub mod message;
pub mod node;
pub mod options;
pub mod quorum;
pub mod ram_disk;
pub mod recover;
pub mod replica;
pub mod send_window;
pub mod service;
pub mod spelling;
mod text;
pub mod time;
pub mod units;
pub mod wire;

pub use node::{Node, OpenError};
pub use options::NodeConfig;
