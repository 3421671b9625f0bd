//! Tests of the command line: equivalent spellings, the help, and the hints with which mistakes are rejected.

use super::*;
use clap::CommandFactory;

#[test]
fn the_clap_definition_is_consistent() {
    Arguments::command().debug_assert();
}

fn parse(line: &str) -> Result<Arguments, String> {
    let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
    Arguments::parse_from(&arguments, &[]).map_err(|error| error.to_string())
}

#[test]
fn mistyped_option_is_not_parsed_as_data() {
    for (line, hint) in [
        ("ios put --endpoint 127.0.0.1:1", "'--endpoints'"),
        ("ios put key --content", "'-- --content'"),
        ("ios get -k", "'-- -k'"),
        ("ios cas a -1 2", "'-- -1'"),
        ("ios ls --prefx a", "'--prefix'"),
        ("ios put key value more", "'more'"),
        ("ios put key", "<VALUE>"),
        ("ios put key value --file x", "cannot be used with"),
        ("ios delete", "<KEY"),
        ("ios delete key --all", "cannot be used with"),
        ("ios cas key old", "<NEW>"),
        ("ios cas --absent key old new", "cannot be used with"),
        ("ios ls --limit 0", "leave it out to print all keys"),
    ] {
        let error = parse(line).unwrap_err();
        assert!(error.contains(hint), "{line}: {error}");
    }
    let arguments = parse("ios --timeout 1s cas -- -k -1 --2").unwrap();
    assert!(matches!(arguments.command, Some(Command::Kv(KvCommand::Cas { key, first, second: Some(second), .. }))
        if key == "-k" && first == "-1" && second == "--2"));
}

#[test]
fn every_duration_and_size_takes_units() {
    for (line, equivalent) in [
        ("ios --timeout 5m count", "ios --timeout 300s count"),
        ("ios lease grant 60", "ios lease grant 60s"),
        ("ios lease grant 1h30m", "ios lease grant 5400s"),
        ("ios lock x --ttl 10 --wait 1d -- true", "ios lock x --ttl 10s --wait 86400s -- true"),
        ("ios backup f --every 1.5h", "ios backup f --every 5400s"),
        ("ios cluster set session_ttl=5m history_bytes=1KiB", "ios cluster set session_ttl=300s history_bytes=1024"),
        ("ios cluster set lease=\"1m/500ppm\"", "ios cluster set lease=60s/500ppm"),
        ("ios bench disk --size 4KiB", "ios bench disk --size 4096"),
        ("ios bench run --value-size 1kB --seconds 1m", "ios bench run --value-size 1000 --seconds 60"),
        ("ios bench run --interval 2s --warm-up 0", "ios bench run --interval 2000 --warm-up 0s"),
    ] {
        assert_same_arguments(line, equivalent);
    }
    for (line, hint) in [
        ("ios --timeout 0 count", "longer than zero"),
        ("ios lease grant 5M", "such as 500ms, 90s, 5m"),
        ("ios cluster set session_ttl=60", "a number and a unit"),
        ("ios quorum f --round-trip a/b=8", "needs a unit, such as 8ms or 8s"),
        ("ios quorum f --round-trip 0.2", "needs a unit, such as 0.2ms or 0.2s"),
        ("ios quorum f --sync a=1ms,5", "needs a unit, such as 5ms or 5s"),
        ("ios bench run --warm-up 500", "needs a unit, such as 500ms or 500s"),
        ("ios bench disk --size 1GB", "from 1 to 1000000 bytes"),
        ("ios bench run --seconds 1500ms", "in steps of 1s"),
    ] {
        let error = parse(line).unwrap_err();
        assert!(error.contains(hint), "{line}: {error}");
    }
}

#[test]
fn member_ids_accept_the_n_prefix() {
    for line in [
        "ios transfer --to n3",
        "ios init --id n3",
        "ios serve --id n3",
        "ios restore f --id n3",
        "ios member add n3 4",
        "ios member remove n3",
        "ios member replace n3",
        "ios member move n3 --peer h:1",
        "ios cluster set quorum=explicit:q2=1+n3/q1=n3",
    ] {
        assert_same_arguments(line, &line.replace("n3", "3"));
    }
}

