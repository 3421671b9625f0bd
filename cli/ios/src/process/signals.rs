//! Signal handling for all commands that run for a long time.
//!
//! A signal that was ignored when the program started stays ignored, in this process and in its children. Both `nohup`
//! and a script's background jobs (`&`) rely on that. To enforce this rule, every handler is installed through this
//! module.

use crate::{exit::CommandError, process::output::print_notice};
use signal_hook::{
    consts::{SIGABRT, SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH, SIGXFSZ},
    iterator::Signals,
    low_level::{emulate_default_handler, signal_name},
};
use std::{
    fs::{self, File},
    process,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

/// The signals that ask a program to stop.
pub const STOP_SIGNALS: [i32; 3] = [SIGTERM, SIGINT, SIGQUIT];
/// The signals that ask a service to reload its settings or to reopen its log. Without a handler, they kill the
/// process.
pub const RELOAD_SIGNALS: [i32; 3] = [SIGHUP, SIGUSR1, SIGUSR2];
/// The signals that a wrapper such as `ios lock` forwards to its command.
pub const FORWARDED_SIGNALS: [i32; 9] =
    [SIGTERM, SIGINT, SIGQUIT, SIGHUP, SIGUSR1, SIGUSR2, SIGALRM, SIGABRT, SIGWINCH];

/// Whether the process has a controlling terminal. This is evaluated before the first handler is installed, because a
/// terminal that has hung up cannot be opened.
static HAS_TERMINAL: LazyLock<bool> = LazyLock::new(|| File::open("/dev/tty").is_ok());

/// Whether this process ignores a signal. Without `/proc`, this is always false.
pub fn is_ignored(signal: i32) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u128::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| (mask >> (signal - 1)) & 1 == 1)
}

/// Lets [`spawn_handler`] receive a signal that was ignored at the start. This is only for running as `etcd`, because
/// scripts written for etcd expect that.
pub fn stop_ignoring(signal: i32) -> Result<(), CommandError> {
    if is_ignored(signal) {
        signal_hook::flag::register(signal, Arc::default())
            .map_err(|error| CommandError::system("handle signals", error))?;
    }
    Ok(())
}

/// Starts a thread that calls `handler` whenever one of these signals arrives. Ignored signals stay ignored.
pub fn spawn_handler(signals: &[i32], handler: impl FnMut(i32) + Send + 'static) -> Result<(), CommandError> {
    LazyLock::force(&HAS_TERMINAL);
    let to_error = |error| CommandError::system("handle signals", error);
    let mut signals = Signals::new(signals.iter().filter(|signal| !is_ignored(**signal))).map_err(to_error)?;
    let run = move || signals.forever().for_each(handler);
    thread::Builder::new().name("signals".to_owned()).spawn(run).map(drop).map_err(to_error)
}

/// Whether a signal is meant to stop this program. SIGHUP counts only if the process started with a terminal. Without a
/// terminal, SIGHUP means "reload", and a reload must not terminate a command that waits for a lock.
pub fn is_stop(signal: i32) -> bool {
    STOP_SIGNALS.contains(&signal) || matches!(signal, SIGALRM | SIGABRT) || (signal == SIGHUP && *HAS_TERMINAL)
}

pub fn name(signal: i32) -> &'static str {
    signal_name(signal).unwrap_or("a signal")
}

/// Terminates this process with the signal's default action, so that a shell sees the cause.
pub fn exit_with_signal(signal: i32) -> ! {
    // Default signal actions do not apply to PID 1.
    if process::id() != 1 {
        let _ = emulate_default_handler(signal);
    }
    process::exit(128 + signal)
}

/// Makes the process exit on a stop signal, for commands that need no cleanup. Only PID 1 of a container needs a
/// handler for this, because the kernel does not deliver a signal to PID 1 unless a handler is installed.
pub fn exit_on_stop() -> Result<(), CommandError> {
    if process::id() == 1 { spawn_handler(&STOP_SIGNALS, |signal| exit_with_signal(signal)) } else { Ok(()) }
}

/// For commands that run as a service: a stop signal calls `stop`, and a reload signal has no effect.
pub fn stop_service_with(stop: impl Fn(i32) + Send + 'static) -> Result<(), CommandError> {
    spawn_handler(&[STOP_SIGNALS, RELOAD_SIGNALS].concat(), move |signal| match is_stop(signal) {
        true => stop(signal),
        false => print_notice(format_args!("{} ignored: there is nothing to reload", name(signal))),
    })
}

/// Makes a write beyond `ulimit -f` fail with an error. Without a handler, SIGXFSZ kills the process before it can
/// clean up.
fn survive_file_size_limit() -> Result<(), CommandError> {
    spawn_handler(&[SIGXFSZ], drop)
}

/// From now on, the process removes its temporary paths before a signal terminates it.
pub fn clean_up_on_stop() -> Result<(), CommandError> {
    survive_file_size_limit()?;
    spawn_handler(&[STOP_SIGNALS, RELOAD_SIGNALS].concat(), |signal| clean_up_and_exit(signal))
}

/// For a service with temporary paths: reload signals are ignored, and a stop signal calls `on_stop`. That callback
/// must ensure that [`clean_up_and_exit`] is eventually called.
pub fn clean_up_service_on_stop(on_stop: impl Fn(i32) + Send + 'static) -> Result<(), CommandError> {
    survive_file_size_limit()?;
    stop_service_with(on_stop)
}

pub fn clean_up_and_exit(signal: i32) -> ! {
    let _guard = iosdb_backup::temporary::remove_all();
    exit_with_signal(signal)
}

/// A flag that becomes true at the first stop signal, or at SIGHUP. SIGUSR1 and SIGUSR2 have no effect.
pub fn stop_flag() -> Result<Arc<AtomicBool>, CommandError> {
    let flag = Arc::new(AtomicBool::new(false));
    let handler_flag = flag.clone();
    spawn_handler(&[STOP_SIGNALS, RELOAD_SIGNALS].concat(), move |signal| {
        handler_flag.fetch_or(!matches!(signal, SIGUSR1 | SIGUSR2), Ordering::Release);
    })?;
    Ok(flag)
}
