//! Panic guard: turns a failed assertion in a run into a violation, so that a sweep continues.

use crate::{
    choice::mix,
    oracle::{Oracle, Violation},
    outcome::Outcome,
    scenario::Scenario,
};
use iosdb_core::Time;
use std::{
    cell::RefCell,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Once,
};

thread_local! {
    /// The message of this thread's last panic in the guarded run, or empty if there was none. `None` outside of a run.
    static PANIC_MESSAGE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Calls `run`. The first value is its result, or `None` if it panicked. The second value is the message of the last
/// panic, even if that panic was caught inside `run`.
fn catch_panic<R>(run: impl FnOnce() -> R) -> (Option<R>, String) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let is_guarded =
                PANIC_MESSAGE.with_borrow_mut(|text| text.as_mut().map(|text| *text = info.to_string()).is_some());
            if !is_guarded {
                previous_hook(info);
            }
        }));
    });
    PANIC_MESSAGE.set(Some(String::new()));
    let result = catch_unwind(AssertUnwindSafe(run));
    (result.ok(), PANIC_MESSAGE.take().unwrap_or_default().replace('\n', " "))
}

/// Runs a scenario. A panic, such as a failed assertion in a node, is reported as a violation.
pub fn run_catching_panics(run: &mut impl FnMut(&Scenario) -> Outcome, scenario: &Scenario) -> Outcome {
    let (result, message) = catch_panic(|| run(scenario));
    let text = format!("an assertion failed: {message}");
    match result {
        Some(mut outcome) => {
            // The simulator already detects that a node panicked, but only the panic hook knows the source location.
            if let Some(violation) = outcome.violation.as_mut().filter(|violation| {
                !message.is_empty() && (violation.oracle == Oracle::Health || !scenario.cluster.is_unsafe)
            }) {
                violation.text = text;
            }
            outcome
        }
        None => Outcome {
            digest: mix(scenario.seed),
            fired: vec![false; scenario.plan.len()],
            overrides_used: vec![false; scenario.overrides.len()],
            violation: Some(Violation { oracle: Oracle::Health, time: Time::ZERO, text }),
            ..Outcome::default()
        },
    }
}
