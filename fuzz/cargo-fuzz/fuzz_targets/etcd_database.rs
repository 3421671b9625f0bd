//! `cargo fuzz` entry of `fuzz::database::etcd_database`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzz::database::etcd_database(bytes));
