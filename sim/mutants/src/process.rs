//! Runs a program that contains mutants, with limits on processor time and memory.

use std::{
    os::unix::process::ExitStatusExt,
    path::Path,
    process::{Command, ExitStatus, Stdio},
};

/// The limit on the address space. The allocator alone reserves 1 GiB.
const MEMORY_MAX_KIB: u64 = 3 << 20;
/// A program's time limit is its expected duration times this factor, plus [`GRACE_SECONDS`].
const SLOWDOWN_FACTOR_MAX: f64 = 5.0;
const GRACE_SECONDS: f64 = 2.0;
/// The expected duration of a survey, which is a run with no mutant active. No mutant can make such a run hang, so any
/// generous value will do.
pub const SURVEY_SECONDS: f64 = 3600.0;
const SIGXCPU: i32 = 24;

/// A command that runs `program` with the given mutant active, or as a survey if `mutant` is `None`. Its time limit
/// counts processor time, so a busy machine causes no timeouts.
pub fn command(program: &Path, mutant: Option<usize>, expected_seconds: f64) -> Command {
    let seconds = (GRACE_SECONDS + SLOWDOWN_FACTOR_MAX * expected_seconds).round();
    let script = format!("ulimit -c 0 && ulimit -v {MEMORY_MAX_KIB} && ulimit -S -t {seconds} && exec \"$0\" \"$@\"");
    let mut command = Command::new("sh");
    command.arg("-c").arg(script).arg(program).stdin(Stdio::null());
    command.env("IOS_MUTANT", mutant.map_or("survey".into(), |number| number.to_string()));
    command.env("RUST_BACKTRACE", "0").env_remove("UPDATE_EXPECT");
    command
}

/// Returns the exit status and the standard output.
pub fn run(command: &mut Command) -> Result<(ExitStatus, String), String> {
    let output = command.stderr(Stdio::null()).output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    Ok((output.status, String::from_utf8_lossy(&output.stdout).into_owned()))
}

pub fn is_timeout(status: ExitStatus) -> bool {
    status.signal() == Some(SIGXCPU)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_loop_ends_in_a_timeout() {
        let shell = |script| run(command(Path::new("sh"), Some(7), 0.0).args(["-c", script])).unwrap();
        assert!(is_timeout(shell("while :; do :; done").0));
        let (status, output) = shell("echo $IOS_MUTANT; exit 1");
        assert_eq!((is_timeout(status), output.as_str()), (false, "7\n"));
    }
}
