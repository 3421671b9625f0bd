//! Tests members on file systems that are full, read-only, hidden by another mount, unmounted, or mounted again. These
//! tests need root.

use crate::{
    fixture::{
        Cluster, IOS, Process, TIMEOUT, assert_success, clean_environment, doctor::doctor_report, eventually,
        hints::OperatedCluster, unique_loopback_address,
    },
    tools::{require_root, tool},
};
use rustix::process::Signal;
use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

/// A mounted file system. Dropping this value unmounts it.
struct Mount(PathBuf);

impl Mount {
    fn new(arguments: &[&str], path: &Path) -> Self {
        require_root();
        assert_success(&tool("mount").args(arguments).arg(path).output().unwrap());
        Self(path.to_owned())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // The unmount is lazy, because a member may still use the file system.
        let status = tool("umount").arg("-l").arg(&self.0).status();
        assert!(status.is_ok_and(|status| status.success()), "{} stays mounted", self.0.display());
    }
}

/// A small file system in memory. Dropping it unmounts it.
struct SmallDisk(Mount);

impl SmallDisk {
    fn mount(path: &Path, bytes: u64) -> Self {
        fs::create_dir(path).unwrap();
        Self(Mount::new(&["-t", "tmpfs", "-o", &format!("size={bytes},mode=0700"), "ios-test"], path))
    }

    /// Moves the data of a stopped member to this disk, leaves a symbolic link at the old path, and returns
    /// the new path.
    fn move_data_here(&self, cluster: &Cluster, id: u8) -> PathBuf {
        let old = cluster.data(id);
        let new = self.0.0.join("data");
        assert_success(&Command::new("cp").arg("-a").arg(&old).arg(&new).output().unwrap());
        fs::remove_dir_all(&old).unwrap();
        symlink(&new, &old).unwrap();
        new
    }

    /// Fills the disk to the last byte with one file, and returns its path.
    fn fill(&self) -> PathBuf {
        let filler = self.0.0.join("filler");
        let mut file = File::create(&filler).unwrap();
        for size in [1 << 20, 4096, 1] {
            while file.write_all(&vec![b'x'; size]).is_ok() {}
        }
        filler
    }

    fn remount(&self, mode: &str) {
        let output = tool("mount").args(["-o", &format!("remount,{mode}")]).arg(&self.0.0).output().unwrap();
        assert_success(&output);
    }
}

#[test]
fn following_the_doctors_hint_fixes_a_full_disk() {
    // The directory and the disk are declared first, so that they outlive the member that uses them.
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&dir.path().join("disk"), 9 << 20);
    let mut operator = OperatedCluster::new();
    // Otherwise the doctor reports that this disk limits the quota.
    operator.cluster.edit_config(|text| format!("node.disk = \"1024GiB\"\n{text}"));
    operator.cluster.kill(0);
    disk.move_data_here(&operator.cluster, 0);
    operator.cluster.start_member(0);
    operator.wait_until_healthy("a member is on a disk of its own");
    let filler = disk.fill();
    operator.cluster.kill(0);
    let diagnostic = operator.await_diagnostic(0, "it does not respond (connection refused)");
    operator.follow(&diagnostic);
    fill_half_a_segment(&operator.cluster);
    let diagnostic = operator.await_diagnostic(0, "its disk is full");
    assert!(diagnostic.contains("delete other files on the disk"), "{diagnostic}");
    fs::remove_file(filler).unwrap();
    operator.wait_until_healthy("the disk has free space again");
}

#[test]
fn member_starts_on_a_full_or_read_only_disk_and_recovers() {
    let mut cluster = Cluster::prepare(1, "[journal]\nsegment_bytes = 2097152\nsegment_records = 1024\n");
    let disk = SmallDisk::mount(&cluster.root.path().join("disk"), 9 << 20);
    let data = disk.move_data_here(&cluster, 0);
    cluster.start_member(0);
    cluster.ios(&["put", "a", "1"]);
    cluster.signal(0, Signal::TERM);
    cluster.wait(0);

    let filler = disk.fill();
    cluster.start_member(0);
    fill_half_a_segment(&cluster);
    eventually("the member logs the problem", || cluster.log(0).contains("its disk is full"));
    assert_eq!(cluster.ios(&["get", "a", "--read", "stale"]), "1\n");
    let diagnostics = doctor_report(&cluster);
    assert!(
        diagnostics.contains("its disk is full") && diagnostics.contains("the member recovers automatically"),
        "{diagnostics}"
    );
    fs::remove_file(filler).unwrap();
    cluster.ios(&["put", "a", "2"]);
    cluster.signal(0, Signal::TERM);
    cluster.wait(0);

    disk.remount("ro");
    for command in ["fsck", "inspect"] {
        let mut ios = Command::new(IOS);
        clean_environment(&mut ios);
        assert_success(&ios.arg(command).arg(&data).output().unwrap());
    }
    cluster.start_member(0);
    eventually("the member logs the problem", || cluster.log(0).contains("its file system is read-only"));
    assert_eq!(cluster.ios(&["get", "a", "--read", "stale"]), "2\n");
    disk.remount("rw");
    cluster.ios(&["put", "a", "3"]);
    drop(cluster);
}

