//! Hints for words that people try in a scenario, but that the format does not have. A search for a similar spelling
//! cannot help here: the word that is closest to `kill` is `full`.

/// The guessed words, the advice, and a valid example.
const HINTS: &[(&[&str], &str, &str)] = &[
    (&["kill", "terminate", "sigkill", "down"], "to kill a member's process, write", "crash leader"),
    (&["poweroff", "power-off", "power", "unplug"], "to cut a machine's power, write", "crash leader power"),
    (&["reboot", "bounce"], "to crash a machine and restart it, write", "crash leader power for=1s"),
    (&["shutdown", "sigterm"], "to shut a member down gracefully, write", "stop leader"),
    (&["revive", "recover", "up"], "to start a member that is down, write", "restart n0"),
    (&["freeze", "hang", "suspend", "sigstop"], "to freeze a member's process, write", "pause leader for=1s"),
    (&["unpause", "unfreeze", "continue", "sigcont"], "to end a pause, write", "resume n0"),
    (&["split", "netsplit", "blackhole"], "to split the network, write", "partition leader | rest"),
    (&["reconnect", "connect", "unpartition", "repair"], "to end all partitions, write", "heal"),
    (&["sleep"], "to let time pass, write", "wait 1s"),
    (&["delay", "latency", "lag"], "to delay a member's messages, write", "slow leader links 50ms for=1s"),
    (&["drop", "loss", "lose"], "to drop messages at random, write this as a line of its own", "network drop=1%"),
    (&["corrupt", "bitrot"], "to corrupt data on a disk, write", "rot n0 body bit"),
    (&["erase", "format"], "to erase a member's disk, write", "wipe n0"),
    (&["elect", "move-leader", "stepdown", "step-down"], "to change the leader, write", "transfer leader"),
    (&["nodes", "replicas", "servers"], "to set the size of the cluster, write", "cluster members=5"),
    (&["assert", "check", "verify"], "to check a reply, add \"expect\" to the request", "c0 get k expect a"),
    (&["put", "write", "client"], "to send a request, begin with a client", "c0 put k a"),
    (&["get", "read"], "to send a request, begin with a client", "c0 get k"),
    (&["delete", "del"], "to send a request, begin with a client", "c0 delete k"),
    (&["watch"], "to send a request, begin with a client", "c0 watch k"),
    (&["lock"], "to send a request, begin with a client", "c0 lock x"),
];

/// The error text for an unknown first word of an action, if the word is a common guess.
pub(super) fn hint_for_guess(word: &str) -> Option<String> {
    let lowercase = word.to_lowercase();
    let (_, advice, example) = HINTS.iter().find(|(guesses, ..)| guesses.contains(&lowercase.as_str()))?;
    Some(format!("unknown action \"{word}\"; {advice}: {example}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;

    #[test]
    fn every_guess_gets_its_hint_and_every_example_is_valid() {
        for (guesses, _, example) in HINTS {
            example.parse::<Scenario>().unwrap_or_else(|error| panic!("{example}: {error}"));
            for guess in *guesses {
                let error = format!("{guess} leader").parse::<Scenario>().unwrap_err();
                assert!(error.message.ends_with(example), "{guess}: {error}");
            }
        }
    }
}
