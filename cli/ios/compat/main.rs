//! The tests that need other programs or root privileges. A test fails if a program that it needs is missing.
//!
//! ```text
//! cli/ios/compat/install
//! cargo test --workspace --test compat
//! ```

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests about processes, in real time")]

#[allow(dead_code, reason = "the tests in cli/ios/tests/program use the rest")]
#[path = "../tests/fixture/mod.rs"]
mod fixture;

#[cfg(feature = "backup-extras")]
mod archive;
mod chains;
mod client_port;
mod console;
mod differential;
mod etcd_clients;
mod etcd_files;
mod etcd_import;
mod etcd_python;
mod etcdctl;
mod faults;
mod http_clients;
mod kubernetes;
mod kubernetes_undelete;
mod mounts;
mod network;
mod ownership;
mod pages;
mod power_loss;
mod preflight;
mod prometheus;
mod prototype_walkthrough;
mod readme;
mod security;
mod system_calls;
mod tls;
mod unavailable_members;
mod undo;
mod tools;
mod usage;
