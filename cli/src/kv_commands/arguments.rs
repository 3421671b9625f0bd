//! The command line of the commands about keys, leases and revisions.

use crate::{arguments::span_or_zero, config::check_address};
use clap::{Args, Subcommand};
use ios_core::{ids::LeaseId, service::store::Attach, time::Span};
use std::{ffi::OsString, path::PathBuf};

#[derive(Subcommand, Clone, Debug)]
pub enum KvCommand {
    /// Print the value of a key, or all keys with a prefix
    #[command(before_help = "Examples:\n  ios get greeting\n  ios get photo --raw > photo.png\n  \
                             ios get -- -key-that-begins-with-a-hyphen\n  \
                             ios get --prefix sessions/ --limit 10")]
    Get {
        /// Key to read
        #[arg(required_unless_present = "prefix")]
        key: Option<OsString>,
        /// Print the value's bytes only, without a line end
        #[arg(long, conflicts_with = "prefix")]
        raw: bool,
        /// Print all keys with this prefix, like `ios ls`
        #[arg(long, value_name = "PREFIX", conflicts_with = "key")]
        prefix: Option<OsString>,
        #[command(flatten)]
        selection: Selection,
    },
    /// Write a value under a key
    #[command(before_help = "Examples:\n  ios put greeting 'hello, world'\n  ios put photo --file photo.png\n  \
                             date | ios put now --file -\n  ios put temperature -- -5\n  \
                             ios put worker/7 busy --lease $(ios lease grant 10s)")]
    Put {
        /// Key to write
        key: OsString,
        /// Value to write
        #[arg(required_unless_present = "file")]
        value: Option<OsString>,
        /// Read the value from this file, byte for byte; - is standard input
        #[arg(long, value_name = "FILE", conflicts_with = "value")]
        file: Option<PathBuf>,
        /// Delete the key when this lease ends; `keep` leaves the key's lease as it is
        #[arg(long, value_name = "ID", value_parser = attach)]
        lease: Option<Attach>,
        /// Create a new key: KEY and a number that grows with every write. Print its name
        #[arg(long)]
        sequential: bool,
    },
    /// Delete a key, or all keys with a prefix
    #[command(before_help = "Examples:\n  ios delete greeting\n  ios delete --prefix sessions/")]
    Delete(Delete),
    /// Check whether a key exists; exit with 3 if not
    #[command(before_help = "Example:\n  if ios exists greeting; then ios get greeting; fi")]
    Exists {
        /// Key to look for
        key: OsString,
    },
    /// Count keys
    #[command(before_help = "Examples:\n  ios count\n  ios count --prefix sessions/")]
    Count {
        /// Count only keys with this prefix. Many keys take several requests, all answered from the same state
        #[arg(long, value_name = "PREFIX")]
        prefix: Option<OsString>,
        /// Count the keys that existed at this revision
        #[arg(long, value_name = "REVISION")]
        at: Option<u64>,
    },
    /// List keys and values in the order of their keys
    #[command(
        before_help = "Examples:\n  ios ls\n  ios ls --prefix sessions/ --keys-only\n  ios ls --limit 10 -o json"
    )]
    Ls(List),
    /// Print changes of keys as they happen, or run a command after them
    #[command(before_help = "Examples:\n  ios watch conf/\n  ios watch conf/ --exec 'systemctl reload app'\n  \
                       ios watch --key greeting --from 17 -o json")]
    Watch(Watch),
    /// Compare and set: write a key only if it has the expected value, or does not exist
    #[command(before_help = "Examples:\n  ios cas greeting hello goodbye\n  ios cas --absent lock/backup worker-7")]
    #[command(override_usage = "ios cas [OPTIONS] <KEY> <OLD> <NEW>\n       ios cas [OPTIONS] --absent <KEY> <NEW>")]
    Cas {
        /// Key to compare and set
        key: OsString,
        /// Expected value
        #[arg(value_name = "OLD")]
        first: OsString,
        /// New value
        #[arg(value_name = "NEW", required_unless_present = "absent")]
        second: Option<OsString>,
        /// Create the key; write nothing if it exists
        #[arg(long, conflicts_with = "second")]
        absent: bool,
    },
    /// Add to a value that is a whole number, and print the sum. A missing key counts as 0
    #[command(before_help = "Examples:\n  ios incr visits\n  ios incr stock -3")]
    Incr {
        /// Key to change
        key: OsString,
        /// Number to add
        #[arg(value_name = "N", default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
    },
    /// Execute several commands atomically, under conditions
    ///
    /// The text is a line of the interactive client. Conditions are about the value, version, created, modified or
    /// lease of a key, or of every key with a prefix. The exit code is 3 if a condition does not hold.
    #[command(before_help = "Examples:\n  ios txn 'if version(a) = 0 then put a 1 else get a'\n  \
                             ios txn 'if value(a) = 1 and version(prefix jobs/) = 0 then delete a; put b 2'\n  \
                             ios txn 'put a 1; put b 2'")]
    Txn {
        /// `if CONDITION and ... then COMMAND; ... else COMMAND; ...`, or commands alone
        #[arg(value_name = "TEXT")]
        text: String,
    },
    /// Create, refresh, end and show leases. The keys of a lease are deleted with it
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// Print all keys with their values and leases, as they are at one revision, for `ios import`
    #[command(
        before_help = "Examples:\n  ios export > backup.jsonl\n  ios export sessions/ | gzip > sessions.jsonl.gz"
    )]
    Export {
        /// Only keys with this prefix
        prefix: Option<OsString>,
        /// Print the state as it was at this revision
        #[arg(long, value_name = "REVISION")]
        at: Option<u64>,
    },
    /// Write the keys of an export, or copy a running etcd
    ///
    /// The whole file is checked before anything is written. Up to 500 keys are then written at a time, so clients may
    /// see a part of them, and a part remains if the import fails. Importing the file again completes it. The keys of a
    /// lease get a new lease with the same time to live.
    ///
    /// With --etcd, all keys and leases are copied, and then their changes as they come. After Ctrl-C, the import
    /// compares both stores, and its last line says that clients can switch. Otherwise, the exit code is not 0.
    #[command(before_help = "Examples:\n  ios export > backup.jsonl; ios import backup.jsonl\n  \
                             zcat sessions.jsonl.gz | ios import - --replace\n  \
                             ios import --etcd http://10.0.0.7:2379")]
    Import {
        /// File to read; standard input if it is - or left out
        file: Option<PathBuf>,
        #[command(flatten)]
        etcd: Etcd,
        /// Delete the keys that are not in the file or in etcd. With a file, only those with the prefix of the export
        #[arg(long)]
        replace: bool,
    },
    /// Forget all states before a revision. They can no longer be read
    #[command(before_help = "Example:\n  ios compact 2")]
    Compact {
        /// Oldest revision to keep
        revision: u64,
    },
}

