//! The arguments of the commands for keys, leases and revisions.

use crate::{
    backup::arguments::Identity,
    connection::point_in_time::PointInTime,
    exit::{CommandError, Exit},
    options::{parse_duration_or_zero, parse_ttl},
};
use clap::{Args, Subcommand};
use iosdb_config::check_address;
use iosdb_core::{LeaseId, Nanos, Revision};
use iosdb_store::PutLease;
use std::{ffi::OsString, os::unix::ffi::OsStrExt, path::PathBuf};

#[derive(Subcommand, Clone, Debug)]
pub enum KvCommand {
    /// Print the value of a key, or all keys with a prefix
    #[command(before_help = "Examples:\n  ios get greeting\n  ios get photo --raw > photo.png\n  \
                             ios get -- -key-that-begins-with-a-hyphen\n  \
                             ios get --prefix sessions/ --limit 10")]
    Get {
        /// Key to read
        #[arg(required_unless_present = "as_prefix")]
        key: Option<OsString>,
        /// Print all keys from KEY up to, but excluding, this key
        #[arg(conflicts_with_all = ["as_prefix", "from_key"])]
        end: Option<OsString>,
        /// Print only the bytes of the value, without a trailing newline
        #[arg(long, conflicts_with_all = ["as_prefix", "end", "from_key", "count_only"])]
        raw: bool,
        #[command(flatten)]
        prefix: Prefix,
        /// Print KEY and all keys that sort after it
        #[arg(long, conflicts_with = "as_prefix")]
        from_key: bool,
        /// With --prefix, print the number of keys, like `ios count`
        #[arg(long, conflicts_with = "limit")]
        count_only: bool,
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        source: FromArchive,
    },
    /// Write a value under a key
    #[command(before_help = "Examples:\n  ios put greeting 'hello, world'\n  ios put photo --file photo.png\n  \
                             date | ios put now --file -\n  ios put temperature -- -5\n  \
                             ios put worker/7 busy --ttl 10s")]
    #[command(visible_alias = "set")]
    Put {
        /// Key to write
        key: OsString,
        /// Value to write
        #[arg(required_unless_present = "file")]
        value: Option<OsString>,
        /// Read the value from this file, byte for byte; - is standard input
        #[arg(long, value_name = "FILE", conflicts_with = "value")]
        file: Option<PathBuf>,
        /// Attach the key to this lease, so that the key is deleted when the lease expires. `--lease keep` keeps the
        /// key's current lease
        #[arg(long, value_name = "ID", value_parser = parse_put_lease)]
        lease: Option<PutLease>,
        /// Delete the key after this time, unless it is written again. The key gets a new lease of its own
        #[arg(long, value_name = "TIME", value_parser = parse_ttl, conflicts_with = "lease")]
        ttl: Option<Nanos>,
        /// Create a new key by appending an increasing number to KEY, and print the new key
        #[arg(long)]
        sequential: bool,
    },
    /// Delete a key, or all keys with a prefix
    ///
    /// With --prefix, the command prints the number of deleted keys. Deleting a prefix is not atomic: up to 1000 keys
    /// are deleted at a time, so a key that is written during the deletion may remain. An empty prefix is rejected.
    /// Afterwards, `ios delete` prints on standard error how to undo the deletion.
    #[command(before_help = "Examples:\n  ios delete greeting\n  ios delete --prefix sessions/")]
    #[command(visible_aliases = ["del", "rm"])]
    Delete(Delete),
    /// Check whether a key exists; exit with 3 if not
    #[command(before_help = "Example:\n  if ios exists greeting; then ios get greeting; fi")]
    Exists {
        /// Key to look for
        key: OsString,
    },
    /// Count all keys, or those with a prefix
    #[command(before_help = "Examples:\n  ios count\n  ios count --prefix sessions/")]
    Count {
        /// Count only keys with this prefix. The count is consistent: even if it takes several requests, they all read
        /// the same revision
        #[arg(value_name = "PREFIX")]
        prefix_argument: Option<OsString>,
        #[command(flatten)]
        prefix: Prefix,
        /// Count the keys that existed at this revision (17), age (10m) or time (14:33 local, 2026-12-28T11:40Z)
        #[arg(long, visible_alias = "rev", value_name = "WHEN")]
        at: Option<PointInTime>,
    },
    /// List keys and their values, sorted by key
    #[command(
        before_help = "Examples:\n  ios ls\n  ios ls --prefix sessions/ --keys-only\n  ios ls --limit 10 -o json"
    )]
    #[command(visible_alias = "list")]
    Ls(List),
    /// Print changes to keys as they happen, or run a command after each change
    #[command(before_help = "Examples:\n  ios watch conf/\n  ios watch conf/ --exec 'systemctl reload app'\n  \
                       ios watch --key greeting --from 17 -o json")]
    Watch(Watch),
    /// Show who changed which keys, and when, newest first
    ///
    /// The author is the user who made the change. In a cluster without users, the author is the client's address and
    /// the name that the client reported, which is not verified.
    ///
    /// The table shortens long values, and shows an operation on many keys as one row. Use `-o wide` or `-o json` to
    /// see everything. The exit code is 3 if no change is found.
    #[command(before_help = "Examples:\n  ios history\n  ios history greeting\n  \
                             ios history --prefix conf/ --author ada --from 1h")]
    History(History),
    /// Show how keys differ between two revisions or points in time
    #[command(before_help = "Examples:\n  ios diff --from 1h\n  ios diff conf/ --from 2h --to 10m")]
    Diff(Diff),
    /// Compare and set: write a key only if it has the expected value, or does not exist
    #[command(before_help = "Examples:\n  ios cas greeting hello goodbye\n  ios cas --absent lock/backup worker-7")]
    #[command(override_usage = "ios cas [OPTIONS] <KEY> <OLD> <NEW>\n       ios cas [OPTIONS] --absent <KEY> <NEW>")]
    Cas {
        /// Key to compare and set
        key: OsString,
        /// Value that the key must have
        #[arg(value_name = "OLD")]
        first: OsString,
        /// Value to write if the comparison succeeds
        #[arg(value_name = "NEW", required_unless_present = "absent")]
        second: Option<OsString>,
        /// Write the key only if it does not exist yet
        #[arg(long, conflicts_with = "second")]
        absent: bool,
    },
    /// Add a number to an integer value, and print the sum. A missing key counts as 0
    #[command(before_help = "Examples:\n  ios incr visits\n  ios incr stock -3")]
    Incr {
        /// Key to change
        key: OsString,
        /// Number to add
        #[arg(value_name = "N", default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
    },
    /// Run several commands as one atomic transaction, optionally with conditions
    ///
    /// TEXT has the same syntax as a line in the interactive client. A condition compares the `value`, `version`,
    /// `created`, `modified` or `lease` of one key, or of every key with a prefix. The exit code is 3 if a condition is
    /// false.
    #[command(before_help = "Examples:\n  ios txn 'if version(a) = 0 then put a 1 else get a'\n  \
                             ios txn 'if value(a) = 1 and version(prefix jobs/) = 0 then delete a; put b 2'\n  \
                             ios txn 'put a 1; put b 2'")]
    Txn {
        /// `if CONDITION and ... then COMMAND; ... else COMMAND; ...`, or only commands, separated by semicolons
        #[arg(value_name = "TEXT")]
        text: String,
    },
    /// Grant, refresh, revoke and list leases. When a lease expires, its keys are deleted
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// Print all keys, values and leases at one revision, in the format that `ios import` reads
    ///
    /// With --etcd, the command instead copies all keys and leases to an etcd cluster, to roll back a migration. Stop
    /// all writers first. The last line of the output shows the options to pass to `etcdutl snapshot restore`, so that
    /// etcd continues at a higher revision than Ios had reached.
    #[command(
        before_help = "Examples:\n  ios export > backup.jsonl\n  ios export sessions/ | gzip > sessions.jsonl.gz\n  \
                       ios export --etcd http://10.0.0.7:2379 --replace"
    )]
    #[command(mut_arg("archive", |archive| archive.conflicts_with("address")))]
    Export {
        /// Only keys with this prefix
        #[arg(conflicts_with = "address")]
        prefix: Option<OsString>,
        /// Print the state as it was at this revision (17), age (10m) or time (14:33 local, 2026-12-28T11:40Z)
        #[arg(long, visible_alias = "rev", value_name = "WHEN", conflicts_with = "address")]
        at: Option<PointInTime>,
        #[command(flatten)]
        source: FromArchive,
        #[command(flatten)]
        etcd: Etcd,
        /// Overwrite the keys in etcd, and delete the keys that exist only in etcd
        #[arg(long, requires = "address")]
        replace: bool,
    },
    /// Import keys from the output of `ios export`, or from a running etcd
    ///
    /// The whole file is validated before anything is written. The keys are then written up to 500 at a time, so
    /// clients may see a partial import. If the import fails, the keys that were already written remain; import the
    /// file again to complete it. Each lease in the file is replaced by a new lease with the same time to live.
    ///
    /// If the store is empty and the file comes from another cluster, the import first raises the revision and compacts
    /// the history, as a restore does. So fencing tokens keep growing.
    ///
    /// With --etcd, the command copies all keys and leases, and then keeps copying changes as they happen. When you
    /// press Ctrl-C, it compares both stores. If they match, it copies the users and roles, and its last line says that
    /// clients can switch to Ios. If they differ, the exit code is not 0. The import also stops if another client
    /// writes to Ios, or if etcd loses its data.
    #[command(before_help = "Examples:\n  ios export > backup.jsonl; ios import backup.jsonl\n  \
                             zcat sessions.jsonl.gz | ios import - --replace --prefix sessions/\n  \
                             ios import --etcd http://10.0.0.7:2379")]
    Import {
        /// File to read. By default, or with -, standard input is read
        #[arg(conflicts_with = "address")]
        file: Option<PathBuf>,
        #[command(flatten)]
        etcd: Etcd,
        /// Delete the keys that are not in the file or in etcd. If the file is an export of one prefix, only keys with
        /// that prefix are deleted. When importing a file, you must also give --prefix or --all
        #[arg(long)]
        replace: bool,
        /// With --etcd and --replace: start even if other clients have written to Ios, or if etcd no longer has the
        /// data of an earlier import. Whatever etcd does not have is lost
        #[arg(long, requires_all = ["address", "replace"], conflicts_with = "file")]
        accept_loss: bool,
        /// Change only keys with this prefix. The file must be an export of this prefix or of a longer prefix. With
        /// this option, the import does not raise the store's revision
        #[arg(long, conflicts_with = "address")]
        prefix: Option<OsString>,
        /// With --replace: confirm that keys may be deleted anywhere under the prefix that was exported. If the file is
        /// a full export, that is the whole store
        #[arg(long, requires = "replace", conflicts_with_all = ["address", "prefix"])]
        all: bool,
        /// Derive the store's revision from the clock of this machine, even if that clock seems to have been reset
        #[arg(long, conflicts_with = "prefix")]
        ignore_clock: bool,
    },
    /// Undo your last change, or the change at a given revision
    ///
    /// The command shows the planned writes, and asks for confirmation. It skips keys that were modified again after
    /// that change, and keys that have or had a lease. Skipped keys are listed, and the exit code is then 3.
    ///
    /// An undo of more than 1000 keys or 200 KiB takes several requests. If it fails partway, run the command again
    /// with the same revision to write the remaining keys.
    #[command(before_help = "Examples:\n  ios undo 17\n  ios undo 17..20 --prefix conf/ --yes")]
    Undo(Undo),
    /// Revert keys to their state at an earlier revision or time
    ///
    /// Keys that did not exist at that time are deleted, unless you give --missing-only. All keys are written in one
    /// transaction. If the transaction would be too large, the command warns you, and then restores the keys in several
    /// transactions, in the order in which the keys were created.
    ///
    /// If a prefix, key or pattern matches no key, nothing is written, and the exit code is 4. However, the command
    /// only prints a warning if you give just one prefix, the prefix contains no `*`, and you use neither
    /// --missing-only nor --exclude.
    ///
    /// Like `ios undo`, the command asks for confirmation, and lists the keys that it skips.
    #[command(before_help = "Examples:\n  ios revert conf/ --to 10m\n  ios revert conf/ jobs/ --to 17 --dry-run\n  \
                             ios revert --pattern 'users/*/photos/' --missing-only --to 10m")]
    Revert(Revert),
    /// Discard the history before a revision. Older revisions can no longer be read
    #[command(before_help = "Example:\n  ios compact 2")]
    #[command(alias = "compaction")]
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
        /// Time after which the lease expires unless it is refreshed, such as 30s or 5m. A number without a unit means
        /// seconds
        #[arg(value_name = "TTL", value_parser = parse_duration_or_zero)]
        ttl: Nanos,
    },
    /// Refresh a lease once, and print its time to live
    Refresh {
        /// Id of the lease
        #[arg(value_parser = parse_lease)]
        id: LeaseId,
    },
    /// Keep a lease alive by refreshing it continuously
    ///
    /// The command exits with 3 if the lease no longer exists, for example after `ios lease revoke`.
    #[command(alias = "keep-alive")]
    Keep {
        /// Id of the lease
        #[arg(value_parser = parse_lease)]
        id: LeaseId,
    },
    /// Revoke a lease and delete its keys
    Revoke {
        /// Id of the lease
        #[arg(value_parser = parse_lease)]
        id: LeaseId,
    },
    /// Print the remaining time and the keys of a lease
    #[command(alias = "timetolive")]
    Show {
        /// Id of the lease
        #[arg(value_parser = parse_lease)]
        id: LeaseId,
    },
    /// List the ids of all leases
    #[command(visible_alias = "list")]
    Ls,
}

