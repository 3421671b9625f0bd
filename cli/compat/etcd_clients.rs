//! Runs the example programs of `docs/recipes/etcd-clients.md` with the client libraries that they import.

use crate::{
    etcd_python,
    fixture::{Cluster, clean, pages::lines},
    tools::{require, tool},
};
use std::{fs, path::Path, process::Command};

const PAGE: &str = include_str!("../../docs/recipes/etcd-clients.md");

/// Runs the page's example for `language` against a new cluster. `build_command` gets a directory and the example's
/// source code, and returns the command that runs the example.
fn run(language: &'static str, greeting: &str, build_command: impl FnOnce(&Path, String) -> Command) {
    let cluster = Cluster::start(3, "");
    cluster.leader();
    let address = cluster.etcd_address(0);
    let program = lines(PAGE, language).join("\n");
    let program = program.replace("127.0.0.1", &address.ip().to_string()).replace("2379", &address.port().to_string());
    let mut command = build_command(cluster.root.path(), program);
    clean(&mut command);
    let output = command.output().unwrap();
    let (printed, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert_eq!(printed, format!("{greeting}\nnobody else deploys now\n"), "{errors}");
    assert_eq!(cluster.ios(&["get", "greeting"]), format!("{greeting}\n"));
}

/// A command that passes the text of a program to its interpreter as an argument.
fn interpret(interpreter: &str, option: &str, program: String) -> Command {
    let mut command = tool(interpreter);
    command.args([option, &program]);
    command
}

#[test]
fn the_program_in_python_runs() {
    etcd_python::require_installation();
    run("python", "hello from Python", |_, program| interpret("python3", "-c", program));
}

#[test]
fn the_program_in_javascript_runs() {
    require(&mut interpret("node", "-e", "require('etcd3')".to_owned()));
    run("js", "hello from JavaScript", |_, program| interpret("node", "-e", program));
}

/// The directory in which Debian installs Go libraries.
const GO_PATH: &str = "/usr/share/gocode";
/// Two import paths of etcd's Go client: the path that [`PAGE`] uses, and the path of the older version in Debian.
const GO_PACKAGES: [&str; 2] = ["go.etcd.io/etcd/client/v3", "go.etcd.io/etcd/clientv3"];

fn go(arguments: &[&str]) -> Command {
    let mut command = tool("go");
    command.args(arguments).env("GOPATH", GO_PATH).env("GO111MODULE", "off").env("GOFLAGS", "");
    command
}

#[test]
fn the_program_in_go_runs() {
    let [on_page, in_debian] = GO_PACKAGES;
    require(&mut go(&["list", in_debian]));
    run("go", "hello from Go", |directory, program| {
        let path = directory.join("main.go");
        fs::write(&path, program.replace(on_page, in_debian)).unwrap();
        go(&["run", path.to_str().unwrap()])
    });
}
