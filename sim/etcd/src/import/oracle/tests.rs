//! Tests in which the oracle `import` must report a violation, next to similar cases that it must accept.

use super::*;
use crate::import::source::Write;
use iosdb_sim::internals::oracles::{Kind, fixture::Fixture};

const QUIET_PERIOD: Nanos = Nanos::millis(10);

/// An import that has copied `a = v1` and `b = v2`. The source has a backup with only the first key.
struct Test {
    fixture: Fixture,
    check: ImportCheck,
    source: Source,
    backup: Source,
    revision: Revision,
}

impl Test {
    fn new() -> Self {
        let source = Source::new(1);
        let check = ImportCheck::new(QUIET_PERIOD);
        let mut test = Self { fixture: Fixture::new(""), check, backup: source.clone(), source, revision: Revision(1) };
        test.write_source("a", "v1");
        test.backup = test.source.clone();
        test.write_source("b", "v2");
        assert!(test.allows(Writer::Import, "a", "v1") && test.allows(Writer::Import, "b", "v2"));
        test
    }

    /// An empty value deletes the key.
    fn write_source(&mut self, key: &'static str, value: &'static str) {
        let first_change = self.source.changes().len();
        self.source.write(vec![Write { key: key.into(), value: value.into(), lease: 0 }]);
        self.check.on_source_changes(self.fixture.now, &self.source, first_change);
    }

    fn lose(&mut self, loss: Loss) {
        self.source = if loss == Loss::Restored { self.backup.restored() } else { Source::new(1) };
        self.check.on_source_loss(self.fixture.now, &self.source, loss);
    }

    /// Changes the target, and returns whether the oracle accepts that.
    fn allows(&mut self, writer: Writer, key: &'static str, value: &'static str) -> bool {
        self.revision = self.revision.next();
        let entry = (!value.is_empty()).then(|| (value.into(), LeaseId::NONE));
        let change =
            TargetChange { revision: self.revision, key: key.into(), entry, writer, oldest_revision: Revision(0) };
        self.check.on_target_change(&self.fixture.event(Kind::Workload), change).is_ok()
    }

    /// Begins the cutover, and returns whether it is safe to switch after `wait`.
    fn allows_switch_after(&mut self, wait: Nanos) -> bool {
        self.check.on_cutover(self.fixture.now);
        self.fixture.now = self.fixture.now + wait;
        let summary = Summary {
            keys: 2,
            leases: 0,
            users: 0,
            roles: 0,
            has_authentication: false,
            etcd_revision: self.source.revision,
            ios_revision: self.revision,
        };
        self.check.on_safe_to_switch(&self.fixture.event(Kind::Workload), &summary).is_ok()
    }
}

#[test]
fn a_change_of_another_client_is_protected_until_its_loss_is_accepted() {
    for other_value in ["mine", ""] {
        for is_accepted in [false, true] {
            let mut test = Test::new();
            assert!(test.allows(Writer::OtherClient, "a", other_value));
            test.write_source("a", "v3");
            if is_accepted {
                test.check.on_loss_accepted();
            }
            assert_eq!(test.allows(Writer::Import, "a", "v3"), is_accepted);
        }
    }
}

#[test]
fn only_changes_of_the_source_may_be_copied() {
    let mut test = Test::new();
    assert!(!test.allows(Writer::Import, "b", ""));
    test.write_source("a", "v3");
    assert!(test.allows(Writer::Import, "a", "v3"));
    assert!(!test.allows(Writer::Import, "a", "v1"));
    test.write_source("a", "");
    assert!(test.allows(Writer::Import, "a", ""));
}

#[test]
fn a_lost_value_is_neither_deleted_nor_overwritten() {
    for loss in [Loss::Emptied, Loss::Restored, Loss::Replaced] {
        for new_value in ["", "v3"] {
            let mut test = Test::new();
            test.lose(loss);
            test.write_source("b", new_value);
            assert!(!test.allows(Writer::Import, "b", new_value), "{loss:?} {new_value}");
        }
    }
}

#[test]
fn a_deletion_is_excused_only_after_a_restore_whose_history_is_compacted() {
    for (loss, is_compacted, is_excused) in
        [(Loss::Restored, true, true), (Loss::Restored, false, false), (Loss::Emptied, true, false)]
    {
        let mut test = Test::new();
        test.lose(loss);
        test.write_source("c", "v3");
        test.write_source("c", "v4");
        if is_compacted {
            test.check.on_source_compacted();
        }
        assert_eq!(test.allows(Writer::Import, "b", ""), is_excused, "{loss:?} {is_compacted}");
    }
}

#[test]
fn it_is_safe_to_switch_only_if_the_stores_are_equal_and_quiet() {
    assert!(!Test::new().allows_switch_after(Nanos::ZERO));
    let mut behind = Test::new();
    behind.write_source("a", "v3");
    assert!(!behind.allows_switch_after(QUIET_PERIOD));
    let mut equal = Test::new();
    assert!(equal.allows_switch_after(QUIET_PERIOD));
    equal.write_source("a", "v3");
    assert!(!equal.allows(Writer::Import, "a", "v3"));
}

#[test]
fn a_conflict_needs_a_cause() {
    let mut test = Test::new();
    let conflict = Conflict::OtherValue { key: "a".into() };
    assert!(test.check.on_conflict(&test.fixture.event(Kind::Workload), &conflict).is_err());
    test.lose(Loss::Restored);
    assert!(test.check.on_conflict(&test.fixture.event(Kind::Workload), &conflict).is_ok());
}
