//! Tests how the result of each command is printed, in every format.

use super::*;
use arguments::{Prefix, Selection};
use bytes::Bytes;
use expect_test::{Expect, expect};
use iosdb_client::EncodedReply;
use iosdb_core::{
    Index, Time,
    service::{ApplyContext, Service, Watchable},
};
use iosdb_store::encode_list;
use lists::Listing;

fn apply(state: &mut iosdb_store::Store, request: &[u8]) -> EncodedReply {
    let context = ApplyContext { index: Index(1), position: 0, log_time: Time::ZERO, caller: Default::default() };
    let mut reply = Vec::new();
    state.apply(&context, request, &mut reply);
    EncodedReply { revision: state.revision(), reply: reply.into() }
}

/// A store that holds `a` = `1` and a key that is not UTF-8.
fn example_store() -> iosdb_store::Store {
    let mut state = iosdb_store::Store::default();
    for put in [Operation::put(b"a", b"1"), Operation::put(b"b\xff", b"2")] {
        apply(&mut state, &encode_list(&[put]));
    }
    state
}

/// Checks the output of a command.
fn check_output(command: &KvCommand, form: OutputForm, expected: Expect) {
    let (result, revision) = match command {
        KvCommand::Get { .. } | KvCommand::Exists { .. } | KvCommand::Count { .. } => {
            execute(&Store::from_state(example_store()), command, &[]).unwrap()
        }
        _ => {
            let request = Bytes::from(to_operation(command, &value_to_put(command).unwrap()));
            let Executed { revision, result } = apply(&mut example_store(), &request).executed().unwrap();
            (to_key_result(command, result).unwrap(), revision)
        }
    };
    let printed = format_response(command, &result, revision, form);
    let notice = printed.notice.map(|notice| format!("stderr: {notice}\n")).unwrap_or_default();
    expected.assert_eq(&format!("{}{notice}exit {}\n", String::from_utf8_lossy(&printed.text), printed.exit as u8));
}

/// Lists all keys in two pages, and checks the output.
fn check_list(format: Format, keys_only: bool, expected: Expect) {
    let mut listing = Listing::new(format, keys_only);
    let part = if keys_only { Part::Keys } else { Part::Entries };
    let pages = [(&b""[..], 1), (b"b", 9)].map(|(from, limit)| {
        let mut pages = Store::from_state(example_store()).select(Keys::From(from)).limit(limit).pages(part);
        listing.format_page(&pages.next().unwrap().unwrap().entries)
    });
    expected.assert_eq(&String::from_utf8_lossy(&[pages.concat(), listing.format_end(false, Revision(3))].concat()));
}

fn get(key: &str) -> KvCommand {
    KvCommand::Get {
        source: Default::default(),
        key: Some(key.into()),
        raw: false,
        end: None,
        prefix: Prefix::default(),
        from_key: false,
        count_only: false,
        selection: Selection::default(),
    }
}

fn put(key: &str, value: &str) -> KvCommand {
    KvCommand::Put { key: key.into(), value: Some(value.into()), file: None, lease: None, ttl: None, sequential: false }
}

fn delete(key: &str) -> KvCommand {
    KvCommand::Delete(Delete { key: Some(key.into()), prefix: Prefix::default(), all: false, dry_run: false })
}

const SIMPLE: OutputForm = OutputForm::Format(Format::Simple);
const JSON: OutputForm = OutputForm::Format(Format::Json);
const TABLE: OutputForm = OutputForm::Format(Format::Table);

