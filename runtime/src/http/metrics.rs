//! The page `/metrics` in the text format of Prometheus and by its conventions: seconds and bytes as units, `_total`
//! for counters. `docs/operations.md` describes the metrics.
//!
//! Alerts and dashboards rely on these names, so a metric never changes its meaning; a changed one gets a new name.

use super::page_data::{PageData, ROLES, Traffic};
use crate::{conditions, host_info::process};
use iosdb_core::{message::Storage, time::Span};
use iosdb_net::clock::unix_ns;
use std::fmt::{Display, Write};

pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The text of the page.
struct Page(String);

impl Page {
    /// Starts a metric. `kind` is gauge, counter or histogram.
    fn family(&mut self, name: &str, kind: &str, help: &str) {
        self.add(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
    }

    fn sample(&mut self, name: &str, value: impl Display) {
        self.add(format_args!("{name} {value}\n"));
    }

    /// One of several samples, distinguished by a label. Its value must not need escaping.
    fn labelled(&mut self, name: &str, label: &str, what: impl Display, value: impl Display) {
        self.add(format_args!("{name}{{{label}=\"{what}\"}} {value}\n"));
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "gauge", help);
        self.sample(name, value);
    }

    fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "counter", help);
        self.sample(name, value);
    }

    /// A histogram of durations, with its count and sum in `all`. `label` distinguishes it from others of the same
    /// metric, and may be empty.
    fn histogram(&mut self, name: &str, label: &str, buckets: impl Iterator<Item = (Span, u64)>, all: (u64, f64)) {
        let comma = if label.is_empty() { "" } else { "," };
        for (bound, count) in buckets {
            self.add(format_args!("{name}_bucket{{{label}{comma}le=\"{}\"}} {count}\n", seconds(bound)));
        }
        let (count, sum) = all;
        self.add(format_args!("{name}_bucket{{{label}{comma}le=\"+Inf\"}} {count}\n"));
        let labels = if label.is_empty() { String::new() } else { format!("{{{label}}}") };
        self.add(format_args!("{name}_sum{labels} {sum}\n{name}_count{labels} {count}\n"));
    }

    fn add(&mut self, text: std::fmt::Arguments<'_>) {
        self.0.write_fmt(text).expect("writing to a string cannot fail");
    }
}

fn seconds(span: Span) -> f64 {
    span.0 as f64 / 1e9
}

pub(super) fn page(page_data: &PageData<'_>, traffic: Traffic<'_>) -> String {
    let mut page = Page(String::with_capacity(16 << 10));
    page.family("ios_build_info", "gauge", "The version that runs, as a label.");
    page.labelled("ios_build_info", "version", super::VERSION, 1);
    member(&mut page, page_data);
    problems(&mut page, page_data);
    log(&mut page, page_data);
    store(&mut page, page_data);
    requests(&mut page, page_data);
    connections(&mut page, page_data, traffic);
    tls(&mut page, traffic);
    disk(&mut page, page_data);
    machine(&mut page, page_data);
    let help = "Events inside the member since it started, by kind. For people who know the code: kinds may change.";
    page.family("ios_events_total", "counter", help);
    for (name, count) in page_data.counters.iter() {
        page.labelled("ios_events_total", "event", name, count);
    }
    page.0
}

fn member(page: &mut Page, page_data: &PageData<'_>) {
    let status = &page_data.report.status;
    page.gauge("ios_member_id", "The id of this member.", status.node.0);
    page.counter("ios_member_starts_total", "Starts of this member on its data directory.", status.incarnation.0);
    page.gauge("ios_members", "Members of the cluster.", status.members.len());
    page.family("ios_role", "gauge", "1 for the role that this member has, 0 for all others.");
    for (role, name) in ROLES {
        page.labelled("ios_role", "role", name, u8::from(role == status.role));
    }
    page.gauge("ios_has_leader", "1 if this member leads or follows a leader.", u8::from(status.leader.is_some()));
    let leader = status.leader.map_or(-1, |leader| i16::from(leader.0));
    page.gauge("ios_leader_id", "The id of the leader, or -1 if this member knows none.", leader);
    page.gauge("ios_view", "The view this member is in: a number that every election raises.", status.view.round);
    let help = "Elections that this member has taken part in since it started.";
    page.counter("ios_elections_total", help, page_data.counters.get("promised"));
    let help = "Those of them that began because the leader was missed: no transfers, no orderly stops.";
    page.counter("ios_unplanned_elections_total", help, page_data.unplanned_elections);
    let connected = status.reachable.iter().filter(|peer| **peer != status.node).count();
    page.gauge("ios_peers_connected", "Other members that this one is connected to.", connected);
}