#[test]
fn etcdctl_and_redis_cli_spellings_parse_like_their_ios_equivalents() {
    for (line, equivalent) in [
        ("set k v", "put k v"),
        ("-o json --timeout 1s SET k v", "-o json --timeout 1s put k v"),
        ("del k", "delete k"),
        ("rm k/ --prefix", "delete --prefix k/"),
        ("list --rev 3", "ls --at 3"),
        ("get k --rev=3 --consistency=s -w json", "get k --at 3 --read stale -o json"),
        ("--json count --write-out=table", "--json count -o table"),
        ("--command-timeout 1m --debug dbsize", "--timeout 60s --log debug count"),
        ("watch k --rev 3", "watch k --from 3"),
        ("put k v --ignore-lease", "put k v --lease keep"),
        ("compaction 3", "compact 3"),
        ("lease list", "lease ls"),
        ("lease timetolive 00000000000000ff --keys", "lease show ff"),
        ("lease keep-alive ff", "lease keep ff"),
        ("lease keep-alive ff --once", "lease refresh ff"),
        ("lease keep-alive --once ff", "lease refresh ff"),
        ("member list", "member ls"),
        ("-w table endpoint status --cluster", "status -o table"),
        ("endpoint health", "health"),
        ("snapshot save f", "backup f"),
        ("snapshot status f", "backup inspect f"),
        ("elect e -l", "leader e --watch"),
        ("elect --listen e", "leader e --watch"),
        ("SET k KEY NX", "cas --absent k KEY"),
        ("set k v EX 10", "put k v --ttl 10s"),
        ("set k v px 500", "put k v --ttl 500ms"),
        ("setex k 10 v", "put k v --ttl 10s"),
        ("psetex k 500 v", "put k v --ttl 500ms"),
        ("setnx k v", "cas --absent k v"),
        ("set k v keepttl", "put k v --lease keep"),
        ("SET k v EX 60", "put k v --ttl 60s"),
        ("setex k 60 v", "put k v --ttl 60s"),
        ("incrby k 3", "incr k 3"),
        ("decr k", "incr k -1"),
        ("decrby k 3", "incr k -3"),
        ("unlink k", "delete k"),
        ("keys conf/*", "ls conf/ --keys-only"),
        ("ping", "health"),
        ("info", "status"),
        ("update k v", "put k v"),
        ("print", "ls"),
        // Keys, values and the arguments of another program are not translated.
        ("set keys ping", "put -- keys ping"),
    ] {
        assert_same_arguments(&format!("ios {line}"), &format!("ios {equivalent}"));
    }
    assert!(format!("{:?}", parse("ios lock l -- job --debug")).contains("--debug"));
}

#[test]
fn unsupported_commands_suggest_the_ios_equivalent() {
    for (line, hint) in [
        ("alarm list", "ios doctor"),
        ("acl setuser ada", "ios user add"),
        ("defrag", "ios compact"),
        ("endpoint hashkv", "ios doctor"),
        ("move-leader 3", "ios transfer --to n2"),
        ("member promote 3", "ios member add"),
        ("member add n3 --peer-urls=http://h:1", "--join"),
        ("snapshot restore f", "ios restore FILE"),
        ("del a b", "ios txn 'delete A; delete B'"),
        ("del a --prefix b", "ios delete --prefix PREFIX"),
        ("del a --from-key", "ios delete --prefix PREFIX"),
        ("FLUSHALL", "ios delete --all"),
        ("put k", "--file -"),
        ("put k v --prev-kv", "ios txn 'get KEY; put"),
        ("get k --prefix --sort-by=MODIFY", "order of the keys"),
        ("watch k -- echo changed", "--exec"),
        ("lock l echo held", "ios lock NAME -- COMMAND"),
        ("txn", "ios txn 'if"),
        ("set k v NX PX 500", "ios lock NAME --try"),
        ("set k v EX 10 NX", "ios lock NAME --try"),
        ("set k v XX", "if version(KEY) > 0"),
        ("expire k 10", "--ttl 60s"),
        ("mget a b", "ios txn 'get A; get B'"),
        ("keys a*b*", "ios ls PREFIX"),
        ("config get save", "ios config show"),
        ("--cacert ca.crt --cert a.crt --key a.key get k", "is --cert-key FILE"),
        ("-h host set k v", "--endpoints HOST:PORT"),
        ("-p 6379 get k", "--endpoints HOST:PORT"),
    ] {
        let error = parse(&format!("ios {line}")).unwrap_err();
        assert!(error.starts_with("error: ") && error.contains(hint), "{line}: {error}");
    }
}

#[test]
fn flags_of_the_prototype_get_a_hint() {
    for (line, hint) in [
        ("-id 0", "ios serve --id 0 --init"),
        ("-id=0", "'-id' is a flag of the Go prototype"),
        ("--id 0", "ios serve --id 0 --init"),
        ("serve -id 0", "ios serve --id 0 --init"),
        ("-id 0 -config server3.conf", "ios config convert"),
        ("-disk /var/lib/ios", "--data DIR"),
        ("-auto workload.conf", "--workload FILE"),
        ("-logtostderr=true -v=1", "--log debug"),
    ] {
        let error = parse(&format!("ios {line}")).unwrap_err();
        assert!(error.starts_with("error: ") && error.matches(hint).count() == 1, "{line}: {error}");
    }
    assert!(parse("ios put key -id").unwrap_err().contains("as a value"));
}

