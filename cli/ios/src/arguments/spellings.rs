//! Commands and options as `etcdctl` and `redis-cli` spell them. A spelling with a clear meaning in Ios is translated
//! before the command line is parsed. Every other spelling gets an error that suggests the Ios alternative.
//!
//! A mere synonym for a command or an option is not listed here: it is a `clap` alias.

use clap::{
    Command,
    builder::StyledStr,
    error::{ContextKind, ContextValue, Error, ErrorKind},
};
use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
};

/// Command patterns, each with its Ios equivalent. The first pattern that matches the start of a command wins.
///
/// In a pattern, `a|b` matches either word, ignoring case. A word in capitals matches any word except an option, and
/// the matched word is copied into the translation. `PREFIX*` matches a glob whose only wildcard is a final `*`.
const TRANSLATIONS: &[(&str, &str)] = &[
    // Commands of etcdctl.
    ("endpoint status", "status"),
    ("endpoint health", "health"),
    ("snapshot save", "backup"),
    ("snapshot status", "backup inspect"),
    ("lease keep-alive|keep ID --once", "lease refresh ID"),
    ("lease keep-alive|keep --once", "lease refresh"),
    ("elect NAME --listen|-l", "leader NAME --watch"),
    ("elect --listen|-l", "leader --watch"),
    // Commands of redis-cli.
    ("set KEY VALUE nx", "cas --absent KEY VALUE"),
    ("set KEY VALUE ex TIME", "put KEY VALUE --ttl TIME"),
    ("set KEY VALUE px TIME", "put KEY VALUE --ttl TIMEms"),
    ("setex KEY TIME VALUE", "put KEY VALUE --ttl TIME"),
    ("psetex KEY TIME VALUE", "put KEY VALUE --ttl TIMEms"),
    ("setnx", "cas --absent"),
    ("set KEY VALUE keepttl", "put KEY VALUE --lease keep"),
    ("incrby KEY AMOUNT", "incr KEY AMOUNT"),
    ("decr KEY", "incr KEY -1"),
    ("decrby KEY AMOUNT", "incr KEY -AMOUNT"),
    ("unlink", "delete"),
    ("keys PREFIX*", "ls --keys-only PREFIX"),
    ("dbsize", "count"),
    ("ping", "health"),
    ("info", "status"),
    // Commands of the interactive client.
    ("update", "put"),
    ("print", "ls"),
];

const USE_ENDPOINTS: &str = "to select a member: ios --endpoints HOST:PORT COMMAND";
const USE_LOCK: &str = "to hold a lock that expires if its holder disappears: ios lock NAME --try -- COMMAND";
const USE_PREFIX: &str = "to delete several keys: ios delete --prefix PREFIX, or ios txn 'delete A; delete B'";

