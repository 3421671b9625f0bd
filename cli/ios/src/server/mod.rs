//! The commands that configure and run members, and look into their data directories.

pub mod auto_tls;
pub mod config;
pub mod dev;
pub mod etcd;
pub mod etcd_data;
mod etcd_log;
mod etcd_writes;
mod fault_variable;
pub mod inspect;
pub mod serve;