/// The commands about leases.
#[derive(Subcommand, Clone, Debug)]
pub enum LeaseCommand {
    /// Create a lease and print its id
    #[command(before_help = "Example:\n  ios put worker/7 busy --lease $(ios lease grant 10s)")]
    Grant {
        /// Time after which the lease ends, unless it is refreshed, such as 30s or 5m. A number alone counts seconds
        #[arg(value_name = "TTL", value_parser = span_or_zero)]
        ttl: Span,
    },
    /// Start the time of a lease again, and print that time
    Refresh {
        /// Id of the lease
        #[arg(value_parser = lease)]
        id: LeaseId,
    },
    /// Refresh a lease again and again, until it is ended
    ///
    /// Exits with 3 when the lease has ended, for example by `ios lease revoke`.
    Keep {
        /// Id of the lease
        #[arg(value_parser = lease)]
        id: LeaseId,
    },
    /// End a lease and delete its keys
    Revoke {
        /// Id of the lease
        #[arg(value_parser = lease)]
        id: LeaseId,
    },
    /// Print the time that is left, and the keys
    Show {
        /// Id of the lease
        #[arg(value_parser = lease)]
        id: LeaseId,
    },
    /// List the ids of all leases
    Ls,
}

fn lease(text: &str) -> Result<LeaseId, String> {
    text.parse().map_err(|_| "the id of a lease is a hexadecimal number, as `ios lease grant` prints it".to_owned())
}

