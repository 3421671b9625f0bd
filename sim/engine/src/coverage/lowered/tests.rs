//! Checks that the generator lowers each limit of the core, the store and the gateway.

use super::{GATEWAY_PREFIX, LOWERED};
use crate::scenario::{Cluster, fields::Record};
use iosdb_core::Limit;

#[test]
fn the_generator_lowers_every_field_of_the_limits() {
    let store_limits = format!("{:?}", Cluster::default().store_limits);
    let store_fields = store_limits.split(' ').filter_map(|token| token.strip_suffix(':'));
    let gateway_limits = format!("{:?}", Cluster::default().gateway_limits);
    let gateway_fields = gateway_limits.split(' ').filter_map(|token| token.strip_suffix(':'));
    let gateway_keys: Vec<String> = gateway_fields
        // Timeouts are shortened with the other durations.
        .filter(|field| !field.ends_with("_timeout"))
        // The limits on the arguments of calls vary with those arguments.
        .filter(|field| !["transaction_operations_max", "lease_ttl_min"].contains(field))
        .map(|field| [GATEWAY_PREFIX, field].concat())
        .collect();
    let store_fields = store_fields.filter(|field| *field != "request_work");
    let core_fields = Limit::ALL.iter().map(|limit| limit.name());
    for field in core_fields.chain(store_fields).chain(gateway_keys.iter().map(String::as_str)) {
        assert!(Cluster::KEYS.contains(&field) && LOWERED.iter().any(|limit| limit.key == field), "{field}");
    }
}