/// Patterns of commands that Ios lacks, and what to do instead. If a translation matches too, the pattern with more
/// words wins. In a tie, the translation wins.
const HINTS: &[(&str, &str)] = &[
    // Commands of etcdctl.
    ("alarm", "to see all problems: ios doctor. To clear an alarm raised by hand: ios cluster disarm"),
    ("acl", "to give a user access to the keys with a prefix: ios user add NAME --prefix PREFIX"),
    ("check", "to measure a cluster: ios bench run. To check it: ios doctor"),
    ("defrag", "Ios needs no defragmentation. To discard old revisions: ios compact REVISION"),
    ("endpoint hashkv", "members compare their states automatically. To check the cluster: ios doctor"),
    ("endpoint", "use ios status, or ios health"),
    ("make-mirror", "to copy a running etcd and follow its changes: ios import --etcd http://HOST:PORT"),
    ("member promote", "to give a vote to a member that has joined: ios member add ID"),
    ("member update", "to change the addresses of a member: ios member move ID --peer HOST:PORT"),
    // The ids that etcdctl prints are not those of Ios, so a translated id might name the wrong member.
    ("move-leader", "use the member id that ios status prints: ios transfer --to n2"),
    ("snapshot restore", "for each member: ios restore FILE --id ID --config ios.toml --data DIRECTORY"),
    ("snapshot|save|bgsave", "to save the state: ios backup FILE"),
    // Commands of redis-cli.
    ("mget", "to read several keys at once: ios txn 'get A; get B'"),
    ("mset|msetnx", "to write several keys at once: ios txn 'put A 1; put B 2'"),
    ("getset|getdel", "to read a key and change it at once: ios txn 'get KEY; put KEY VALUE'"),
    ("multi|exec|discard|eval", "a transaction is one line: ios txn 'if version(A) = 0 then put A 1 else get A'"),
    ("append|rename|copy", "read the value with ios get KEY, then write it with ios put or ios cas"),
    ("incrby|decr|decrby", "to add a number, which may be negative: ios incr KEY N"),
    ("keys|scan", "Ios finds keys by their prefix: ios ls PREFIX --keys-only"),
    ("set KEY VALUE nx ex|px", USE_LOCK),
    ("set KEY VALUE ex|px TIME nx", USE_LOCK),
    ("set KEY VALUE xx", "to write only a key that exists: ios txn 'if version(KEY) > 0 then put KEY VALUE'"),
    ("expire|pexpire|expireat|setex|psetex", "write the key with its time to live: ios put KEY VALUE --ttl 60s"),
    ("ttl|pttl", "ios get KEY -o json shows the lease of a key, and ios lease show ID prints its TTL"),
    ("persist", "a key that is written without a lease never expires: ios put KEY VALUE"),
    ("flushall|flushdb", "to delete all keys: ios delete --all"),
    ("subscribe|psubscribe|monitor|publish", "ios watch PREFIX prints the changes that ios put KEY VALUE makes"),
    ("strlen", "use ios get KEY --raw | wc -c"),
    (
        "type|select|hset|hget|hgetall|hdel|sadd|srem|smembers|zadd|zrange",
        "Ios has one keyspace with plain values. Group them by a prefix: ios put user/name Ada; ios ls user/",
    ),
    ("lpush|rpush|lpop|rpop|lrange", "for a queue: ios put jobs/ VALUE --sequential; ios ls jobs/ --limit 1"),
    ("config get|set", "use ios config show for a file, and ios cluster show or ios cluster set for the cluster"),
    ("cluster info|nodes", "use ios status, or ios member ls"),
    ("shutdown", "a member stops cleanly on SIGTERM, for example by systemctl stop ios"),
];

/// Rows of (commands, `etcdctl` option, Ios equivalent). `None` drops the option, because Ios behaves that way by
/// default.
const OPTION_TRANSLATIONS: &[(&str, &str, Option<&str>)] = &[
    ("put", "--ignore-lease", Some("--lease=keep")),
    // This is not a `clap` alias, because `clap` would then suggest `--consistency` for a key or value that looks
    // similar, such as `--content`.
    (ANY_COMMAND, "--consistency", Some("--read")),
    (ANY_COMMAND, "--consistency=l", Some("--read=leader")),
    (ANY_COMMAND, "--consistency=s", Some("--read=stale")),
    ("lease", "--keys", None),
    ("status|health", "--cluster", None),
    (ANY_COMMAND, "--debug", Some("--log=debug")),
];

