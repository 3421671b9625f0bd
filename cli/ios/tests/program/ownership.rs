//! A permission error is not reported as disk corruption.

use crate::fixture::{
    assert_success, exit_code_and_output,
    users::{as_service, prepare_unprivileged_cluster},
};
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
};

#[test]
fn permission_error_is_not_reported_as_disk_corruption() {
    let (cluster, binary) = prepare_unprivileged_cluster(1);
    let serve = ["serve", "--config", "ios.toml", "--data", "n0"];
    let mut member = as_service(&binary, &serve).stderr(std::process::Stdio::null()).spawn().unwrap();
    let put_output = cluster.command(&["put", "a", "1", "--timeout", "15s"]).output();
    member.kill().and_then(|()| member.wait()).unwrap();
    assert_success(&put_output.unwrap());
    for (file, mode, command) in [
        ("log/00000001.seg", 0o400, &serve[..]),
        ("log/00000001.seg", 0o000, &["fsck", "n0"]),
        ("identity", 0o000, &["inspect", "n0"]),
        ("identity", 0o000, &serve),
        ("log", 0o500, &serve),
    ] {
        let path = cluster.files_directory(0).join(file);
        let original_permissions = fs::metadata(&path).unwrap().permissions();
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        let (code, text) = exit_code_and_output(&mut as_service(&binary, command));
        fs::set_permissions(&path, original_permissions).unwrap();
        let cause = format!("n0/member/ios/{file} has the permissions {mode:03o}");
        assert!(code == 2 && text.contains("Permission denied") && text.contains(&cause), "{command:?}: {text}");
        assert!(!text.contains("input/output") && !text.contains("--replace"), "{text}");
    }
}