fn parse_lease(text: &str) -> Result<LeaseId, String> {
    text.parse().map_err(|_| "the id of a lease is a hexadecimal number, as `ios lease grant` prints it".to_owned())
}

/// The etcd cluster that `ios import` copies from, that `ios export` copies to, or that `ios preflight` checks.
#[derive(Args, Clone, Debug)]
pub struct Etcd {
    /// Connect to the running etcd at this address, instead of using a file
    #[arg(long = "etcd", value_name = "http://HOST:PORT", value_parser = parse_etcd_url)]
    pub address: Option<String>,
    /// For an https:// address: the certificate of the CA that issued etcd's certificate
    #[arg(long, value_name = "FILE", requires = "address")]
    pub etcd_cacert: Option<PathBuf>,
    /// The client certificate to present to etcd
    #[arg(long, value_name = "FILE", requires_all = ["etcd_key", "etcd_cacert"])]
    pub etcd_cert: Option<PathBuf>,
    /// The private key of --etcd-cert
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    pub etcd_key: Option<PathBuf>,
    /// Log in to etcd as this user, who needs the role root. Without a password, ios reads it from standard input
    #[arg(long, value_name = "NAME[:PASSWORD]", env = "IOS_ETCD_USER", hide_env_values = true)]
    pub etcd_user: Option<String>,
}

