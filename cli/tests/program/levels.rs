//! Members at different feature levels work together under load, through a rolling upgrade.

use crate::{fixture::Cluster, members::Load};

/// Restarts a member with `level` as the highest feature level that it supports.
fn restart(cluster: &mut Cluster, id: u8, level: u8) {
    cluster.kill(id);
    cluster.start_member_with_setup(id, &format!("export IOS_NODE_LEVEL={level}"));
    cluster.leader();
    cluster.ios(&["put", "a", &format!("{id}.{level}")]);
}

#[test]
fn downgrade_works_until_the_level_is_raised() {
    let mut cluster = Cluster::start(3, "[node]\nlevel = 1\n");
    cluster.leader();
    let load = Load::start(&cluster);
    for (id, level) in [(0, 4), (1, 4), (0, 1), (2, 3), (0, 4)] {
        restart(&mut cluster, id, level);
        let refused = cluster.command(&["cluster", "upgrade", "--timeout", "1500ms"]).output().unwrap();
        let why = String::from_utf8_lossy(&refused.stderr).into_owned();
        let blames_old_member = why.contains("is too old") || why.contains("must not use level 4");
        assert!(refused.status.code() == Some(4) && blames_old_member, "{why}");
        cluster.ios(&["cluster", "set", &format!("window={}", 10 + id + 10 * level)]);
    }
    restart(&mut cluster, 2, 4);
    for _ in 0..2 {
        assert_eq!(cluster.ios(&["cluster", "upgrade"]), "the cluster has level 4\n");
    }
    load.finish(&cluster);
    cluster.ios(&["put", "a", "last"]);
    cluster.kill(1);
    cluster.start_member_with_setup(1, "export IOS_NODE_LEVEL=3");
    assert_eq!(cluster.wait(1), Some(2));
    assert!(cluster.log(1).contains("has level 4 for good"));
    cluster.start_member_with_setup(1, "export IOS_NODE_LEVEL=4");
    assert_eq!(cluster.ios(&["get", "a"]), "last\n");
}
