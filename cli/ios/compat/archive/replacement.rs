//! A new backup never destroys one of another cluster, also in S3, and also if the job cannot decrypt it.

use super::{S3, start_encrypted};
use crate::{
    fixture::{Cluster, archive::Archive},
    tools::{require_success, tool},
};
use std::fs;

/// Backs up two clusters to `file`, which is a name with the extension `.backup`, and checks that both backups remain.
fn check_both_backups_remain(archive: &Archive, file: &str, options: &str) {
    let [lost, new] = ["lost", "new"].map(|value| {
        let cluster = Cluster::start(1, "");
        cluster.ios(&["put", "a", value]);
        cluster
    });
    let backup = format!("backup {file} {options}");
    archive.expect(&lost, &backup, 0, "");
    assert!(!archive.expect(&lost, &backup, 0, "").contains("kept"));
    let id = lost.status(0).unwrap().cluster.unwrap();
    let kept = file.replace(".backup", &format!(".kept-{id}-2.backup"));
    archive.expect(&new, &backup, 0, &kept.replace("TARGET", &archive.target));
    assert!(!archive.expect(&new, &backup, 0, "").contains("kept"));
    for (file, value) in [(file, "new"), (&kept, "lost")] {
        archive.expect(&new, &format!("get a --archive {file} --allow-unencrypted"), 0, value);
    }
}

#[test]
fn an_encrypted_backup_of_another_cluster_is_kept() {
    let (_cluster, archive, recipient) = start_encrypted();
    fs::create_dir(&archive.target).unwrap();
    check_both_backups_remain(&archive, "TARGET/ios.backup", &recipient);
}

#[test]
fn an_encrypted_backup_that_does_not_reveal_its_cluster_is_kept() {
    let (cluster, archive, recipient) = start_encrypted();
    let earlier = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/frozen/level-2/backup.age");
    fs::copy(earlier, cluster.root.path().join("ios.backup")).unwrap();
    archive.expect(&cluster, &format!("backup ios.backup {recipient}"), 0, "is kept as ios.kept.backup");
    assert_eq!(fs::read(cluster.root.path().join("ios.kept.backup")).unwrap(), fs::read(earlier).unwrap());
    // The stanza with the cluster and the revision does not disturb other programs.
    require_success(tool("age").args(["-d", "-i", "key", "-o", "plain", "ios.backup"]).current_dir(&cluster.root));
}

#[test]
fn encrypted_stale_backups_do_not_displace_a_fresh_one() {
    let (cluster, archive, recipient) = start_encrypted();
    for options in ["", "--stale", "--stale"] {
        archive.expect(&cluster, &format!("backup TARGET/ --keep 1 {recipient} {options}"), 0, "");
        cluster.ios(&["put", "a", "1"]);
    }
    let report = archive.expect(&cluster, "backup inspect TARGET", 0, "revision 2, 1 key\n");
    assert!(report.contains("revision 4, 2 keys, may be stale") && !report.contains("revision 3"), "{report}");
}

#[test]
fn an_object_in_s3_is_replaced_only_by_a_later_backup_of_its_cluster() {
    let s3 = S3::start();
    let archive = s3.archive("ios", format!("http://{}:8333", s3.host));
    check_both_backups_remain(&archive, "TARGET/plain.backup", "");
    check_both_backups_remain(&archive, "TARGET/encrypted.backup", &format!("--recipient {}", s3.recipient));

    require_success(&mut s3.curl("/ios/other.backup", "-T ca"));
    let cluster = Cluster::start(1, "");
    cluster.leader();
    archive.expect(&cluster, "backup TARGET/other.backup", 1, "exists and is not a backup");
    assert!(require_success(&mut s3.curl("/ios/other.backup", "")).contains("BEGIN CERTIFICATE"));
}