/// Rows of (Ios commands, options of other programs that these commands lack, what to do instead).
const OPTION_HINTS: &[(&str, &str, &str)] = &[
    ("get|ls", "--order|--sort-by", "Ios lists in the order of the keys. For another order: ios ls -o json | jq"),
    ("put", "--prev-kv", "to see the previous value: ios txn 'get KEY; put KEY VALUE'"),
    ("put", "--ignore-value", "specify the value again: ios put KEY VALUE --lease ID"),
    ("delete", "--prev-kv", "to see the previous value: ios txn 'get KEY; delete KEY'"),
    ("delete", "--from-key|--range", USE_PREFIX),
    ("watch", "--prev-kv", "ios watch PREFIX -o json prints the previous entry with each change"),
    ("watch", "--progress-notify|--interactive|-i", "ios watch PREFIX prints changes only, each with its revision"),
    ("txn", "--interactive|-i", TXN_USAGE),
    ("compact", "--physical", "members free the space automatically after a compaction: ios compact REVISION"),
    (
        "member",
        "--peer-urls|--learner",
        "use ios member reserve ID --peer HOST:PORT, then: ios serve --id ID --join HOST:PORT",
    ),
    (NO_COMMAND, "--id|--data", "to run a member, name the command first: ios serve --id 0 --init"),
    (ANY_COMMAND, "--hex", "-o json prints keys and values in hexadecimal if they are not UTF-8"),
    (
        ANY_COMMAND,
        "--dial-timeout|--keepalive-time|--keepalive-timeout",
        "--timeout TIME limits the total waiting time",
    ),
    (ANY_COMMAND, "--pass|-a", "to log in: ios --user NAME COMMAND, with the password in IOS_PASSWORD"),
    (ANY_COMMAND, "--key", "the private key of --cert is --cert-key FILE, and that of --etcd-cert is --etcd-key FILE"),
    (
        ANY_COMMAND,
        "--tls|--insecure-transport|--insecure-skip-tls-verify",
        "--cacert FILE turns on TLS, and verifies members",
    ),
    (ANY_COMMAND, "--discovery-srv|--discovery-srv-name|--insecure-discovery|-d|-p|-u", USE_ENDPOINTS),
    (ANY_COMMAND, "--scan|--pattern", "to list keys: ios ls PREFIX --keys-only"),
];

/// Rows of (flags of the Go prototype, what to do instead). These flags have a single hyphen, so `clap` takes them for
/// several short options, and would report only their first letter.
const PROTOTYPE_FLAG_HINTS: &[(&str, &str)] = &[
    ("-id", "to run a member: ios serve --id 0 --init"),
    ("-config", "convert the file once with `ios config convert FILE ios.toml`, then use --config ios.toml"),
    ("-disk", "to choose the data directory: ios serve --data DIR"),
    ("-listen-peers|-listen-clients", "use the options --listen-peer and --listen-client of `ios serve`"),
    ("-auto", "to run a workload: ios bench run --workload FILE"),
    (
        "-v|-vmodule|-logtostderr|-alsologtostderr|-stderrthreshold|-log_dir",
        "the log always goes to standard error. For more detail, use --log debug",
    ),
];

const TXN_USAGE: &str = "the transaction is one argument: ios txn 'if version(A) = 0 then put A 1 else get A'";

/// Ios commands that take different arguments in `etcdctl` or `redis-cli`. Each has a hint that is shown if the number
/// of arguments is wrong.
const ARGUMENT_HINTS: &[(&str, &str)] = &[
    ("put", "quote a value that contains spaces. To read the value from standard input: ios put KEY --file -"),
    ("delete", USE_PREFIX),
    ("exists", "to test several keys: ios txn 'exists A; exists B'"),
    ("watch", "to run a command after changes: ios watch PREFIX --exec 'COMMAND'"),
    ("txn", TXN_USAGE),
    ("lock", "the lock is held while a command runs: ios lock NAME -- COMMAND"),
    ("elect", "a candidate leads while a command runs: ios elect NAME VALUE -- COMMAND"),
];

/// A wildcard that matches every command.
const ANY_COMMAND: &str = "*";
/// Matches a command line that names no command.
const NO_COMMAND: &str = "";

/// Whether `word` is one of `choices`, which are separated by `|`.
fn is_one_of(word: &[u8], choices: &str) -> bool {
    choices.split('|').any(|choice| choice.as_bytes().eq_ignore_ascii_case(word))
}

fn applies_to(command: &str, commands: &str) -> bool {
    commands == ANY_COMMAND || is_one_of(command.as_bytes(), commands)
}