/// Validates an etcd address, and prepends `http://` if it has no scheme.
fn parse_etcd_url(text: &str) -> Result<String, String> {
    let (scheme, address) = text.split_once("://").unwrap_or(("http", text));
    let address = address.trim_end_matches('/');
    if !["http", "https"].contains(&scheme) {
        return Err("an address of etcd begins with http:// or https://".to_owned());
    }
    if address.contains('@') {
        return Err("give the user with --etcd-user".to_owned());
    }
    check_address(address).map(|()| format!("{scheme}://{address}"))
}

fn parse_put_lease(text: &str) -> Result<PutLease, String> {
    if text == "keep" { Ok(PutLease::Keep) } else { parse_lease(text).map(PutLease::To) }
}

// `--prefix` takes a value only after `=`. Otherwise it is a flag, so both orders work: `ios get KEY --prefix`, as in
// `etcdctl`, and `ios get --prefix KEY`, where KEY only looks like the option's value.
#[derive(Args, Clone, Debug, Default)]
pub struct Prefix {
    /// Treat the argument as a prefix, which selects all keys that begin with it
    #[arg(long = "prefix", value_name = "PREFIX", require_equals = true)]
    as_prefix: Option<Option<OsString>>,
}

impl Prefix {
    /// The prefix that `--prefix` selects, or `None` if the command's argument is a plain key. If `--prefix` has no
    /// value and the command has no argument, the prefix is empty.
    pub fn of<'a>(&'a self, argument: Option<&'a OsString>) -> Result<Option<&'a [u8]>, CommandError> {
        let usage = |message| Err(CommandError::new(Exit::Usage, message));
        let Some(value) = &self.as_prefix else { return Ok(None) };
        // `etcdctl` accepts `=true` or `=false` after any flag.
        match (value.as_ref().map(|value| value.as_bytes()), argument.map(|argument| argument.as_bytes())) {
            (Some(b"true" | b"false"), None) => usage("the prefix is missing; write: --prefix PREFIX"),
            (Some(b"false"), Some(_)) => Ok(None),
            (None | Some(b"true"), prefix) | (prefix, None) => Ok(Some(prefix.unwrap_or_default())),
            (Some(_), Some(_)) => usage("give one prefix only: --prefix PREFIX"),
        }
    }

