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
    (Supported, "name=default data-dir", "The directory is `NAME.etcd` by default"),
    (Supported, "wal-dir",
        "The journal stays in `--data-dir`. A WAL of etcd in this directory counts as the data of etcd"),
    (Supported, "initial-cluster-token=etcd-cluster",
        "Stored at a bootstrap or restore, and inherited by joiners. Members with another token are ignored"),
    (Supported, "force-new-cluster=false",
        "Like `ios recover takeover` with any loss accepted. It acts only if the previous start lacked it"),
    (Supported, "config-file", "A YAML file, which replaces all other flags and `ETCD_` variables"),
    (Supported, "listen-client-urls=http://localhost:2379 listen-client-http-urls",
        "Each URL serves gRPC, HTTP and the commands of `ios`. The schemes are `http`, `https`, `unix` and `unixs`. \
        One address may have two"),
    (Supported, "listen-metrics-urls", "These serve only health checks and metrics"),
    (Supported, "advertise-client-urls=http://localhost:2379", "The member list shows them as given"),
    (Supported, "listen-peer-urls=http://localhost:2380 initial-advertise-peer-urls=http://localhost:2380",
        "Members connect to the first advertised URL"),
    (Supported, "initial-cluster initial-cluster-state=new",
        "With `new`, an empty directory bootstraps a cluster. With `existing`, it joins one"),
    (Supported, "cert-file key-file trusted-ca-file client-crl-file client-cert-allowed-hostname",
        "TLS for clients. With an authority, each client needs a certificate"),
    (Supported, "client-cert-auth=false", "The common name of a client's certificate is its user"),
    (Supported, "peer-cert-file peer-key-file peer-trusted-ca-file peer-client-cert-auth=false peer-crl-file \
        peer-cert-allowed-cn peer-cert-allowed-hostname", "TLS between members. With an authority it is always mutual"),
    (Supported, "peer-client-cert-file peer-client-key-file", "The certificate with which a member dials"),
    (Supported, "peer-skip-client-san-verification=false",
        "The certificate of a member that calls need not be valid for the host of its URL"),
    (Supported, "auto-tls=false peer-auto-tls=false self-signed-cert-validity=1",
        "Self-signed certificates, unless others are given. They encrypt, but identify nobody"),
    (Supported, "tls-min-version=TLS1.2 tls-max-version=TLS1.3 cipher-suites",
        "Of the listed suites of TLS 1.2, Ios has those with ECDHE and either GCM or ChaCha20"),
    (Supported, "enable-grpc-gateway=true", "With `false`, HTTP serves only health checks, metrics and the version"),
    (Supported, "cors=*", "Pages of the listed origins may use the member. Unlike in etcd, `*` lets no other site in"),
    (Supported, "host-whitelist=*", "HTTP requests without TLS must address one of these hosts"),
    (Supported, "bcrypt-cost=10", "For the hashes of new passwords; at most 14. As in etcd, less than 4 means 10"),
    (Supported, "auth-token-ttl=0",
        "In seconds, from 2 to a day. A login stores it for the cluster, like `ios auth token-ttl`; 0 leaves that"),
    (Supported, "auth-token=simple",
        "With `jwt`, a token ends `ttl` after the login, at most a day. It is no JWT, and no JWT is accepted"),
    (Supported, "heartbeat-interval=100 election-timeout=1000", "In milliseconds"),
    (Supported, "quota-backend-bytes=0",
        "It can only lower the quota, which follows from memory and disk. It also bounds the history, by compaction"),
    (Supported, "auto-compaction-mode=periodic auto-compaction-retention=0",
        "Ios also compacts when the history does not fit into its memory"),
    (Supported, "max-request-bytes=1572864 max-txn-ops=128",
        "The limits of a request that writes, and of a transaction. They are lowered, with a warning, to 10 MiB or \
        what memory allows, and to 10000. A request may always have 1 KiB"),
    (Supported, "max-concurrent-streams=4294967295",
        "For each HTTP/2 connection, at most 65536. JSON clients do not share one limit, so none can block the others"),
    (Supported, "max-learners=1", "For `member add --learner`. At most 8 members can be joining at a time"),
    (Supported, "watch-progress-notify-interval=10m", "For watches that ask for notifications"),
    (Supported, "log-level=info warning-unary-request-duration=300ms", "Slower requests are logged"),
    (Supported, "log-format=json log-outputs=default",
        "JSON has `level`, `ts`, `caller` and `msg`. `default` and `systemd/journal` mean `stderr`"),
    (Supported, "enable-log-rotation=false log-rotation-config-json",
        "By `maxsize`, `maxbackups` and `maxage`. Old files are not compressed"),
    (Supported, "unsafe-no-fsync=false", "Acknowledged writes do not survive a power loss"),
    (Supported, "help=false h=false version=false", "Print and exit"),

    (Ignored, "enable-v2=false enable-v2v3", "Ios serves only version 3 of the API, so requests to `/v2` fail"),
    (Ignored, "client-cert-file client-key-file", "A member never connects to its own client URLs"),
    (Ignored, "snapshot-count snapshot-catchup-entries max-snapshots max-wals",
        "Ios takes snapshots and trims its log by their sizes"),
    (Ignored, "backend-batch-interval backend-batch-limit backend-bbolt-freelist-type memory-mlock=false \
        bootstrap-defrag-threshold-megabytes stop-grpc-service-on-defrag=false txn-mode-write-with-shared-buffer=true \
        compaction-batch-limit compaction-sleep-interval", "Ios has no bbolt database"),
    (Ignored, "initial-corrupt-check=false corrupt-check-time compact-hash-check-enabled=false \
        compact-hash-check-time", "Ios always checks its files, and compares the states of members"),
    (Ignored, "enable-lease-checkpoint=false enable-lease-checkpoint-persist=false",
        "Leases always keep their remaining time"),
    (Ignored, "feature-gates downgrade-check-time", "This tunes parts of etcd that Ios does not have"),
    (Ignored, "pre-vote=true initial-election-tick-advance=true", "Elections always begin with a pre-vote"),
    (Ignored, "strict-reconfig-check=true", "A new member changes no quorum until it has caught up"),
    (Ignored, "grpc-keepalive-min-time grpc-keepalive-interval grpc-keepalive-timeout \
        raft-read-timeout raft-write-timeout socket-reuse-address=false socket-reuse-port=false",
        "Ios has its own limits and socket options for connections"),
    (Ignored, "logger warning-apply-duration", "Ios has one logger, and its own limit for slow steps"),
    (Ignored, "metrics enable-pprof=false enable-distributed-tracing=false distributed-tracing-address \
        distributed-tracing-service-name distributed-tracing-instance-id distributed-tracing-sampling-rate",
        "Ios always has all its metrics, and has neither profiles nor traces; see `ios top`"),
    (Ignored, "v2-deprecation proxy-failure-wait proxy-refresh-interval proxy-dial-timeout proxy-write-timeout \
        proxy-read-timeout discovery-fallback discovery-dial-timeout discovery-request-timeout \
        discovery-keepalive-time discovery-keepalive-timeout discovery-proxy discovery-srv-name discovery-cacert \
        discovery-cert discovery-key discovery-user discovery-password discovery-insecure-transport=true \
        discovery-insecure-skip-tls-verify=false", "This tunes a feature that is off"),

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
    let mut text = "Run a member of Ios with the flags, ETCD_* variables or configuration file of etcd\n\n\
                    Usage: etcd [FLAGS]\n       ios etcd [FLAGS]\n"
        .to_owned();
    for rows in TABLE.chunk_by(|first, second| first.0 == second.0) {
        text += match rows[0].0 {
            Supported => "\nHonoured:\n",
            Ignored => "\nNeedless, and without effect:\n",
            Rejected => "\nRefused, except with the value shown:\n",
        };
        for (_, flags, description) in rows {
            text.extend(flags.split(' ').map(|flag| format!("  --{flag}\n")));
            text += &format!("      {description}\n");
        }
    }
    text
}