#[test]
fn simple_format_matches_the_interactive_client() {
    check_output(
        &get("a"),
        SIMPLE,
        expect![[r#"
        1
        exit 0
    "#]],
    );
    check_output(
        &get("x"),
        SIMPLE,
        expect![[r#"
        stderr: key not found
        exit 3
    "#]],
    );
    check_output(
        &put("a", "2"),
        SIMPLE,
        expect![[r#"
        OK
        exit 0
    "#]],
    );
    check_output(
        &delete("x"),
        SIMPLE,
        expect![[r#"
        OK
        exit 0
    "#]],
    );
    check_output(
        &KvCommand::Exists { key: "x".into() },
        SIMPLE,
        expect![[r#"
        false
        exit 3
    "#]],
    );
    check_output(
        &KvCommand::Count { prefix_argument: None, prefix: Prefix::default(), at: None },
        SIMPLE,
        expect![[r#"
        2
        exit 0
    "#]],
    );
}

#[test]
fn compare_and_set_reports_its_result() {
    let cas =
        |old: &str| KvCommand::Cas { key: "a".into(), first: old.into(), second: Some("9".into()), absent: false };
    check_output(
        &cas("1"),
        SIMPLE,
        expect![[r#"
        true
        exit 0
    "#]],
    );
    check_output(
        &cas("2"),
        SIMPLE,
        expect![[r#"
            false
            stderr: not written: the key has another value, since revision 2
            exit 3
        "#]],
    );
}

#[test]
fn a_key_is_created_only_if_it_is_absent() {
    let create = |key: &str| KvCommand::Cas { key: key.into(), first: "9".into(), second: None, absent: true };
    check_output(
        &create("new"),
        SIMPLE,
        expect![[r#"
        true
        exit 0
    "#]],
    );
    check_output(
        &create("a"),
        SIMPLE,
        expect![[r#"
            false
            stderr: not written: the key exists, since revision 2
            exit 3
        "#]],
    );
}

#[test]
fn raw_output_is_only_the_value_bytes() {
    let get = |key: &str| {
        let key = Some(key.into());
        let prefix = Prefix::default();
        let selection = Selection::default();
        KvCommand::Get {
            source: Default::default(),
            key,
            end: None,
            raw: true,
            prefix,
            from_key: false,
            count_only: false,
            selection,
        }
    };
    check_output(
        &get("a"),
        OutputForm::Raw,
        expect![[r#"
        1exit 0
    "#]],
    );
    check_output(
        &get("x"),
        OutputForm::Raw,
        expect![[r#"
        stderr: key not found
        exit 3
    "#]],
    );
}

#[test]
fn paginated_list_prints_as_one_list() {
    check_list(
        Format::Simple,
        false,
        expect![[r#"
        a, 1
        b�, 2
    "#]],
    );
    check_list(
        Format::Simple,
        true,
        expect![[r#"
        a
        b�
    "#]],
    );
    check_list(
        Format::Json,
        false,
        expect![[r#"
            {"operation":"list","pairs":[{"created":2,"key":"a","modified":2,"value":"1","version":1},{"created":3,"key_hex":"62ff","modified":3,"value":"2","version":1}],"more":false,"revision":3}
        "#]],
    );
    check_list(
        Format::Json,
        true,
        expect![[r#"
            {"operation":"list","pairs":[{"created":2,"key":"a","modified":2,"version":1},{"created":3,"key_hex":"62ff","modified":3,"version":1}],"more":false,"revision":3}
        "#]],
    );
    check_list(
        Format::Table,
        false,
        expect![[r#"
            KEY  VALUE  CREATED  MODIFIED  VERSION
            a    1      2        2         1
            b\xff  2      3        3         1
        "#]],
    );
    check_list(
        Format::Table,
        true,
        expect![[r#"
            KEY  CREATED  MODIFIED  VERSION
            a    2        2         1
            b\xff  3        3         1
        "#]],
    );
}

#[test]
fn json_includes_revisions() {
    check_output(
        &get("a"),
        JSON,
        expect![[r#"
            {"created":2,"found":true,"key":"a","modified":2,"operation":"get","revision":3,"value":"1","version":1}
            exit 0
        "#]],
    );
    check_output(
        &get("x"),
        JSON,
        expect![[r#"
        {"found":false,"key":"x","operation":"get","revision":3}
        stderr: key not found
        exit 3
    "#]],
    );
    check_output(
        &put("a", "2"),
        JSON,
        expect![[r#"
            {"key":"a","modified":4,"operation":"put","revision":4}
            exit 0
        "#]],
    );
    check_output(
        &KvCommand::Exists { key: "a".into() },
        JSON,
        expect![[r#"
            {"found":true,"key":"a","modified":2,"operation":"exists","revision":3}
            exit 0
        "#]],
    );
}

#[test]
fn tables_have_a_heading() {
    check_output(
        &get("a"),
        TABLE,
        expect![[r#"
            KEY  VALUE  CREATED  MODIFIED  VERSION
            a    1      2        2         1
            exit 0
        "#]],
    );
    check_output(
        &KvCommand::Count { prefix_argument: None, prefix: Prefix::default(), at: None },
        TABLE,
        expect![[r#"
        COUNT
        2
        exit 0
    "#]],
    );
    check_output(
        &delete("a"),
        TABLE,
        expect![[r#"
        KEY  RESULT
        a    OK
        exit 0
    "#]],
    );
}
