//! Tests of the text commands: their meaning, and the error messages for invalid lines.

use super::*;
use crate::{
    Store,
    request::{OPERATIONS_MAX, encode},
};
use iosdb_core::{
    Index, Time,
    service::{ApplyContext, Service, Watchable},
};

/// Executes lines of text commands against a store, one after the other.
#[derive(Default)]
struct Terminal {
    store: Store,
}

impl Terminal {
    fn execute_line(&mut self, line: &str) -> String {
        let (access, request) = match parse_line(line) {
            Ok(parsed) => parsed,
            Err(invalid) => return invalid.to_string(),
        };
        assert_eq!(self.store.check(access, &request), Ok(()), "{line}");
        let mut reply = Vec::new();
        if access == Access::Read {
            self.store.query(&request, &mut reply);
        } else {
            let context =
                ApplyContext { index: Index(1), position: 0, log_time: Time::ZERO, caller: Default::default() };
            self.store.apply(&context, &request, &mut reply);
        }
        String::from_utf8(format_reply(&request, &reply).unwrap()).unwrap()
    }
}

const TRAILING_SEMICOLON_ERROR: &str = "Invalid command: the line ends with a semicolon; leave it out, or write \
                                        \";\" with quotes if that is one word";

fn check(dialogue: &[(&str, &str)]) {
    let mut terminal = Terminal::default();
    for (line, expected) in dialogue {
        assert_eq!(terminal.execute_line(line), *expected, "{line:?}");
    }
}

#[test]
fn basic_commands_give_the_expected_responses() {
    check(&[
        ("print", ""),
        ("count", "0"),
        ("update A 3", "OK"),
        ("get A", "3"),
        ("print", "A, 3\n"),
        ("update A 4", "OK"),
        ("count", "1"),
        ("exists A", "true"),
        ("delete A", "OK"),
        ("delete A", "OK"),
        ("exists A", "false"),
        ("get A", "key not found"),
        ("update b 2; update a 1; update \u{e9} \u{3a9}", "OK; OK; OK"),
        ("print", "a, 1\nb, 2\n\u{e9}, \u{3a9}\n"),
        ("count; get a; get c; print", "3; 1; key not found; a, 1\nb, 2\n\u{e9}, \u{3a9}\n"),
        ("put k 1", "OK"),
        ("cas k 2 3", "false"),
        ("cas k 1 3", "true"),
        ("get k", "3"),
        ("put other 4; put kk 5", "OK; OK"),
        ("ls k", "k, 3\nkk, 5\n"),
        ("ls x", ""),
        ("incr n; incr m -2", "1; -2"),
        ("incr n 4", "5"),
    ]);
}

#[test]
fn ranges_accept_the_cli_options() {
    check(&[
        ("put a/1 x; put a/2 y; put b z", "OK; OK; OK"),
        ("put a/1 new; delete b", "OK; OK"),
        ("get --prefix a/", "a/1, new\na/2, y\n"),
        ("get --prefix a/ --limit 1", "a/1, new\n"),
        ("ls --keys-only a/", "a/1\na/2\n"),
        ("ls --at 2", "a/1, x\na/2, y\nb, z\n"),
        ("get a/1 --at 2; count --at 2; count --prefix a/", "x; 3; 2"),
        // An option name counts as a key or value if it is in quotes, or if the command has no such option.
        ("put k '--lease'; put --at --limit; get k; get '--at'", "OK; OK; --lease; --limit"),
        ("put --sequential q/ job; ls q/", "q/00000000000000050001; q/00000000000000050001, job\n"),
        ("delete --prefix a/ --limit 1; ls a/", "1; a/2, y\n"),
    ]);
}

#[test]
fn leases_and_compaction_have_text_commands() {
    check(&[
        ("lease grant 10s", "10000"),
        ("put a 1 --lease 10000; put b 2", "OK; OK"),
        ("put a 2 --lease keep", "OK"),
        ("lease show 10000", "10s of 10s left\na"),
        ("lease ls", "10000\n"),
        ("lease refresh 10000", "10s"),
        ("compact 2", "OK"),
        ("lease revoke 10000", "OK"),
        ("get a; get b", "key not found; 2"),
        ("lease refresh 10000", "lease not found"),
    ]);
}