#[test]
fn members_that_have_filled_their_volumes_take_a_backup_and_recover() {
    let dir = tempfile::tempdir().unwrap();
    let disks = [0, 1, 2].map(|id| SmallDisk::mount(&dir.path().join(id.to_string()), 64 << 20));
    let mut cluster = Cluster::prepare(3, "");
    for (id, disk) in (0..).zip(&disks) {
        disk.move_data_here(&cluster, id);
        cluster.start_member(id);
    }
    let store = iosdb_client::Store::new(cluster.client_addresses(), TIMEOUT).unwrap();
    let value = vec![b'v'; 1_000_000];
    let fill = |prefix: &str| (0..64).take_while(|key| store.put(format!("{prefix}/{key}"), &value).is_ok()).count();
    assert_eq!(fill("old"), 13);
    (0..70).for_each(|_| _ = store.put("old/0", &value).unwrap());
    assert!((0..3).all(|id| !cluster.log(id).contains("disk is full")));

    // Another process fills the remaining space. That must neither prevent a backup nor lower the quota.
    store.put("old/0", &value).unwrap();
    (0..3).for_each(|id| cluster.kill(id));
    let fillers = disks.each_ref().map(SmallDisk::fill);
    (0..3).for_each(|id| cluster.start_member(id));
    eventually("the members answer", || (0..3).all(|id| cluster.status(id).is_some()));
    let backup = |name: &str, options: &[&str]| {
        let file = dir.path().join(name).display().to_string();
        cluster.ios(&[&["backup", &file], options].concat());
        assert_eq!(cluster.ios(&["get", "old/12", "--archive", &file]).len(), value.len() + 1);
    };
    backup("without-space", &["--stale"]);
    fillers.iter().for_each(|filler| fs::remove_file(filler).unwrap());

    backup("at-the-quota", &[]);
    (0..13).for_each(|key| _ = store.delete(format!("old/{key}")).unwrap());
    assert_eq!(fill("new"), 13);
}

/// Starts the only member with its data in the subdirectory `n0` of `parent`.
fn start_with_data_in(cluster: &mut Cluster, parent: &Path) {
    symlink(parent.join("n0"), cluster.data(0)).unwrap();
    cluster.start_member(0);
    cluster.ios(&["put", "a", "1"]);
}

/// Prepares a cluster of one stopped member, and moves the member's data directory into a new parent directory. Returns
/// the cluster and that parent.
fn cluster_with_moved_data() -> (Cluster, PathBuf) {
    let cluster = Cluster::prepare(1, "");
    let parent = cluster.root.path().join("above");
    fs::create_dir(&parent).unwrap();
    fs::rename(cluster.data(0), parent.join("n0")).unwrap();
    (cluster, parent)
}

#[test]
fn member_notices_a_data_directory_hidden_by_a_mount() {
    for (hidden_path, cause) in [(".", "nothing is at"), ("n0/member/ios", "another directory is at")] {
        let (mut cluster, parent) = cluster_with_moved_data();
        start_with_data_in(&mut cluster, &parent);
        let mount =
            Mount::new(&["-t", "tmpfs", "ios-test"], &parent.join(hidden_path).components().collect::<PathBuf>());
        eventually(cause, || cluster.log(0).contains(cause));
        drop(mount);
        cluster.ios(&["put", "a", "2"]);
    }
}

#[test]
fn member_notices_that_its_data_directory_was_unmounted() {
    let (mut cluster, parent) = cluster_with_moved_data();
    let mount_point = cluster.root.path().join("bound");
    fs::create_dir(&mount_point).unwrap();
    let mount = Mount::new(&["--bind", parent.to_str().unwrap()], &mount_point);
    start_with_data_in(&mut cluster, &mount_point);
    assert!(!doctor_report(&cluster).contains("is gone"));
    drop(mount);
    eventually("the member notices", || cluster.log(0).contains("nothing is at"));
}

