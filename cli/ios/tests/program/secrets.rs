//! No child process of `ios` inherits a secret that it does not need.

use crate::{
    fixture::{
        Cluster, Process, assert_success,
        dev::{Dev, dev_command, free_base_port},
        eventually,
    },
    locking::{command, start_one_member, wait_for_lines},
};
use std::{fs, os::unix::fs::PermissionsExt, path::PathBuf, process::Stdio};

const MARKER: &str = "secret-marker";
const SECRETS: [(&str, &str); 7] = [
    ("AWS_SECRET_ACCESS_KEY", "secret-marker"),
    ("ETCDCTL_PASSWORD", "secret-marker"),
    ("ETCDCTL_USER", "root:secret-marker"),
    ("IOS_ETCD_USER", "root:secret-marker"),
    ("IOS_IDENTITY", "secret-marker.key"),
    ("IOS_PASSWORD", "secret-marker"),
    ("IOS_USER", "root:secret-marker"),
];

/// The sorted names of the variables that hold one of the [`SECRETS`].
fn secrets_in<'a>(variables: impl Iterator<Item = &'a str>) -> String {
    let secrets = variables.filter_map(|variable| variable.split_once('=')).filter(|(_, value)| value.contains(MARKER));
    let mut names = Vec::from_iter(secrets.map(|(name, _)| name));
    names.sort_unstable();
    names.join(" ")
}

/// Writes a script that saves its environment for [`saved_secrets`], and then fails.
fn write_script(cluster: &Cluster) -> PathBuf {
    let script = cluster.root.path().join("save-environment");
    fs::write(&script, "#!/bin/sh\nenv > partial; mv partial environment; exit 1\n").unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    script
}

fn saved_secrets(cluster: &Cluster) -> String {
    secrets_in(wait_for_lines(cluster, "environment", 1).iter().map(String::as_str))
}

#[test]
fn a_command_of_the_user_gets_no_password_that_is_meant_for_ios() {
    let (cluster, _) = start_one_member();
    let mut lock = command(&cluster, &["lock", "job", "--", "sh", "-c", "env > environment"]);
    assert_success(&lock.envs(SECRETS).output().unwrap());
    assert_eq!(saved_secrets(&cluster), "AWS_SECRET_ACCESS_KEY ETCDCTL_PASSWORD ETCDCTL_USER IOS_IDENTITY");
}

#[test]
fn the_browser_gets_no_secret() {
    let (cluster, _) = start_one_member();
    let mut console = command(&cluster, &["ui"]);
    let _console = Process::start(console.envs(SECRETS).env("BROWSER", write_script(&cluster)).stdout(Stdio::null()));
    assert_eq!(saved_secrets(&cluster), "");
}

#[cfg(feature = "backup-extras")]
#[test]
fn a_credential_process_gets_only_the_secrets_for_aws() {
    let (cluster, _) = start_one_member();
    let profile = format!("[default]\nregion = us-east-1\ncredential_process = {}\n", write_script(&cluster).display());
    fs::write(cluster.root.path().join("aws-config"), profile).unwrap();
    let mut backup = command(&cluster, &["backup", "s3://bucket/"]);
    backup.env("HOME", cluster.root.path()).env("AWS_CONFIG_FILE", "aws-config");
    backup.env("AWS_ENDPOINT_URL", "http://127.0.0.1:1").envs(SECRETS).env_remove("AWS_SECRET_ACCESS_KEY");
    backup.env("AWS_CONTAINER_AUTHORIZATION_TOKEN", MARKER).output().unwrap();
    assert_eq!(saved_secrets(&cluster), "AWS_CONTAINER_AUTHORIZATION_TOKEN");
}

#[test]
fn the_processes_of_a_local_cluster_get_no_secret() {
    let temporary = tempfile::tempdir().unwrap();
    let port = free_base_port();
    let mut command = dev_command(port);
    command.args(["-n", "1"]).envs(SECRETS).env("TMPDIR", temporary.path()).stdin(Stdio::null());
    let _cluster = Dev::start_with(port, &mut command);
    let own_variable = format!("TMPDIR={}\0", temporary.path().display());
    for argument in ["\0janitor\0", "\0serve\0"] {
        let mut secrets = None;
        eventually(argument, || {
            for process in fs::read_dir("/proc").unwrap().flatten() {
                let read = |name| fs::read_to_string(process.path().join(name)).unwrap_or_default();
                if read("cmdline").contains(argument) && read("environ").contains(&own_variable) {
                    secrets = Some(secrets_in(read("environ").split('\0')));
                }
            }
            secrets.is_some()
        });
        assert_eq!(secrets.unwrap(), "", "{argument:?}");
    }
}
