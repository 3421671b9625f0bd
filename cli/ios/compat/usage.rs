//! Measures the speed of `/v3/ios/du` (usage by key prefix) and of `/v3/ios/search`.
//!
//! Unlike most tests in `compat`, this test needs no other program. It is here because `.ci/run` runs the `timed_`
//! tests of `compat` in a separate step.

use crate::fixture::usage::{fetch_all_pages, start_cluster_with_keys};
use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::json;
use std::time::{Duration, Instant};

#[test]
fn timed_a_million_keys_are_measured_and_searched_within_a_second() {
    let cluster = start_cluster_with_keys(1_000_000, "deployment");
    let search = json!({"text": BASE64_STANDARD.encode("-999999")});
    for (path, request, expected) in [
        ("/v3/ios/du", json!({}), json!({"pods/": 1_000_000})),
        ("/v3/ios/search", search, json!({"pods/namespace-99/deployment-999999": 1})),
    ] {
        let started = Instant::now();
        let (rows, slowest) = fetch_all_pages(&cluster, path, request);
        let elapsed = started.elapsed();
        println!("{path}: {elapsed:?}, slowest page {slowest:?}");
        assert_eq!(rows, expected);
        assert!(elapsed < Duration::from_secs(1) && slowest < Duration::from_millis(100));
    }
}