    /// Like [`Self::of`], for a command whose argument is a prefix even without `--prefix`. If the argument is
    /// missing, the prefix is empty.
    pub fn required<'a>(&'a self, argument: Option<&'a OsString>) -> Result<&'a [u8], CommandError> {
        match self.of(argument)? {
            None if self.as_prefix.is_some() => Err(CommandError::new(
                Exit::Usage,
                "this command takes a prefix. For one key: ios get KEY, or ios watch --key KEY",
            )),
            prefix => Ok(prefix.or(argument.map(|prefix| prefix.as_bytes())).unwrap_or_default()),
        }
    }
}

#[derive(Args, Clone, Debug)]
pub struct Delete {
    /// Key to delete
    #[arg(required_unless_present_any = ["as_prefix", "all"])]
    pub key: Option<OsString>,
    #[command(flatten)]
    pub prefix: Prefix,
    /// Delete all keys, in the same way as --prefix
    #[arg(long, conflicts_with_all = ["key", "as_prefix"])]
    pub all: bool,
    /// List the keys that would be deleted, without deleting them
    #[arg(long)]
    pub dry_run: bool,
}

#[derive(Args, Clone, Debug)]
pub struct Undo {
    /// A revision from `ios history`. If one command wrote several revisions, as a large deletion does, all of them are
    /// undone. To undo an exact range of revisions, write FIRST..LAST. The default is the last change that you made
    /// with `ios` from your login on this machine
    #[arg(value_name = "REVISION", value_parser = parse_revisions)]
    pub revisions: Option<Revisions>,
    /// Only keys with this prefix
    #[arg(long)]
    pub prefix: Option<OsString>,
    /// Only this key
    #[arg(long, conflicts_with = "prefix")]
    pub key: Option<OsString>,
    /// Only restore deleted keys, with the last value that they had
    #[arg(long)]
    pub deleted: bool,
    #[command(flatten)]
    pub options: UndoOptions,
}

