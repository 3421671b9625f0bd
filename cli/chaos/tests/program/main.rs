//! End-to-end tests of the `ios-chaos` binary, and the search for costly requests.

mod costly;
mod faults;

use serde_json::Value;
use std::{
    path::Path,
    process::{Command, Output},
};

/// A command that runs `ios-chaos` with `arguments` in `directory`, without any `IOS_` environment variables.
fn ios_chaos(arguments: &str, directory: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ios-chaos"));
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("IOS_")) {
        command.env_remove(name);
    }
    command.args(arguments.split(' ')).current_dir(directory);
    command
}

fn parse_report(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)))
}

fn assert_success(output: &Output) {
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{}: {stderr}{stdout}", output.status);
}
