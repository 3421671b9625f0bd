//! Finds the programs installed by `cli/ios/compat/install`. If one is missing, the panic message names that script.

use std::{
    env,
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

pub const INSTALL_HINT: &str = "To install the tools of these tests: cli/ios/compat/install";
/// The directory of the tools that are not system packages.
const TARGET_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target");

/// The value of `PATH` for tools. The directory in `IOS_TEST_TOOLS` comes first, so that it can hold other releases.
pub fn search_path() -> OsString {
    let chosen = env::var_os("IOS_TEST_TOOLS").map(PathBuf::from);
    let local = ["etcd-3.5", "etcd-python/bin", "kubernetes/bin", "seaweedfs/bin"]
        .map(|directory| Path::new(TARGET_DIR).join(directory));
    let inherited = env::var_os("PATH").unwrap_or_default();
    env::join_paths(chosen.into_iter().chain(local).chain(env::split_paths(&inherited))).unwrap()
}

/// A command that runs the program `name`. Panics if the program is missing, so a call also serves as a check.
pub fn tool(name: &str) -> Command {
    let found = env::split_paths(&search_path()).map(|directory| directory.join(name)).find(|path| path.is_file());
    let mut command = Command::new(found.unwrap_or_else(|| panic!("{name} is missing. {INSTALL_HINT}")));
    command.env("NODE_PATH", Path::new(TARGET_DIR).join("etcd3/node_modules"));
    command
}

/// Runs a command that must succeed, and returns its output. The panic message names the install script, because the
/// command often just checks that a library is installed.
pub fn require_success(probe: &mut Command) -> String {
    let output = probe.output().unwrap();
    assert!(output.status.success(), "{probe:?} fails. {INSTALL_HINT}\n{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

pub fn require_root() {
    assert!(rustix::process::geteuid().is_root(), "this test needs root. Run it in a container, or with sudo");
}

/// The library that gives a process a wrong clock.
pub fn faketime_library() -> PathBuf {
    let directories = fs::read_dir("/usr/lib").unwrap().map(|entry| entry.unwrap().path());
    let found = directories.map(|directory| directory.join("faketime/libfaketimeMT.so.1")).find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("faketime is missing. {INSTALL_HINT}"))
}