/// If `words` begin with the pattern, returns its placeholders, each with the text that it matched.
fn match_pattern<'w>(pattern: &'static str, words: &'w [OsString]) -> Option<Vec<(&'static str, &'w [u8])>> {
    let mut words = words.iter().map(|word| word.as_bytes());
    let mut captures = Vec::new();
    for part in pattern.split(' ') {
        let word = words.next()?;
        if !part.starts_with(char::is_uppercase) {
            is_one_of(word, part).then_some(())?;
        } else if word.starts_with(b"-") {
            return None;
        } else if let Some(name) = part.strip_suffix('*') {
            let prefix = word.strip_suffix(b"*").filter(|prefix| !prefix.iter().any(|byte| b"*?[\\".contains(byte)))?;
            captures.push((name, prefix));
        } else {
            captures.push((part, word));
        }
    }
    Some(captures)
}

/// Replaces the placeholder in a word of a translation with the text that the placeholder has matched.
fn fill_placeholder(word: &str, captures: &[(&str, &[u8])]) -> OsString {
    let filled = captures.iter().find_map(|(name, text)| {
        let (before, after) = word.split_once(name)?;
        Some(OsStr::from_bytes(&[before.as_bytes(), text, after.as_bytes()].concat()).to_owned())
    });
    filled.unwrap_or_else(|| word.into())
}

/// The position of the first word that is neither a global option nor the value of one.
fn command_position(root: &Command, line: &[OsString]) -> usize {
    let takes_value = |word: &str| {
        root.get_arguments().filter(|option| option.get_action().takes_values()).any(|option| {
            let mut long_names = option.get_long().into_iter().chain(option.get_all_aliases().unwrap_or_default());
            let mut short_names =
                option.get_short().into_iter().chain(option.get_all_short_aliases().unwrap_or_default());
            long_names.any(|long| word == format!("--{long}")) || short_names.any(|short| word == format!("-{short}"))
        })
    };
    let mut position = 1;
    while let Some(word) = line.get(position).filter(|word| word.as_bytes().starts_with(b"-") && *word != "--") {
        position += if takes_value(&word.to_string_lossy()) { 2 } else { 1 };
    }
    position.min(line.len())
}

/// The name of the command on a translated line; empty if it has none.
fn command_name<'c>(root: &'c Command, line: &[OsString]) -> &'c str {
    line.get(command_position(root, line)).and_then(|word| root.find_subcommand(word)).map_or("", Command::get_name)
}

/// Whether `word` is the first word of a pattern in `TRANSLATIONS` or `HINTS`.
pub fn is_foreign_command(word: &[u8]) -> bool {
    TRANSLATIONS.iter().chain(HINTS).any(|(pattern, _)| is_one_of(word, pattern.split(' ').next().unwrap_or_default()))
}