/// The member's own conditions, and the values that alerts compare between members.
fn problems(page: &mut Page, page_data: &PageData<'_>) {
    let report = &page_data.report;
    page.family("ios_condition", "gauge", "1 while the member is in the condition with this name, else 0.");
    for condition in conditions::ALL {
        page.labelled("ios_condition", "name", condition.name, u8::from(condition.describe(report).is_some()));
    }
    page.family("ios_cluster_info", "gauge", "The id of the member's cluster, as a label.");
    let cluster = report.status.cluster.map_or("none".to_owned(), |cluster| cluster.to_string());
    page.labelled("ios_cluster_info", "cluster_id", cluster, 1);
    let addresses = format!("{:?}{:?}", report.host.peer_addresses, report.client_addresses);
    let help = "A checksum of the addresses of all members, as this member knows them.";
    page.gauge("ios_addresses_checksum", help, crc32fast::hash(addresses.as_bytes()));
    let help = "Comparisons in which another member's state differed from this member's.";
    page.counter("ios_state_mismatches_total", help, page_data.counters.get("state_differs"));
}

fn store(page: &mut Page, page_data: &PageData<'_>) {
    let usage = &page_data.report.usage;
    page.gauge("ios_state_bytes", "Memory of all keys, values and leases.", usage.state.used);
    let help = "The quota max_state_bytes, above which this member refuses growth; 0 if there is none.";
    page.gauge("ios_state_quota_bytes", help, usage.state.limit);
    page.gauge("ios_keys", "Keys in the store.", usage.keys);
    page.gauge("ios_leases", "Leases in the store.", usage.leases);
    page.gauge("ios_history_bytes", "Memory of earlier versions of keys.", usage.history.used);
    page.gauge("ios_history_limit_bytes", "The size at which the oldest versions are compacted.", usage.history.limit);
}

fn log(page: &mut Page, page_data: &PageData<'_>) {
    let (status, kept) = (&page_data.report.status, page_data.report.kept);
    page.gauge("ios_commit_index", "The last log index that this member knows to be committed.", status.commit_index);
    page.gauge("ios_applied_index", "The last log index whose commands are executed.", status.applied);
    page.gauge("ios_last_log_index", "The last log index of which this member stores anything.", status.last);
    page.gauge("ios_revision", "The revision of the replicated state.", status.revision);
    page.gauge("ios_sessions", "Open sessions of clients, in the whole cluster.", status.sessions);
    page.gauge("ios_log_entries", "Entries kept in the log.", kept.used);
    let help = "Entries at which the leader refuses writes until a snapshot is done.";
    page.gauge("ios_log_entries_limit", help, kept.limit);
    let help = "Log entries that the disk lost and that are still to be fetched from other members.";
    page.gauge("ios_log_entries_missing", help, status.unknown);
    let help = "1 while the disk has lost log entries that cannot be identified, and repair is under way.";
    page.gauge("ios_log_incomplete", help, u8::from(status.log_incomplete));
}

fn requests(page: &mut Page, page_data: &PageData<'_>) {
    let name = "ios_request_duration_seconds";
    let help = "Time from the arrival of a client's request to its answer, for requests that were done.";
    page.family(name, "histogram", help);
    let latencies = page_data.latencies;
    for (kind, histogram) in
        [("write", &latencies.writes), ("read", &latencies.reads), ("session", &latencies.sessions)]
    {
        let all = (histogram.count(), histogram.sum_ns() as f64 / 1e9);
        page.histogram(name, &format!("kind=\"{kind}\""), histogram.buckets(), all);
    }
    page.gauge("ios_requests_queued", "Commands that wait for a log position.", page_data.report.queued.used);
    let help = "Commands refused for overload: the queue was too long for them, or their time ran out in it.";
    page.counter("ios_requests_shed_total", help, page_data.counters.get("shed"));
}

