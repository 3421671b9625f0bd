//! Counts the results of `/health`, `/livez` and `/readyz`, with the names and labels that etcd uses.

use super::probes::{ETCD_CHECKS, SERIALIZABLE_READ};
use iosdb_server::{
    health::Check,
    metrics::{Counter, Family, Gauge, Registry},
};

type Label = (&'static str, &'static str);

#[derive(Clone)]
pub(crate) struct ProbeMetrics {
    health_successes: Gauge,
    health_failures: Gauge,
    last_results: Family<[Label; 2], Gauge>,
    results: Family<[Label; 3], Counter>,
}

impl ProbeMetrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let metrics = Self {
            health_successes: registry
                .gauge("etcd_server_health_success", "Responses to `/health` that reported a healthy member"),
            health_failures: registry
                .gauge("etcd_server_health_failures", "Responses to `/health` that reported a failure"),
            last_results: registry.declare(
                "etcd_server_healthcheck",
                "1 if this check of `/livez` or `/readyz` passed when it last ran. A check is listed once it has run",
                Family::default(),
            ),
            results: registry.declare(
                "etcd_server_healthchecks_total",
                "Runs of each check of `/livez` and `/readyz`, under etcd's names for the checks",
                Family::default(),
            ),
        };
        // The series exist from the start, so that the first failure shows as an increase.
        for (probe, name) in ETCD_CHECKS.map(|name| ("readyz", name)).into_iter().chain([("livez", SERIALIZABLE_READ)])
        {
            for status in ["success", "error"] {
                metrics.results.get_or_create_owned(&[("name", name), ("status", status), ("type", probe)]);
            }
        }
        metrics
    }

    pub(super) fn record_health(&self, is_healthy: bool) {
        if is_healthy { &self.health_successes } else { &self.health_failures }.inc();
    }

    /// Records those of `checks` that etcd has too. `probe` is `livez` or `readyz`.
    pub(super) fn record_checks(&self, probe: &'static str, checks: &[Check]) {
        for Check { name, failure } in checks.iter().filter(|check| ETCD_CHECKS.contains(&check.name)) {
            let status = if failure.is_none() { "success" } else { "error" };
            self.last_results.get_or_create(&[("name", name), ("type", probe)]).set(failure.is_none().into());
            self.results.get_or_create(&[("name", name), ("status", status), ("type", probe)]).inc();
        }
    }
}
