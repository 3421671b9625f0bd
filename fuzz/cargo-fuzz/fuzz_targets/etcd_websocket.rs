//! `cargo fuzz` entry of `fuzz::websocket::etcd_websocket`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzz::websocket::etcd_websocket(bytes));