#[test]
fn member_starts_as_soon_as_its_host_name_resolves() {
    require_root();
    let cluster = Cluster::prepare_with_config(1, |addresses| {
        format!("[[member]]\nid = 0\npeer = \"late.invalid:7100\"\nclient = \"{}:7200\"\n", addresses[0])
    });
    let hosts = cluster.root.path().join("hosts");
    fs::write(&hosts, "127.0.0.1 localhost\n").unwrap();
    // The member sees a different `/etc/hosts`, in its own mount namespace.
    let mut unshare = tool("unshare");
    let serve = cluster.command(&["serve"]);
    clean_environment(&mut unshare);
    unshare.args(["--mount", "sh", "-c", "mount --bind \"$0\" /etc/hosts && exec \"$@\""]).arg(&hosts);
    unshare.arg(serve.get_program()).args(serve.get_args()).arg("--data").arg(cluster.data(0));
    let mut member = Process::start(unshare.stderr(File::create(cluster.root.path().join("n0.log")).unwrap()));
    eventually("the member waits", || cluster.log(0).contains("cannot be resolved yet"));
    // Overwrite the file in place: if it were replaced, the bind mount would still show the old one.
    fs::write(&hosts, format!("127.0.0.1 localhost\n{} late.invalid\n", unique_loopback_address())).unwrap();
    eventually("the member leads", || cluster.status(0).is_some_and(|status| status.leader.is_some()));
    assert_eq!(member.stop(Signal::TERM).0, Some(0));
}

/// Writes enough for the member to notice a full disk. Starting needs no space, but creating the next journal segment
/// does, and that happens once half of the current 2 MiB segment is used.
fn fill_half_a_segment(cluster: &Cluster) {
    let value = "x".repeat(100_000);
    cluster.ios(&["put", "padding", &value]);
    for _ in 0..11 {
        // A single-member cluster rejects all further writes once it has found its disk full.
        if !cluster.command(&["put", "padding", &value, "--timeout", "5s"]).output().unwrap().status.success() {
            break;
        }
    }
}

// ---- A directory is not mistaken for a copy.

/// Runs the only member of a cluster for one write, and returns the revision of that write. The member would skip
/// revisions if it took its directory for a copy.
fn revision_after_start(cluster: &mut Cluster, signal: Signal) -> u64 {
    cluster.start_member(0);
    cluster.ios(&["put", "a", "1"]);
    let revision = cluster.status(0).unwrap().revision.0;
    eventually("the marker exists", || cluster.files_directory(0).join("marker").exists());
    cluster.signal(0, signal);
    cluster.wait(0);
    revision
}

fn run_in_root(cluster: &Cluster, script: &str) {
    assert_success(&tool("sh").args(["-ec", script]).current_dir(cluster.root.path()).output().unwrap());
}

#[test]
fn remounts_renames_and_changes_of_the_owner_do_not_make_a_copy() {
    // Inodes of 128 bytes have no room for a birth time.
    for (inode_bytes, recognizes_copies) in [(256, true), (128, false)] {
        let mut cluster = Cluster::prepare(1, "");
        run_in_root(&cluster, &format!("truncate -s 64M image; mkfs.ext4 -q -I {inode_bytes} image; mkdir disk"));
        let [image, disk] = ["image", "disk"].map(|name| cluster.root.path().join(name));
        let mount = || Mount::new(&["-o", "loop", image.to_str().unwrap()], &disk);
        let mut mounted = mount();
        run_in_root(&cluster, "mv n0 disk/data; ln -s disk/data n0");
        let changes = [
            "mv disk/data disk/renamed; ln -sfn disk/renamed n0",
            "chown -R nobody n0/; chown -R root n0/; find n0/ -exec touch {} +",
            "true",
        ];
        assert_eq!(revision_after_start(&mut cluster, Signal::TERM), 2);
        for (change, revision) in changes.into_iter().zip(3..) {
            run_in_root(&cluster, change);
            drop(mounted);
            mounted = mount();
            assert_eq!(revision_after_start(&mut cluster, Signal::KILL), revision, "{change}");
        }
        run_in_root(&cluster, "cp -a disk/renamed disk/copy; ln -sfn disk/copy n0");
        assert_eq!(revision_after_start(&mut cluster, Signal::TERM) > 6, recognizes_copies);
    }
}

#[test]
fn a_restarted_container_keeps_its_original_directory() {
    let mut cluster = Cluster::prepare(1, "");
    let layers = SmallDisk::mount(&cluster.root.path().join("layers"), 64 << 20);
    run_in_root(&cluster, "mkdir layers/lower layers/upper layers/work merged; mv n0 layers/lower; ln -s merged/n0 n0");
    let options = format!("lowerdir={0}/lower,upperdir={0}/upper,workdir={0}/work", layers.0.0.display());
    for (revision, signal) in (2..).zip([Signal::TERM, Signal::KILL, Signal::TERM]) {
        let _overlay = Mount::new(&["-t", "overlay", "-o", &options, "ios-test"], &cluster.root.path().join("merged"));
        assert_eq!(revision_after_start(&mut cluster, signal), revision);
    }
}