/// Translates a command line to Ios syntax. If Ios lacks the command, fails with a message that suggests an
/// alternative.
pub fn translate(root: &Command, line: &[OsString]) -> Result<Vec<OsString>, String> {
    let position = command_position(root, line);
    let mut line = line.to_vec();
    let Some(first) = line.get(position) else { return Ok(line) };
    let ios_command = root.find_subcommand(first.to_ascii_lowercase());
    // Without this check, the redis-cli option `-h HOST` would print the help and exit with 0.
    if ios_command.is_none() && line[position - 1] == "-h" {
        return Err(format!("-h prints the help; {USE_ENDPOINTS}"));
    }
    let words = &line[position..];
    let translation = TRANSLATIONS.iter().find_map(|(pattern, replacement)| {
        let captures = match_pattern(pattern, words)?;
        Some((
            pattern.split(' ').count(),
            replacement.split(' ').map(|word| fill_placeholder(word, &captures)).collect::<Vec<_>>(),
        ))
    });
    let translated_word_count = translation.as_ref().map_or(0, |(length, _)| *length);
    let is_longer_match = |pattern: &'static str| {
        pattern.split(' ').count() > translated_word_count && match_pattern(pattern, words).is_some()
    };
    if let Some((pattern, hint)) = HINTS.iter().find(|(pattern, _)| is_longer_match(pattern)) {
        let typed = words[..pattern.split(' ').count()].join(OsStr::new(" "));
        return Err(format!("Ios has no '{}' in this form\n\n  tip: {hint}", typed.display()));
    } else if let Some((length, replacement)) = translation {
        line.splice(position..position + length, replacement);
    } else if match_pattern("lock ls|list", words).is_some() && !words.iter().any(|word| word == "--") {
        // `lock ls` lists the locks. But if `--` and a command follow, `ls` is the name of a lock, and the line is not
        // translated.
        line.splice(position..position + 2, ["locks".into()]);
    } else if ios_command.is_some() {
        line[position].make_ascii_lowercase();
    }
    let command = command_name(root, &line);
    let after_options = line.split_off(line.iter().position(|word| word == "--").unwrap_or(line.len()));
    let translate_option = |word: OsString| {
        let row = OPTION_TRANSLATIONS.iter().find(|(scope, option, _)| applies_to(command, scope) && word == *option);
        row.map_or(Some(word), |(_, _, replacement)| replacement.map(OsString::from))
    };
    Ok(line.into_iter().filter_map(translate_option).chain(after_options).collect())
}

/// An error with a hint for each flag of the Go prototype on `line`, or `None` if the line has no such flag.
fn prototype_flag_error(line: &[OsString]) -> Option<Error> {
    let mut first_flag = None;
    let mut tips = String::new();
    for word in line.iter().skip(1).filter_map(|word| word.to_str()).take_while(|word| *word != "--") {
        let flag = word.split_once('=').map_or(word, |(flag, _)| flag);
        if let Some((_, hint)) = PROTOTYPE_FLAG_HINTS.iter().find(|(flags, _)| is_one_of(flag.as_bytes(), flags)) {
            first_flag.get_or_insert(flag);
            if !tips.contains(hint) {
                tips += &format!("  tip: {hint}\n");
            }
        }
    }
    let message = format!("'{}' is a flag of the Go prototype, which this version does not have", first_flag?);
    Some(Error::raw(ErrorKind::UnknownArgument, format!("{message}\n\n{tips}")))
}

/// Adds a hint to a parse error if `line` seems to be meant for `etcdctl`, `redis-cli` or the Go prototype. `line` is
/// already translated.
pub fn with_translation_hint(root: &Command, line: &[OsString], mut error: Error) -> Error {
    let command = command_name(root, line);
    // After other commands, such a word is more likely a key or a value.
    if error.kind() == ErrorKind::UnknownArgument
        && [NO_COMMAND, "serve", "init", "bench"].contains(&command)
        && let Some(error) = prototype_flag_error(line)
    {
        return error;
    }
    let mut tips = match error.get(ContextKind::Suggested) {
        Some(ContextValue::StyledStrs(tips)) => tips.clone(),
        _ => Vec::new(),
    };
    let hint = match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::UnknownArgument, Some(ContextValue::String(option))) if option.starts_with('-') => {
            let applies = |scope, options| applies_to(command, scope) && is_one_of(option.as_bytes(), options);
            let Some((_, _, hint)) = OPTION_HINTS.iter().find(|(scope, options, _)| applies(scope, options)) else {
                return error;
            };
            // The option is not a typo, so spelling suggestions would mislead.
            tips.clear();
            error.remove(ContextKind::SuggestedArg);
            Some(hint)
        }
        (ErrorKind::UnknownArgument | ErrorKind::MissingRequiredArgument, _) => {
            ARGUMENT_HINTS.iter().find(|(name, _)| *name == command).map(|(_, hint)| hint)
        }
        _ => None,
    };
    if let Some(hint) = hint {
        tips.push(StyledStr::from(*hint));
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    error
}
