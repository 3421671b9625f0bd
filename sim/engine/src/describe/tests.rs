//! Tests that requests are shown in the syntax of the text commands, and that times and indexes are shortened.

use super::*;

#[test]
fn a_request_of_the_store_reads_as_it_was_typed() {
    for line in [
        "put k \"a b\"; incr n -2",
        "get --prefix a/ --at 7 --limit 2 --keys-only",
        "if version(a) = 0 and modified(prefix b) < 7 then put a 1 else delete a end",
        "lease grant 10s",
    ] {
        assert_eq!(request_text(&iosdb_store::text::parse_line(line).unwrap().1), line);
    }
}

#[test]
fn equal_digests_get_the_same_letter_and_data_is_unchanged() {
    assert_eq!(readable_violation("bcf517b3f5971e59, da6a4b10f1270dca[2], bcf517b3f5971e59"), "A, B[2], A");
    let data = "the value \"bcf517b3f5971e59\" at revision 1796103783579649";
    assert_eq!(readable_violation(data), data);
}

#[test]
fn times_and_indexes_have_few_digits() {
    assert_eq!(with_short_durations("by 169202831ns for=6800us, 1600ms"), "by 169ms for=6.8ms, 1600ms");
    assert_eq!(with_short_indexes("7, 4294967297..=4294967301 1796103783579649"), "7, 1:1..=1:5 1796103783579649");
}