/// The etcd that is imported. The options are those of `etcdctl`.
#[derive(Args, Clone, Debug)]
pub struct Etcd {
    /// Copy the etcd at this address, and follow its changes
    #[arg(long = "etcd", value_name = "http://HOST:PORT", conflicts_with = "file", value_parser = etcd_url)]
    pub address: Option<String>,
    /// For an https:// address: the certificate of the authority that etcd's certificate is from
    #[arg(long, value_name = "FILE", requires = "address")]
    pub cacert: Option<PathBuf>,
    /// The certificate to show to etcd
    #[arg(long, value_name = "FILE", requires_all = ["key", "cacert"])]
    pub cert: Option<PathBuf>,
    /// The private key of that certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
}

/// Checks an address of etcd. Without a scheme, it gets `http://`.
fn etcd_url(text: &str) -> Result<String, String> {
    let (scheme, address) = text.split_once("://").unwrap_or(("http", text));
    let address = address.trim_end_matches('/');
    if !["http", "https"].contains(&scheme) {
        return Err("an address of etcd begins with http:// or https://".to_owned());
    }
    check_address(address).map(|()| format!("{scheme}://{address}"))
}

fn attach(text: &str) -> Result<Attach, String> {
    if text == "keep" { Ok(Attach::Keep) } else { lease(text).map(Attach::To) }
}

#[derive(Args, Clone, Debug)]
pub struct Delete {
    /// Key to delete
    #[arg(required_unless_present_any = ["prefix", "all"])]
    pub key: Option<OsString>,
    /// Delete all keys with this prefix, and print their number. This is not atomic: up to 1000 keys are deleted at a
    /// time, and a key written meanwhile may remain
    #[arg(long, value_name = "PREFIX", conflicts_with = "key")]
    pub prefix: Option<OsString>,
    /// Delete all keys, in the same way as --prefix
    #[arg(long, conflicts_with_all = ["key", "prefix"])]
    pub all: bool,
}

#[derive(Args, Clone, Debug)]
pub struct List {
    /// Same as --prefix
    #[arg(value_name = "PREFIX")]
    pub beginning: Option<OsString>,
    /// List only keys with this prefix
    #[arg(long, value_name = "PREFIX", conflicts_with = "beginning")]
    pub prefix: Option<OsString>,
    #[command(flatten)]
    pub selection: Selection,
}

/// The state to read, and the part of it to print.
#[derive(Args, Clone, Debug)]
pub struct Selection {
    /// Read the state as it was at this revision
    #[arg(long, value_name = "REVISION")]
    pub at: Option<u64>,
    /// Print at most this many keys
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: Option<u32>,
    /// Print keys without their values
    #[arg(long)]
    pub keys_only: bool,
}

#[derive(Args, Clone, Debug)]
pub struct Watch {
    /// Watch the keys with this prefix; all keys if it is left out
    #[arg(value_name = "PREFIX")]
    pub prefix: Option<OsString>,
    /// Watch only this key
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    pub key: Option<OsString>,
    /// Begin with the changes of this revision. By default, only changes after the start of the command count
    #[arg(long, value_name = "REVISION")]
    pub from: Option<u64>,
    /// Run this shell command after changes, in place of printing them. It runs once at a time; changes meanwhile lead
    /// to one more run. IOS_REVISION is the revision of the latest change
    #[arg(long, value_name = "COMMAND")]
    pub exec: Option<OsString>,
}

impl KvCommand {
    /// Whether it sends reads, so that `--read` applies.
    pub fn reads(&self) -> bool {
        use KvCommand::{Count, Exists, Export, Get, Lease, Ls, Txn};
        matches!(
            self,
            Get { .. }
                | Exists { .. }
                | Count { .. }
                | Ls(_)
                | Export { .. }
                | Txn { .. }
                | Lease(LeaseCommand::Show { .. } | LeaseCommand::Ls)
        )
    }
}