fn connections(page: &mut Page, page_data: &PageData<'_>, traffic: Traffic<'_>) {
    page.gauge("ios_client_connections", "Connections to the client port.", page_data.report.host.clients.used);
    let help = "Connections of clients that were refused because there were too many.";
    page.counter("ios_client_connections_refused_total", help, page_data.refusals.connections);
    let help = "Memory held for clients: incomplete requests, and answers that were not sent yet.";
    page.gauge("ios_client_buffer_bytes", help, page_data.clients_held);
    let help = "Connections that were closed because the memory for clients was used up.";
    page.counter("ios_client_connections_out_of_memory_total", help, page_data.refusals.out_of_memory);
    page.gauge("ios_http_connections", "Connections to the HTTP port.", traffic.connections);
    let help = "Silent connections to the HTTP port that were closed because there were too many.";
    page.counter("ios_http_connections_evicted_total", help, traffic.evicted);
    page.gauge("ios_etcd_watches", "Open watches of clients of etcd.", traffic.watches);
    page.family("ios_http_responses_total", "counter", "Answers given by HTTP, by status code.");
    for (status, count) in traffic.responses {
        page.labelled("ios_http_responses_total", "code", status, count);
    }
    let help = "Messages to other members that were dropped because a connection was too slow.";
    page.counter("ios_peer_messages_dropped_total", help, page_data.dropped);
}

fn tls(page: &mut Page, traffic: Traffic<'_>) {
    let help = "When the certificate in use expires, or an intermediate one, since 1970. Infinite without TLS.";
    let expires = traffic.tls.map_or("+Inf".to_owned(), |tls| tls.expires.to_string());
    page.gauge("ios_tls_certificate_expiry_timestamp_seconds", help, expires);
    let help = "Reads of the files for TLS, one each second, that found them changed and unusable.";
    page.counter("ios_tls_reload_failures_total", help, traffic.tls.map_or(0, |tls| tls.reload_failures));
    page.counter("ios_tls_handshake_failures_total", "TLS handshakes that failed.", traffic.handshake_failures);
}

fn disk(page: &mut Page, page_data: &PageData<'_>) {
    let (name, sync_times) = ("ios_disk_sync_duration_seconds", page_data.sync_times);
    page.family(name, "histogram", "Time to write log records to the disk and sync them. Every write waits for this.");
    let buckets = sync_times.buckets().map(|(bound_us, count)| (Span::micros(bound_us), count));
    page.histogram(name, "", buckets, (sync_times.count(), sync_times.sum_us() as f64 / 1e6));
    page.gauge("ios_disk_operations_pending", "Disk operations under way.", page_data.disk_outstanding);
    let space = page_data.report.host.disk;
    let help =
        "1 if the data directory accepts writes; 0 if its disk is full, read-only or hangs, or the directory is gone.";
    page.gauge("ios_disk_writable", help, u8::from(page_data.report.host.storage == Storage::Writable));
    let help = "1 if the data directory was deleted, replaced or unmounted. The member's data is then in memory only.";
    page.gauge("ios_data_directory_gone", help, u8::from(matches!(page_data.report.host.storage, Storage::Gone(_))));
    let free = space.limit.saturating_sub(space.used);
    page.gauge("ios_disk_free_bytes", "Free space of the file system that holds the data directory.", free);
    page.gauge("ios_disk_size_bytes", "Size of the file system that holds the data directory.", space.limit);
}

/// The clock, and process metrics under their conventional names.
fn machine(page: &mut Page, page_data: &PageData<'_>) {
    page.gauge("ios_time_seconds", "The time of day at this member, since 1970.", unix_ns() as f64 / 1e9);
    let process = process();
    let started = page_data.started_unix_ns as f64 / 1e9;
    page.gauge("process_start_time_seconds", "When the process started, since 1970.", started);
    page.counter("process_cpu_seconds_total", "Processor time used by the process.", seconds(process.processor_time));
    page.gauge("process_resident_memory_bytes", "Memory that the process has in use.", process.resident_bytes);
    page.gauge("process_virtual_memory_bytes", "Address space of the process.", process.virtual_bytes);
    page.gauge("process_open_fds", "Open files and connections of the process.", process.open_files);
    page.gauge(
        "process_max_fds",
        "Maximum number of files and connections that the process may open.",
        process.open_files_max,
    );
}