/// The revisions that `ios undo` reverses: all those of the operation that includes one revision, or an exact range.
#[derive(Clone, Copy, Debug)]
pub enum Revisions {
    Operation(Revision),
    Range(Revision, Revision),
}

fn parse_revisions(text: &str) -> Result<Revisions, String> {
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first @ 1..), _) if last == text => Ok(Revisions::Operation(Revision(first))),
        (Ok(first @ 1..), Ok(last)) if first <= last => Ok(Revisions::Range(Revision(first), Revision(last))),
        _ => Err("expected revisions such as 17 or 17..20. For a time: ios revert PREFIX --to TIME".to_owned()),
    }
}

#[derive(Args, Clone, Debug)]
pub struct Revert {
    /// Revert the keys with these prefixes. A `*` is not a wildcard here; use --pattern for wildcards
    #[arg(value_name = "PREFIX", required_unless_present_any = ["all", "keys", "patterns"])]
    pub prefixes: Vec<OsString>,
    /// Revert exactly this key. May be repeated
    #[arg(long = "key", value_name = "KEY")]
    pub keys: Vec<OsString>,
    /// Revert the keys that begin with this pattern, in which `*` stands for any text, including slashes. Write `\*`
    /// for an asterisk, and `\\` for a backslash. May be repeated
    #[arg(long = "pattern", value_name = "PATTERN")]
    pub patterns: Vec<OsString>,
    /// Revert all keys
    #[arg(long, conflicts_with_all = ["prefixes", "keys", "patterns"])]
    pub all: bool,
    /// Leave out the keys that begin with this pattern. May be repeated
    #[arg(long = "exclude", value_name = "PATTERN")]
    pub excluded: Vec<OsString>,
    /// Only recreate keys that are missing now. Do not overwrite or delete any key
    #[arg(long)]
    pub missing_only: bool,
    /// The state to return to: a revision (17), an age (10m) or a time (14:33 local, 2026-12-28T11:40Z)
    #[arg(long, value_name = "WHEN")]
    pub to: PointInTime,
    #[command(flatten)]
    pub source: FromArchive,
    #[command(flatten)]
    pub options: UndoOptions,
}

