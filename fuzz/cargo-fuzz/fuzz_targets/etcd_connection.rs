//! `cargo fuzz` entry of `fuzz::etcd::etcd_connection`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzz::etcd::etcd_connection(bytes));
