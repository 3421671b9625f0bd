//! Every flag of etcd 3.5 to 3.7, and what Ios does with it. The table drives the parser, `--help` and
//! `docs/reference/etcd-flags.md`.

use FlagSupport::{Ignored, Rejected, Supported};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FlagSupport {
    Supported,
    /// The flag is accepted but has no effect, and the log says so.
    Ignored,
    /// The flag is an error, unless it has its default value. An unsupported flag that restricts access must be
    /// rejected and never ignored.
    Rejected,
}

/// Each row has a treatment, a space-separated list of flags, and their description. Each flag is `name` or
/// `name=default`. A flag with the default `true` or `false` needs no value.
#[rustfmt::skip]
pub(super) const TABLE: &[(FlagSupport, &str, &str)] = &[
    (Supported, "name=default data-dir",
        "The member's name and data directory. The directory is `NAME.etcd` by default"),
    (Supported, "wal-dir",
        "Ios keeps its log in `--data-dir`, and does not write to this directory. If this directory contains an etcd \
         WAL, the member treats it as etcd data that has not been converted yet"),
    (Supported, "initial-cluster-token=etcd-cluster",
        "The token is stored when a cluster is created or restored, and members that join later inherit it. Members \
         with a different token are ignored"),
    (Supported, "force-new-cluster=false",
        "Turns this member into a new single-member cluster, like `ios recover takeover --accept-loss`. Acknowledged \
         writes can be lost. The flag is ignored if the member was also started with it last time"),
    (Supported, "config-file",
        "A YAML configuration file. If it is given, all other flags and `ETCD_` variables are ignored"),
    (Supported, "listen-client-urls=http://localhost:2379 listen-client-http-urls",
        "Each URL serves gRPC, HTTP and the `ios` commands. The schemes are `http`, `https`, `unix` and `unixs`. To \
         accept connections both with and without TLS at one address, list the address once with each scheme"),
    (Supported, "listen-metrics-urls", "These URLs serve only health checks and metrics"),
    (Supported, "advertise-client-urls=http://localhost:2379",
        "The client URLs that the member list shows for this member"),
    (Supported, "listen-peer-urls=http://localhost:2380 initial-advertise-peer-urls=http://localhost:2380",
        "The URLs for traffic between members. Other members try the advertised URLs in turn"),
    (Supported, "initial-cluster initial-cluster-state=new",
        "These flags apply when the data directory is empty. With `new`, the member creates a cluster with the listed \
         members. With `existing`, it joins a running cluster"),
    (Supported, "cert-file key-file trusted-ca-file client-crl-file client-cert-allowed-hostname",
        "TLS for clients. If `--trusted-ca-file` is set, every client needs a certificate"),
    (Supported, "client-cert-auth=false",
        "The common name in a client's certificate is used as the client's user name"),
    (Supported, "peer-cert-file peer-key-file peer-trusted-ca-file peer-client-cert-auth=false peer-crl-file \
        peer-cert-allowed-cn peer-cert-allowed-hostname", "TLS between members. If `--peer-trusted-ca-file` is set, \
            both sides always verify each other's certificate"),
    (Supported, "peer-client-cert-file peer-client-key-file",
        "The certificate that this member presents when it connects to another member"),
    (Supported, "peer-skip-client-san-verification=false",
        "Accepts the certificate of a connecting member even if it is not valid for the host of its peer URL"),
    (Supported, "auto-tls=false peer-auto-tls=false self-signed-cert-validity=1",
        "Generates self-signed certificates, unless certificate files are given. They encrypt the traffic, but do not \
         prove anyone's identity"),
    (Supported, "tls-min-version=TLS1.2 tls-max-version=TLS1.3 cipher-suites",
        "For TLS 1.2, Ios supports only the cipher suites with ECDHE and either GCM or ChaCha20"),
    (Supported, "enable-grpc-gateway=true", "With `false`, HTTP serves only health checks, metrics and the version"),
    (Supported, "cors=*",
        "Web pages from the listed origins may send requests to the member. Unlike in etcd, `*` does not allow all \
         origins, so list each origin explicitly"),
    (Supported, "host-whitelist=*", "HTTP requests without TLS must name one of these hosts in their `Host` header"),
    (Supported, "bcrypt-cost=10",
        "The cost for hashing new passwords, at most 14. As in etcd, a value below 4 means 10"),
    (Supported, "auth-token-ttl=0",
        "The lifetime of a token in seconds, from 2 seconds to one day. Whenever a user logs in at this member, the \
         value becomes the lifetime for the whole cluster, as with `ios auth token-ttl`. With 0, the cluster keeps \
         its current lifetime"),
    (Supported, "auth-token=simple",
        "With `jwt`, a token expires at a fixed time after the login. The flag's `ttl` option sets that time, up to \
         one day. Ios still uses its own token format, so it neither issues nor accepts real JWTs"),
    (Supported, "heartbeat-interval=100 election-timeout=1000",
        "The heartbeat interval and the election timeout, in milliseconds"),
    (Supported, "quota-backend-bytes=0",
        "Ios derives its quota from the available memory and disk space, and this flag can only lower that quota. The \
         flag also limits the history, which is compacted to fit"),
    (Supported, "auto-compaction-mode=periodic auto-compaction-retention=0",
        "As in etcd. In addition, Ios compacts the history when it does not fit into memory"),
    (Supported, "max-request-bytes=1572864 max-txn-ops=128",
        "The maximum size of a write request, and the maximum number of operations in a transaction. The size can be \
         from 1 KiB to 10 MiB, or less if the member has little memory. The number of operations can be at most \
         10000. Ios lowers a higher value to the maximum, and logs a warning"),
    (Supported, "max-concurrent-streams=4294967295",
        "The maximum number of concurrent streams on each HTTP/2 connection, at most 65536. Unlike in etcd, clients \
         of the JSON gateway do not share one limit, so one client cannot block the others"),
    (Supported, "max-learners=1",
        "The maximum number of learners that `etcdctl member add --learner` allows. Regardless of this flag, at most \
         8 members can be joining at a time"),
    (Supported, "watch-progress-notify-interval=10m",
        "How often a watch gets a progress notification, if it has requested them"),
    (Supported, "log-level=info warning-unary-request-duration=300ms",
        "The log level, and the duration above which a request is logged as slow"),
    (Supported, "log-format=json log-outputs=default",
        "A JSON log line has the fields `level`, `ts`, `caller` and `msg`. The outputs `default` and \
         `systemd/journal` mean `stderr`"),
    (Supported, "enable-log-rotation=false log-rotation-config-json",
        "Log rotation supports `maxsize`, `maxbackups` and `maxage`. Old files are not compressed"),
    (Supported, "unsafe-no-fsync=false", "Turns off fsync, so acknowledged writes do not survive a power loss"),
    (Supported, "help=false h=false version=false", "Prints the help or the version, and exits"),

    (Ignored, "enable-v2=false enable-v2v3", "Ios serves only version 3 of the API, so requests to `/v2` fail"),
    (Ignored, "client-cert-file client-key-file", "A member never connects to its own client URLs"),
    (Ignored, "snapshot-count snapshot-catchup-entries max-snapshots max-wals",
        "Ios decides when to take a snapshot and trim its log, based on the sizes of the log and the data"),
    (Ignored, "backend-batch-interval backend-batch-limit backend-bbolt-freelist-type memory-mlock=false \
        bootstrap-defrag-threshold-megabytes stop-grpc-service-on-defrag=false txn-mode-write-with-shared-buffer=true \
        compaction-batch-limit compaction-sleep-interval", "Ios has no bbolt database"),
    (Ignored, "initial-corrupt-check=false corrupt-check-time compact-hash-check-enabled=false \
        compact-hash-check-time", "Ios always checks its files for corruption, and compares the data of the members"),
    (Ignored, "enable-lease-checkpoint=false enable-lease-checkpoint-persist=false",
        "Leases always keep their remaining time across restarts and leader changes"),
    (Ignored, "feature-gates downgrade-check-time", "Ios has neither feature gates nor the downgrade check of etcd"),
    (Ignored, "pre-vote=true initial-election-tick-advance=true", "Elections always begin with a pre-vote"),
    (Ignored, "strict-reconfig-check=true", "A new member never counts towards a quorum until it has caught up"),
    (Ignored, "grpc-keepalive-min-time grpc-keepalive-interval grpc-keepalive-timeout \
        raft-read-timeout raft-write-timeout socket-reuse-address=false socket-reuse-port=false",
        "Ios has its own limits and socket options for connections"),
    (Ignored, "logger warning-apply-duration",
        "Ios has only one logger, and has its own threshold for logging slow operations"),
    (Ignored, "metrics enable-pprof=false enable-distributed-tracing=false distributed-tracing-address \
        distributed-tracing-service-name distributed-tracing-instance-id distributed-tracing-sampling-rate",
        "Ios always exports all its metrics, and supports neither profiling nor tracing. To find busy clients and \
         keys, use `ios top`"),
    (Ignored, "v2-deprecation proxy-failure-wait proxy-refresh-interval proxy-dial-timeout proxy-write-timeout \
        proxy-read-timeout discovery-fallback discovery-dial-timeout discovery-request-timeout \
        discovery-keepalive-time discovery-keepalive-timeout discovery-proxy discovery-srv-name discovery-cacert \
        discovery-cert discovery-key discovery-user discovery-password discovery-insecure-transport=true \
        discovery-insecure-skip-tls-verify=false", "Ios does not support the v2 API, the v2 proxy or discovery"),

    (Rejected, "discovery discovery-srv discovery-token discovery-endpoints",
        "List the members in `--initial-cluster`"),
    (Rejected, "proxy=off", "Ios serves only version 3 of the API"),
];

