//! End-to-end tests of the binary `ios`: real processes, sockets, files and time.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests about processes, in real time")]

mod doctor_advice;
mod backup;
mod bad_input;
mod bench;
mod chaos;
mod claims;
mod config;
mod client_limits;
mod cluster_settings;
mod levels;
mod lost_disks;
mod automatic_replacement;
mod deploy;
mod dev;
mod unwritable_disks;
mod doctor;
mod etcd;
mod etcd_clients;
mod etcd_import;
mod etcd_python;
mod etcd_watch;
mod fixture;
mod http;
mod inspect;
mod interactive;
mod json_gateway;
mod kv_commands;
mod register;
mod members;
mod metrics;
mod one_endpoint;
mod overload;
mod persistence;
mod prototype_walkthrough;
mod readme;
mod recover;
mod linearizability;
mod rust_claims;
mod rust_client;
mod startup;
mod store_commands;
mod two_clusters;
mod watch;
