//! In every persistence mode, a member keeps all acknowledged writes when it is killed. The writes span many segments.

use crate::fixture::{Cluster, eventually};
use iosdb_client::driver::Driver;
use iosdb_core::{
    Nanos,
    client::{ClientOptions, Outcome},
    service::Access,
};
use iosdb_store::{Operation, encode};
use std::fs;

/// The number of writes between two kills: enough to fill several segments.
const WRITES: usize = 60;

#[test]
fn killed_member_keeps_its_writes_in_every_mode() {
    for (name, setting) in [("dsync", ""), ("none", "unsafe.persistence = \"none\"\n")] {
        let small_segments = "journal.segment_records = 16\njournal.segment_bytes = 40960\n";
        let settings = format!("{small_segments}{setting}");
        let mut cluster = Cluster::start(1, &settings);
        let mut expected = String::new();
        for run in 0..3 {
            cluster.leader();
            assert_eq!(cluster.ios(&["ls"]), expected, "{name}, run {run}");
            let mut client =
                Driver::new(&[cluster.client_address(0).to_string()], ClientOptions::default().into()).unwrap();
            for write in 0..WRITES {
                let key = format!("{run}/{write:02}");
                let value = format!("{write}").repeat(300);
                let put = encode(&[Operation::put(key.as_bytes(), value.as_bytes())]).unwrap();
                let outcome = client.call(Access::Write, put, Nanos::secs(15)).unwrap();
                assert!(matches!(outcome, Outcome::Done { .. }), "{name}: {outcome:?}");
                expected += &format!("{key}, {value}\n");
            }
            eventually("the next segment is preallocated", || {
                let segments = fs::read_dir(cluster.files_directory(0).join("log")).unwrap().count();
                segments > 2 * (run + 1)
            });
            cluster.kill(0);
            cluster.start_member(0);
        }
        cluster.leader();
        assert_eq!(cluster.ios(&["ls"]), expected, "{name}, after the last kill");
    }
}