#[derive(Clone, Copy, Debug)]
pub(super) struct Flag {
    pub name: &'static str,
    pub default: &'static str,
    pub treatment: FlagSupport,
    pub description: &'static str,
}

impl Flag {
    pub fn all() -> impl Iterator<Item = Self> + Clone {
        TABLE.iter().flat_map(|&(treatment, flags, description)| {
            let flags = flags.split(' ').map(|flag| flag.split_once('=').unwrap_or((flag, "")));
            flags.map(move |(name, default)| Self { name, default, treatment, description })
        })
    }

    /// Looks up a flag. The prefix `experimental-` is optional, because etcd 3.6 removed it from many flags.
    pub fn find(name: &str) -> Option<Self> {
        let name = name.strip_prefix("experimental-").unwrap_or(name);
        Self::all().find(|flag| flag.name == name)
    }

    pub fn is_boolean(self) -> bool {
        matches!(self.default, "true" | "false")
    }
}

/// The text of `--help`. Each flag is at the start of a line, because test libraries search for it there.
pub fn help() -> String {
    let mut text = "Run a member of Ios with etcd's flags, ETCD_* variables or configuration file\n\n\
                    Usage: etcd [FLAGS]\n       ios etcd [FLAGS]\n\n\
                    The commands of Ios also work under the name etcd, as in: etcd doctor --endpoints HOST:PORT\n"
        .to_owned();
    for rows in TABLE.chunk_by(|first, second| first.0 == second.0) {
        text += match rows[0].0 {
            Supported => "\nSupported:\n",
            Ignored => "\nAccepted, but without effect:\n",
            Rejected => "\nRejected, unless they have the value shown:\n",
        };
        for (_, flags, description) in rows {
            text.extend(flags.split(' ').map(|flag| format!("  --{flag}\n")));
            text += &format!("      {description}\n");
        }
    }
    text
}