/// Asserts that two command lines parse to the same arguments.
fn assert_same_arguments(line: &str, other: &str) {
    let meaning = |line| format!("{:?}", parse(line).unwrap_or_else(|error| panic!("{line}: {error}")));
    assert_eq!(meaning(line), meaning(other), "{line}");
}

#[test]
fn last_output_format_wins_and_unsupported_formats_are_rejected() {
    let format = |line| parse(line).map(|arguments| arguments.global.output);
    for (line, expected) in [
        ("ios --json config show -o simple", Some(Format::Simple)),
        ("ios -o simple config --json show", Some(Format::Json)),
        ("ios -o simple config show --json", Some(Format::Json)),
        ("ios --json -o simple count", Some(Format::Simple)),
        ("ios count -o simple --json", Some(Format::Json)),
        ("ios -o table count -o simple", Some(Format::Simple)),
        ("ios version --json", Some(Format::Json)),
        ("ios --json config -o simple show --json", Some(Format::Json)),
        ("ios -ojson put key -- --output=simple", Some(Format::Json)),
        ("ios count", None),
    ] {
        assert_eq!(format(line), Ok(expected), "{line}");
    }
    for line in
        ["ios --json", "ios repl -o json", "ios serve --json", "ios config example -o json", "ios get k --raw -o json"]
    {
        let error = format(line).unwrap_err();
        assert!(error.contains("--output and --json do not apply here"), "{line}: {error}");
    }
}

#[test]
fn a_misspelt_environment_variable_is_rejected() {
    let error_for = |name: &str| {
        let line = ["ios", "count"].map(OsString::from);
        Arguments::parse_from(&line, &[name.to_owned()]).err().map(|error| error.to_string())
    };
    let error = error_for("IOS_ENDPOINT").unwrap();
    assert!(error.contains("unknown environment variable IOS_ENDPOINT; did you mean IOS_ENDPOINTS?"), "{error}");
    // These variables must be accepted. Kubernetes sets some of them for a service called `ios`, and our own
    // deployments set others.
    for name in ["IOS_ENDPOINTS", "IOS_NODE_MAX_BATCH", "IOS_SERVICE_HOST", "IOS_PORT", "IOS_PORT_8080_TCP", "IOS_ID"] {
        assert_eq!(error_for(name), None, "{name}");
    }
}

fn help_of(line: &str) -> String {
    Arguments::parse_from(&Vec::from_iter(line.split_whitespace().map(OsString::from)), &[]).unwrap_err().to_string()
}

/// Whether `help` has an entry for this option. Examples and descriptions may mention any option.
fn help_lists_option(help: &str, option: &str) -> bool {
    let mut entries = help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --"));
    entries.any(|line| line.split([' ', '[']).find_map(|word| word.strip_prefix("--")) == Some(option))
}

fn options_of(command: &clap::Command) -> Vec<&str> {
    command.get_arguments().filter(|option| !option.is_hide_set()).filter_map(clap::Arg::get_long).collect()
}

/// Checks that the help of every subcommand of `parent`, at any depth, lists its own options but no global ones.
/// Of the three ways to ask for help, each command is checked with `spelling_count`, and the commands take turns.
fn check_help_below(path: &str, parent: &clap::Command, global_options: &[&str], spelling_count: usize) {
    for (position, command) in parent.get_subcommands().filter(|command| !command.is_hide_set()).enumerate() {
        let path = format!("{path} {}", command.get_name());
        let own_options = options_of(command);
        let without_arguments = command.is_arg_required_else_help_set().then(|| path.clone());
        let mut spellings = [format!("{path} -h"), format!("{path} --help"), format!("help {path}")];
        spellings.rotate_left(position % 3);
        for line in spellings.into_iter().take(spelling_count).chain(without_arguments) {
            let help = help_of(&format!("ios {line}"));
            assert!(help.contains("`ios --help` lists the global options"), "{line}: {help}");
            for option in own_options.iter().chain(global_options) {
                assert_eq!(
                    help_lists_option(&help, option),
                    own_options.contains(option),
                    "{line}: --{option}: {help}"
                );
            }
        }
        check_help_below(&path, command, global_options, spelling_count);
    }
}

#[test]
fn help_of_a_command_lists_its_own_options_and_points_to_the_global_ones() {
    let root = Arguments::command();
    let global_options = options_of(&root);
    let help = help_of("ios --help");
    assert!(global_options.iter().all(|option| help_lists_option(&help, option)), "{help}");
    check_help_below("", &root, &global_options, 1);
    assert!(help_lists_option(&help_of("ios tls renew --help"), "dir"), "`ios --help` lacks the options of `ios tls`");
    assert_eq!(help_of("ios --timeout 1s put --json --help"), help_of("ios put --help"));
}

#[test]
#[ignore = "nightly"]
fn every_way_to_ask_for_help_lists_the_options_of_the_command() {
    let root = Arguments::command();
    check_help_below("", &root, &options_of(&root), 3);
}