#[derive(Args, Clone, Debug)]
pub struct UndoOptions {
    /// Write without asking for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// List every key that would be written, without writing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Do not skip keys that have a lease, provided that the lease still exists. The keys of locks, elections and
    /// semaphores are always skipped
    #[arg(long)]
    pub with_leases: bool,
}

#[derive(Args, Clone, Debug)]
pub struct List {
    /// List only keys with this prefix
    #[arg(value_name = "PREFIX")]
    pub prefix_argument: Option<OsString>,
    #[command(flatten)]
    pub prefix: Prefix,
    #[command(flatten)]
    pub selection: Selection,
}

/// The state to read, and the part of it to print.
#[derive(Args, Clone, Debug, Default)]
pub struct Selection {
    /// Read the state as it was at this revision (17), age (10m) or time (14:33 local, 2026-12-28T11:40Z)
    #[arg(long, visible_alias = "rev", value_name = "WHEN")]
    pub at: Option<PointInTime>,
    /// Print at most this many keys
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    pub limit: Option<u32>,
    /// Print keys without their values
    #[arg(long)]
    pub keys_only: bool,
    /// Print values without their keys. This needs the output format `simple`
    #[arg(long, alias = "print-value-only", conflicts_with = "keys_only")]
    pub values_only: bool,
}

fn parse_limit(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(0) => Err("must be at least 1; leave it out to print all keys".to_owned()),
        parsed => parsed.map_err(|error| format!("{error}")),
    }
}

