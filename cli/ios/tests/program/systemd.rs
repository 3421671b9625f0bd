//! Tests of the features that Linux packages need: notifying systemd of readiness, reading the member id from an
//! environment variable, and generating man pages.

use crate::fixture::{Cluster, IOS, assert_success, clean_environment, exit_code_and_output, http::get};
use std::{fs, os::unix::net::UnixDatagram, process::Command, time::Duration};

/// Starts n0 alone, with a test socket in place of systemd's notification socket.
fn start_with_socket(cluster: &mut Cluster) -> UnixDatagram {
    let path = cluster.root.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    cluster.start_member_with_setup(0, &format!("export NOTIFY_SOCKET={}", path.display()));
    socket
}

fn receive(socket: &UnixDatagram) -> String {
    let mut message = [0; 1024];
    let length = socket.recv(&mut message).unwrap();
    String::from_utf8_lossy(&message[..length]).into_owned()
}

#[test]
fn a_member_is_ready_when_it_listens_even_without_a_quorum() {
    let mut cluster = Cluster::prepare(3, "");
    let socket = start_with_socket(&mut cluster);
    assert_eq!(receive(&socket), "READY=1\nSTATUS=n0 has loaded its data and is listening\n");
    // The peer port opens last.
    std::net::TcpStream::connect(cluster.peer_address(0)).unwrap();
    assert_eq!(get(cluster.http_address(0), "/readyz").0, 503);
}

#[test]
fn a_member_that_cannot_start_is_never_ready() {
    let mut cluster = Cluster::prepare(1, "");
    fs::remove_dir_all(cluster.data(0)).unwrap();
    let socket = start_with_socket(&mut cluster);
    assert_eq!(cluster.wait(0), Some(2));
    socket.set_nonblocking(true).unwrap();
    assert!(socket.recv(&mut [0; 1024]).is_err());
}

#[test]
fn an_empty_directory_does_not_block_the_start_of_the_service() {
    let mut cluster = Cluster::prepare(3, "[node]\nreplace = \"auto\"\n");
    fs::remove_dir_all(cluster.data(0)).unwrap();
    let socket = start_with_socket(&mut cluster);
    assert!(receive(&socket).starts_with("READY=1\nSTATUS=the data directory is empty"));
}

#[test]
fn the_id_may_come_from_the_environment() {
    let cluster = Cluster::prepare(3, "");
    let data = cluster.root.path().join("new");
    let (code, text) = exit_code_and_output(cluster.command(&["init"]).arg("--data").arg(data).env("IOS_ID", "2"));
    assert!(code == 0 && text.contains("for member n2"), "{text}");
}

#[test]
fn man_pages_have_the_examples_and_omit_hidden_commands() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(IOS);
    clean_environment(&mut command);
    assert_success(&command.arg("manual").arg(directory.path()).output().unwrap());
    let page = |name: &str| fs::read_to_string(directory.path().join(name));
    assert!(page("ios.1").unwrap().contains("\n.SH \"EXIT CODES\"\n.nf\n"));
    assert!(page("ios-tls-issue.1").unwrap().contains("\n.SH EXAMPLE\n.nf\n  ios tls issue billing\n"));
    assert!(page("ios-guard.1").is_err() && page("ios-manual.1").is_err());
    assert!(page("ios.1").unwrap().contains("cacert") && !page("ios-put.1").unwrap().contains("cacert"));
}