#[test]
fn etcdctl_and_redis_cli_spellings_are_aliases() {
    for (line, same) in [
        ("SET a 1; Get a; del b; rm c; list", "put a 1; get a; delete b; delete c; ls"),
        ("if version(a) = 0 then set a 1 else del a", "if version(a) = 0 then put a 1 else delete a"),
        ("get a/ --prefix --rev=3 --limit=2", "get --prefix a/ --at 3 --limit 2"),
        ("del a/ --prefix; count --prefix=a/ --rev 3", "delete --prefix a/; count --prefix a/ --at 3"),
        ("set a 1 --lease=1f", "put a 1 --lease 1f"),
        ("lease list", "lease ls"),
        ("lease timetolive 1f", "lease show 1f"),
        ("compaction 2", "compact 2"),
    ] {
        assert_eq!(parse_line(line), Ok(parse_line(same).unwrap()), "{line}");
    }
}

#[test]
fn lease_ttl_accepts_units_and_defaults_to_seconds() {
    for line in ["lease grant 90", "lease grant 1m30s", "lease grant 1.5m"] {
        assert_eq!(parse_line(line), Ok(parse_line("lease grant 90s").unwrap()), "{line}");
    }
}

#[test]
fn conditions_select_the_branch_of_a_transaction() {
    check(&[
        ("if version(a) = 0 then put a 1 else get a", "true; OK"),
        ("if version(a) = 0 then put a 1 else get a", "false; 1"),
        ("if value(a)=1 and created(a) = 2 and modified(a) < 3 and lease(a) = 0 then incr a", "true; 2"),
        ("if value(a) = 'two words' then delete a; delete b", "false"),
        // A prefix condition must hold for every key with the prefix. Without such keys, numeric fields count as 0.
        ("put 'b 1' x; put b) y", "OK; OK"),
        ("if version(prefix b) = 1 and version(prefix c) = 0 then count else print", "true; 3"),
        ("if value('b 1') = x and value(\"b)\") != x then get a", "true; 2"),
        ("if version(prefix \"\") > 1 then get a else exists a; exists none", "false; true; false"),
        // Conditions see the state before the line, and the line continues after `end`.
        ("put c 1; if version(c) = 0 then get c else get a end; get a", "OK; true; 1; 2"),
        ("if version(a) = 0 then get a else if version(b) = 0 then count end; get c", "false; true; 4; 1"),
        ("if version(a) > 0 then if version(a) > 9 then get a else get c else count", "true; false; 1"),
        ("put end else; get end", "OK; else"),
        ("if value(end) = 'else' then put 'end' 1; get 'end'", "true; OK; 1"),
    ]);
}

#[test]
fn an_error_in_a_transaction_reports_its_position() {
    for (line, error) in [
        (
            "if",
            "at character 3: expected a condition, such as version(KEY) = 0 (the fields are value, version, created, \
                modified, lease), but the line ends",
        ),
        ("if a = 1 then get a", "at character 4: expected a condition"),
        ("if version(a = 0 then get a", "at character 14: expected \")\" after the key, not \"=\""),
        ("if version() = 0 then get a", "at character 12: expected a key, not \")\""),
        ("if version(a) == 0 then get a", "at character 15: expected =, !=, < or >, not \"==\""),
        ("if version(a) = then get a", "at character 17: expected a value, not \"then\""),
        ("if version(a) = x then get a", "at character 17: \"x\" is not a whole number, or too large"),
        ("if lease(a) = me then get a", "at character 15: \"me\" is not the id of a lease"),
        ("if value(a) = two words then get a", "at character 19: expected \"and\" or \"then\", not \"words\""),
        ("if value(a) = 1; get a", "at character 16: expected \"and\" or \"then\", not \";\""),
        ("if value(a) = 1 then", "at character 21: there is no command"),
        ("if value(a) = 1 then putt a 1", "at character 22: \"putt\" is not a command; the commands are get,"),
        ("if value(a) = 1 then put a else get a", "to write the word else, put it in quotes"),
        ("if value(a) = 1 then get a; else get b", "at character 29: expected a command, not \"else\""),
        ("if value(a) = 1 then get a else get b else get c", "this \"if\" has a second \"else\""),
        ("if value(a) = 1 then get a end get b", "at character 32: expected a semicolon or the end of the line"),
        ("if value(\u{e9}) = 1 then nonsense", "at character 22: \"nonsense\" is not a command"),
        ("put a 1; lease grant 5s", "a lease grant must be the only operation of its request"),
    ] {
        let message = parse_line(line).unwrap_err().0;
        assert!(message.contains(error), "{line:?}: {message}");
    }
    let deep = "if version(a) = 0 then ".repeat(100_000) + "get a";
    assert!(parse_line(&deep).unwrap_err().0.ends_with("transactions are nested deeper than 16"));
}