#[derive(Args, Clone, Debug)]
pub struct Watch {
    /// Watch the keys with this prefix. By default, all keys are watched
    #[arg(value_name = "PREFIX")]
    pub prefix: Option<OsString>,
    #[command(flatten)]
    pub prefix_flag: Prefix,
    /// Watch only this key
    #[arg(long, value_name = "KEY", conflicts_with_all = ["prefix", "as_prefix"])]
    pub key: Option<OsString>,
    /// Start at this revision (17), or at the first change after a point in time, which you can also give as an age
    /// (10m). By default, and with revision 0, the watch starts at the next change
    #[arg(long, visible_alias = "rev", value_name = "WHEN")]
    pub from: Option<PointInTime>,
    /// Instead of printing changes, run this shell command once at the start and again after changes. If keys change
    /// while the command is running, it runs once more after it has finished. If the command fails, it is run again.
    /// The variables IOS_EVENT (start, put or delete), IOS_KEY and IOS_REVISION describe the latest change
    #[arg(long, value_name = "COMMAND")]
    pub exec: Option<OsString>,
}

#[derive(Args, Clone, Debug)]
pub struct History {
    /// Show the changes to this key. By default, changes to all keys are shown
    pub key: Option<OsString>,
    #[command(flatten)]
    pub prefix: Prefix,
    /// Show only changes since this revision (17), age (10m) or time (14:33 local, 2026-12-28T11:40Z)
    #[arg(long, alias = "since", value_name = "WHEN")]
    pub from: Option<PointInTime>,
    /// Show only changes up to this revision, age or time
    #[arg(long, alias = "until", value_name = "WHEN")]
    pub to: Option<PointInTime>,
    /// Show only changes by this user or client address. In a cluster without users, NAME can also be the application
    /// name, login name or host name that the client reported
    #[arg(long, value_name = "NAME")]
    pub author: Option<String>,
    /// Show at most this many entries [default: 100, or all with --from]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: Option<u32>,
    #[command(flatten)]
    pub source: FromArchive,
}

#[derive(Args, Clone, Debug)]
pub struct Diff {
    /// Compare only keys with this prefix
    #[arg(value_name = "PREFIX")]
    pub prefix_argument: Option<OsString>,
    #[command(flatten)]
    pub prefix: Prefix,
    /// The older state: a revision (17), an age (10m) or a time (14:33 local, 2026-12-28T11:40Z)
    #[arg(long, value_name = "WHEN")]
    pub from: PointInTime,
    /// The newer state, as a revision, an age or a time [default: the current state]
    #[arg(long, value_name = "WHEN")]
    pub to: Option<PointInTime>,
}

#[derive(Args, Clone, Debug, Default)]
pub struct FromArchive {
    /// Read from the archive that `ios backup` wrote to TARGET, instead of from the cluster
    #[arg(long, value_name = "TARGET")]
    pub archive: Option<PathBuf>,
    #[command(flatten)]
    pub identity: Identity,
}

impl KvCommand {
    /// Whether the command may change keys, so that `--show-revision` applies.
    pub fn changes_keys(&self) -> bool {
        use KvCommand::{Cas, Delete, Import, Incr, Lease, Put, Revert, Txn, Undo};
        match self {
            Import { etcd, .. } => etcd.address.is_none(),
            Lease(command) => matches!(command, LeaseCommand::Revoke { .. }),
            _ => matches!(self, Put { .. } | Delete(_) | Cas { .. } | Incr { .. } | Txn { .. } | Undo(_) | Revert(_)),
        }
    }

    /// Whether the command sends reads, so that `--read` applies.
    pub fn sends_reads(&self) -> bool {
        use KvCommand::{Count, Exists, Export, Get, Lease, Ls, Txn};
        matches!(
            self,
            Get { .. }
                | Exists { .. }
                | Count { .. }
                | Ls(_)
                | KvCommand::History(_)
                | KvCommand::Diff(_)
                | Export { .. }
                | Txn { .. }
                | Lease(LeaseCommand::Show { .. } | LeaseCommand::Ls)
        )
    }
}
