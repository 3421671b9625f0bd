//! Tests of the parser for histories in the formats of other checkers, such as Jepsen. The parser must interpret valid
//! input correctly, and report errors for invalid input.

use super::{foreign::*, *};
use crate::linearize::{Verdict, check, picture};

const LOG: &str = "INFO  jepsen.core - Worker 0 starting
INFO  jepsen.util - 0\t:invoke\t:write\t3
INFO  jepsen.util - :nemesis\t:info\t:start\tnil
INFO  jepsen.util - 1\t:invoke\t:cas\t[3 4]
INFO  jepsen.util - 0\t:info\t:write\t:timed-out
INFO  jepsen.util - 1\t:ok\t:cas\t[3 4]
INFO  jepsen.util - 1\t:invoke\t:cas\t[3 5]
INFO  jepsen.util - 1\t:fail\t:cas\t[3 5]
INFO  jepsen.util - 2\t:invoke\t:read\tnil
INFO  jepsen.util - 2\t:ok\t:read\t4
";

#[test]
fn parses_jepsen_register_log() {
    let (history, model) = read(LOG, None, None).unwrap();
    assert_eq!((history.operations().len(), model), (4, Model::Register));
    assert_eq!(history.operations()[0].outcome, Outcome::Unknown);
    assert!(check(&history).is_ok(), "{history}");
    let wrong = LOG.replace(":ok\t:read\t4", ":ok\t:read\t3");
    let history = read(&wrong, None, None).unwrap().0;
    let Verdict::Illegal(illegal) = check(&history) else { panic!("the read must return 4, not 3") };
    assert_eq!(illegal.operations, [0, 1, 3]);
    let picture = picture::draw(&history, &illegal.operations);
    assert_eq!(
        picture,
        "process 0  |--put \"3\"-------------------------?
process 1    |--cas \"3\" \"4\"--|
process 2                      |--get: \"3\"--|
"
    );
}

/// In a history of EDN maps, `:fail` means that an operation did not happen, for example because it was never tried. In
/// a Jepsen log, `:fail` of a compare-and-swap (cas) means that the operation ran and its condition was false.
#[test]
fn failed_cas_means_false_condition_only_in_jepsen_logs() {
    let events = [
        ["0", "invoke", "write", "3"],
        ["0", "ok", "write", "3"],
        ["1", "invoke", "cas", "[3 4]"],
        ["1", "fail", "cas", "[3 4]"],
        ["2", "invoke", "read", "nil"],
        ["2", "ok", "read", "3"],
    ];
    type Line = fn(&str, &str, &str, &str) -> String;
    let render = |line: Line| events.iter().map(|[a, b, c, d]| line(a, b, c, d)).collect::<String>();
    let maps =
        render(|process, kind, f, value| format!("{{:process {process} :type :{kind} :f :{f} :value {value}}}\n"));
    let log = render(|process, kind, f, value| format!("INFO  jepsen.util - {process}\t:{kind}\t:{f}\t{value}\n"));
    let verdicts = [&maps, &log].map(|text| check(&read(text, None, None).unwrap().0).is_ok());
    assert_eq!(verdicts, [true, false]);
    // In EDN maps, a failed cas must not have taken effect.
    let cas_took_effect = maps.replace(":ok :f :read :value 3", ":ok :f :read :value 4");
    assert!(!check(&read(&cas_took_effect, None, None).unwrap().0).is_ok());
}

#[test]
fn parses_edn_maps_and_detects_model() {
    let invoke = |process: u64, rest: &str| format!("{{:process {process}, :type :invoke, {rest}}}\n");
    let ok = |process: u64, rest: &str| format!("{{:process {process}, :type :ok, {rest}}}\n");
    let call = |request: &str, observed: &str| invoke(0, request) + &ok(0, observed);
    let append = call(":f :append, :key \"0\", :value \"x\"", ":f :append, :key \"0\", :value \"x\"");
    let get = |value: &str| call(":f :get :key \"0\" :value nil", &format!(":f :get :key \"0\" :value {value}"));
    let txn =
        |x: u8| call(":f :txn :value [[:r :x nil] [:w :y 1]]", &format!(":f :txn :value [[:r :x {x}] [:w :y 1]]"));
    let lock = |kind: &str| call(&format!(":f :{kind} :value nil"), &format!(":f :{kind} :value nil"));
    for (text, model, is_legal) in [
        (get("\"\"") + &append + &get("\"x\""), Model::KvAppend, true),
        (append.clone() + &append + &get("\"x\""), Model::KvAppend, false),
        (get("nil") + &append + &call(":f :count", ":f :count :value 1"), Model::Kv, true),
        (append.clone() + &call(":f :delete :key \"0\"", ":f :delete :key \"0\"") + &get("nil"), Model::Kv, true),
        (append + &call(":f :count", ":f :count :value 2"), Model::Kv, false),
        (
            format!("[{}]", call(":f :write :value 1", ":f :write :value 1") + &call(":f :read", ":f :read :value 1")),
            Model::Register,
            true,
        ),
        (call(":f :txn :value [[:w :x 7]]", ":f :txn :value [[:w :x 7]]") + &txn(7), Model::Transactions, true),
        (call(":f :txn :value [[:w :x 7]]", ":f :txn :value [[:w :x 7]]") + &txn(8), Model::Transactions, false),
        (lock("acquire") + &lock("release") + &lock("acquire"), Model::Lock, true),
        (lock("acquire") + &lock("acquire"), Model::Lock, false),
    ] {
        let (history, detected) = read(&text, None, None).unwrap_or_else(|error| panic!("{error}\n{text}"));
        assert_eq!((detected, check(&history).is_ok()), (model, is_legal), "{text}");
    }
}

#[test]
fn errors_report_their_line() {
    let begin = "{:process 0, :type :invoke, :f :read, :value nil}\n";
    for (text, line, expected) in [
        ("", 1, "found none of these"),
        ("hello\n", 1, "found none of these"),
        ("[]", 1, "expected operations"),
        ("{\"event\":1}", 1, "expected"),
        ("[1 2", 1, "expected a map with :process"),
        (&*format!("{begin}{begin}"), 2, "still pending"),
        (&*format!("[{begin}"), 2, "expected `]`"),
        (&*begin.replace(":read", ":jump"), 1, ":jump"),
        (&*begin.replace(":invoke", ":ok"), 1, "did not invoke"),
        (&*begin.replace(":invoke", ":maybe"), 1, ":invoke, :ok"),
        (&*begin.replace(" 0,", " -1,"), 1, "number of a process"),
        (&*begin.replace(":read, :value nil", ":cas, :value 7"), 1, "two values"),
        (&*begin.replace(":read", ":txn"), 1, "[[:r :x nil]]"),
        ("INFO jepsen.util - 0 :invoke", 1, "found the end"),
    ] {
        let error = read(text, None, None).unwrap_err();
        assert!(error.line == line && error.reason.contains(expected), "{text}: {error}");
    }
}

#[test]
fn corrupt_input_never_panics() {
    let samples = [LOG.to_string(), LOG.replace("INFO  jepsen.util - ", "{:process ").replace('\n', "}\n")];
    for text in samples {
        for at in (0..text.len()).filter(|at| text.is_char_boundary(*at)) {
            for replacement in ["", "[", "\"", "#", "{", "nil", "\u{e9}", "99999999999999999999"] {
                let corrupted = format!("{}{replacement}{}", &text[..at], &text[(at + 1).min(text.len())..]);
                for format in [None, Some(Format::Edn), Some(Format::Jepsen), Some(Format::Json)] {
                    let _ = read(&corrupted, format, None);
                }
            }
        }
    }
}
