//! End-to-end tests of the binary `ios`: real processes, sockets, files and time.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests about processes, in real time")]

#[path = "../fixture/mod.rs"]
mod fixture;

mod doctor_hints;
mod archive;
mod backup;
mod bad_input;
mod bench;
mod catching_up;
mod children;
mod locking;
mod conditions;
mod config;
mod copies;
mod client_limits;
mod client_port;
mod cluster_settings;
mod lost_disks;
mod automatic_replacement;
mod deploy;
mod dev;
mod dev_faults;
mod unwritable_disks;
mod usage;
mod users;
mod doctor;
mod addresses;
#[cfg(target_os = "linux")]
mod many_connections;
mod ownership;
mod etcd_import;
mod etcd_metrics;
mod etcd_program;
mod etcd_watch;
mod events;
mod frozen;
mod history;
mod http;
mod incident;
mod inspect;
mod interactive;
mod json_gateway;
mod kv_commands;
mod register;
mod publish_report;
mod members;
mod metrics;
mod one_endpoint;
mod openapi;
mod overload;
mod persistence;
mod readme;
mod recover;
mod revert;
mod linearizability;
mod rust_async;
mod rust_locks;
mod rust_client;
mod secrets;
mod service_registration;
mod signals;
mod sites;
mod size;
mod snippets;
mod startup;
mod store_commands;
mod systemd;
mod takeover;
mod threads;
mod tls;
mod two_clusters;
mod undo;
mod watch;
mod websocket;