#[test]
fn quoted_word_may_contain_any_character() {
    check(&[
        (r#"update k "two words""#, "OK"),
        ("get k", "two words"),
        (r#"update k 'a; b'; get k"#, "OK; a; b"),
        (r#"update k "3;"; get "k""#, "OK; 3;"),
        (r#"update k '{"name": "Ada\n"}'; get k"#, r#"OK; {"name": "Ada\n"}"#),
        (r#"update k "{\"path\": \"C:\\dir\x\"}"; get k"#, r#"OK; {"path": "C:\dir\x"}"#),
        (r#"update k "it's"; get k"#, "OK; it's"),
        ("update k \"a\tb\r\n\u{a0}\"; get k", "OK; a\tb\r\n\u{a0}"),
        (r#"update "" ''; get "";"#, TRAILING_SEMICOLON_ERROR),
        (r#"update "" ''; get """#, "OK; "),
    ]);
}

#[test]
fn unquoted_words_are_literal() {
    check(&[
        ("update ;x a;b", "OK"),
        ("get ;x", "a;b"),
        (r#"update k {"a":"b"}; get k"#, r#"OK; {"a":"b"}"#),
        (r#"put k {"a": [1, {}], "b": "c\"}; get d"}; get k"#, r#"OK; {"a": [1, {}], "b": "c\"}; get d"}"#),
        ("put {k}:1 [1, 2]; get {k}:1; put k [; get k; get ]", "OK; [1, 2]; OK; [; key not found"),
        (r"update k C:\dir\; get k", r"OK; C:\dir\"),
        ("update k O'Brien; get k", "OK; O'Brien"),
        ("update k --1; get k", "OK; --1"),
        // Repeated spaces count as one.
        ("  update  k   v  ;  get k ", "OK; v"),
    ]);
}

/// Each invalid line is listed with a part of its expected error message.
#[test]
fn typing_errors_do_not_become_data() {
    let mut terminal = Terminal::default();
    for (line, hint) in [
        ("", "there is no command"),
        ("  ", "there is no command"),
        ("nonsense", "\"nonsense\" is not a command; the commands are get, exists, update,"),
        ("get", "get takes 1 word, [key], not 0"),
        ("get a b", "quote any word that contains spaces"),
        ("update a", "update takes 2 words, [key] [value], not 1; for an empty word, write \"\""),
        ("update a ", "for an empty word, write"),
        ("update  a", "for an empty word, write"),
        ("update a b c", "quote any word that contains spaces"),
        ("count 1", "count takes no words after it"),
        ("incr a x", "\"x\" is not a whole number"),
        ("incr a 9223372036854775808", "is not a whole number, or too large"),
        ("put a 1 --lease", "--lease needs a word after it; write \"--lease\" with quotes if it is data"),
        ("put a 1 --lease x", "\"x\" is not the id of a lease"),
        ("get a --limit 1", "--limit and --keys-only require get --prefix"),
        ("get --prefix", "--prefix takes one word, not 0"),
        ("delete --prefix", "to delete all keys: ios delete --all"),
        ("del '' --prefix", "an empty prefix matches every key"),
        ("delete --prefix=", "an empty prefix matches every key"),
        ("delete a --prefix b", "--prefix takes one word, not 2"),
        ("ls --keys-only=false", "--keys-only takes no value"),
        ("lease", "\"lease\" is not a command; the commands are"),
        ("lease grant", "lease grant takes 1 word, [ttl], not 0"),
        ("lease grant soon", "\"soon\": a duration is a number and a unit"),
        ("compact now", "\"now\" is not a whole number"),
        ("cas a b", "cas takes 3 words, [key] [old] [new], not 2"),
        ("cas a  b", "for an empty word, write"),
        ("update zz 3;", "the line ends with a semicolon; leave it out, or write \"3;\" with quotes"),
        ("update zz 3; ", "the line ends with a semicolon"),
        ("update zz 3 ;", "the line ends with a semicolon"),
        (";", "the line ends with a semicolon"),
        ("update zz 3;; get zz", "commands are separated by one semicolon and a space"),
        ("update zz 3;count", "commands are separated by one semicolon and a space; write \"3;count\" with quotes"),
        ("update zz 3;get zz", "commands are separated by one semicolon and a space"),
        ("; update a 1", "there is no command"),
        ("update a 1; ; get a", "there is no command"),
        ("update a 1; nonsense", "\"nonsense\" is not a command"),
        ("update a\r 1", "the character '\\r' is not a space"),
        ("update a 1\tb", "the character '\\t' is not a space"),
        ("update a 1\u{a0}", "the character '\\u{a0}' is not a space"),
        ("update a 1\nupdate b 2", "this is more than one line"),
        ("update a \"1", "the quote \" is not closed"),
        ("update a '", "the quote ' is not closed"),
        ("update a '1'2", "a word ends with its closing quote, but more text follows '1'"),
        ("update a '1';get a", "a word ends with its closing quote"),
    ] {
        let response = terminal.execute_line(line);
        assert!(response.starts_with("Invalid command: ") && response.contains(hint), "{line:?}: {response}");
    }
    assert_eq!(terminal.execute_line("count"), "0");
    let many = alloc::vec!["count"; OPERATIONS_MAX].join("; ");
    assert!(parse_line(&many).is_ok());
    let error = parse_line(&(many + "; count")).unwrap_err().to_string();
    assert_eq!(error, "Invalid command: the request has more than 32768 operations");
}

#[test]
fn words_that_are_already_split_need_no_quotes() {
    assert_eq!(parse_arguments(&[b"update", b"k", b"a; b"]), parse_line("update k 'a; b'"));
    assert_eq!(parse_arguments(&[b"update", b"k", b"\"\""]), parse_line("update k '\"\"'"));
    let put = encode(&[Operation::put(b"", b"\xff\n")]).unwrap();
    assert_eq!(parse_arguments(&[b"put", b"", b"\xff\n"]), Ok((Access::Write, put)));
    assert!(parse_arguments(&[]).is_err() && parse_arguments(&[b"get a"]).is_err());
}

#[test]
fn line_is_a_read_unless_one_of_its_commands_writes() {
    for (line, access) in [
        ("get a", Access::Read),
        ("exists a; count; print; ls a", Access::Read),
        ("get a; delete b", Access::Write),
        ("put a 1; get a", Access::Write),
        ("cas a b c", Access::Write),
    ] {
        assert_eq!(parse_line(line).unwrap().0, access, "{line}");
    }
}

#[test]
fn every_listed_command_parses() {
    for command in COMMANDS {
        let sample = |placeholder| match placeholder {
            "[ttl]" => " 10s",
            "[id]" | "[revision]" => " 10",
            _ => " x",
        };
        let arguments: String = command.arguments.split_whitespace().map(sample).collect();
        let line = command.name.to_string() + &arguments;
        assert!(parse_line(&line).is_ok(), "{line}");
    }
}

#[test]
fn truncated_results_are_errors() {
    let mut store = Store::default();
    let value = alloc::vec![b'v'; 900_000];
    for key in [&b"a\xff"[..], b"b", b"c"] {
        let context = ApplyContext { index: Index(1), position: 0, log_time: Time::ZERO, caller: Default::default() };
        store.apply(&context, &encode(&[Operation::put(key, &value)]).unwrap(), &mut Vec::new());
    }
    let query = |line: &str| {
        let (_, request) = parse_line(line).unwrap();
        let mut reply = Vec::new();
        store.query(&request, &mut reply);
        (request, reply)
    };
    let (request, reply) = query("get b; get b; get b; count");
    let text = format_reply(&request, &reply).unwrap_err();
    let end = b"; error: the value does not fit into this reply; read it separately; 3";
    assert!(text.ends_with(end) && text.len() == 2 * (900_000 + 2) + end.len() - 2);
    let (request, reply) = query("count; print");
    let text = format_reply(&request, &reply).unwrap_err();
    assert!(text.starts_with(b"3; a\xff, v") && text.ends_with(b"use a longer prefix"));

    // A listing is paginated if it is the only command of its request.
    let (request, reply) = query("print");
    let revision = store.revision();
    let Page { text, next } = page(&request, revision, &reply).unwrap();
    assert!(text.starts_with(b"a\xff, v") && text.ends_with(b"v\n"));
    let mut reply = Vec::new();
    store.query(&next, &mut reply);
    assert!(page(&next, revision, &reply).is_none() && format_reply(&next, &reply).unwrap().starts_with(b"c, v"));

    assert_eq!(format_reply(b"", b"").unwrap_err(), b"error: the bytes are not a reply of the key-value store");
}

#[test]
fn trailing_line_break_is_ignored() {
    for end in ["\n", "\r\n", "\r"] {
        assert_eq!(parse_line(&format!("count{end}")), parse_arguments(&[b"count"]), "{end:?}");
    }
}
