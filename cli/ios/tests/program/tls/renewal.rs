//! Certificate expiry: the warnings before it, the errors after it, and what a renewal preserves.

use super::{enable_tls, issue_certificate, run_script};
use crate::fixture::{Cluster, eventually, exit_code_and_output};
use iosdb_net::tls::PemEntry;
use rcgen::{CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use serde_json::Value;
use std::{
    fs,
    time::{Duration, SystemTime},
};

fn ios(cluster: &Cluster, line: &str) -> String {
    let mut command = cluster.command(&Vec::from_iter(line.split(' ')));
    exit_code_and_output(command.env("IOS_TIMEOUT", "15s").current_dir(cluster.root.path())).1
}

fn assert_prints(cluster: &Cluster, line: &str, parts: &[&str]) {
    let text = ios(cluster, line);
    assert!(parts.iter().all(|part| text.contains(part)), "{line}: {text}");
}

fn read_certificate(cluster: &Cluster, file: &str) -> PemEntry {
    PemEntry::read(&cluster.root.path().join(file)).unwrap().remove(0)
}

#[test]
fn renewals_and_new_cas_keep_users_hosts_and_lifetimes_and_skip_revoked_certificates() {
    let mut cluster = Cluster::prepare(3, "");
    run_script(&cluster, "ios tls init --config ios.toml --host lb,old --domain a.b; ios tls issue ada --days 9");
    run_script(&cluster, "ios tls issue gone; ios tls revoke gone; ios tls revoke n2; rm -r tls/users tls/n?");
    cluster.add_machine();
    run_script(&cluster, "ios tls renew --config ios.toml --drop-host old; ios tls init --dir new --like tls");
    for directory in ["tls", "new"] {
        run_script(&cluster, &format!("cd {directory}; test ! -e n2; test ! -e users/gone.crt"));
        let file = |name: &str| read_certificate(&cluster, &format!("{directory}/{name}.crt"));
        assert_eq!(file("users/ada").expiry.lifetime() / (24 * 3600), 9);
        for id in [0, 3] {
            let hosts = [&cluster.addresses[id].to_string(), "*.a.b", "lb", "old"].map(String::from);
            let covered = |name| hosts.each_ref().map(|host| file(&format!("n{id}/{name}")).hosts.contains(host));
            assert_eq!(["member", "peer"].map(covered), [[true, true, true, false], [true, true, false, false]]);
        }
    }
    assert_prints(&cluster, "tls renew gone", &["gone is revoked"]);
    let rows: Vec<Value> = serde_json::from_str(&ios(&cluster, "tls list -ojson")).unwrap();
    let revoked = rows.iter().filter(|row| row["state"] == "revoked").map(|row| row["name"].as_str().unwrap());
    assert_eq!(Vec::from_iter(revoked), ["n2", "n2", "gone"]);
    run_script(&cluster, "chmod 640 tls/n0/peer.key; ios tls renew n0; test $(stat -c %a tls/n0/peer.key) = 640");
    run_script(&cluster, "rm -r tls/authority; ios tls list | grep 'ada .* valid'");
}

/// Makes the client CA, its revocation list and the certificate of `root` expire tomorrow.
fn make_expire_tomorrow(cluster: &Cluster) {
    let tls = cluster.root.path().join("tls");
    let expiry = (SystemTime::now() + Duration::from_secs(24 * 3600)).into();
    let key = KeyPair::from_pem(&fs::read_to_string(tls.join("authority/ca.key")).unwrap()).unwrap();
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, read_certificate(cluster, "tls/trust/ca.crt").expiry.name);
    ca.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    ca.not_after = expiry;
    fs::write(tls.join("trust/ca.crt"), ca.self_signed(&key).unwrap().pem()).unwrap();
    let list = CertificateRevocationListParams {
        this_update: ca.not_before,
        next_update: expiry,
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: Vec::new(),
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    fs::write(tls.join("trust/revoked.crl"), list.signed_by(&Issuer::new(ca, key)).unwrap().pem().unwrap()).unwrap();
    issue_certificate(cluster, "ca", "root", 0, |params| {
        params.not_after = expiry;
        params.subject_alt_names = Vec::new();
    });
    run_script(cluster, "mv tls/root.* tls/users");
}

#[test]
fn expiring_client_certificates_cas_and_revocation_lists_cause_warnings_until_renewed() {
    let mut cluster = Cluster::prepare(1, "");
    enable_tls(&mut cluster);
    make_expire_tomorrow(&cluster);
    cluster.start_member(0);
    eventually("it serves", || ios(&cluster, "put a 1").contains("OK"));
    assert_prints(&cluster, "get a", &["root.crt: the certificate of the user root expires", "ca.crt: the certif"]);
    let parts =
        ["7200: the certificate of the authority", "; the revocation list", "; the certificate of the user root"];
    assert_prints(&cluster, "doctor", &parts);
    run_script(&cluster, "ios tls renew");
    eventually("the warnings end", || !ios(&cluster, "doctor").contains("expires"));
    assert_eq!(ios(&cluster, "get a"), "1\n");
}

#[test]
fn an_expired_member_recovers_without_a_restart_and_each_rejection_has_its_own_hint() {
    let mut cluster = Cluster::prepare(1, "");
    enable_tls(&mut cluster);
    run_script(&cluster, "ios tls issue gone; ios tls revoke gone");
    for name in ["n0/member", "expired"] {
        issue_certificate(&cluster, "ca", name, 0, |params| params.not_after = date_time_ymd(2020, 1, 1));
    }
    cluster.start_member(0);
    eventually("it answers", || {
        ios(&cluster, "get a").contains("expired at 2020-01-01T00:00:00Z\nrun `ios tls renew`")
    });
    run_script(&cluster, "ios tls renew");
    eventually("it serves", || ios(&cluster, "put a 1").contains("OK"));
    for (stem, parts) in [
        ("expired", ["which has expired", "ios tls renew USER"]),
        ("users/gone", ["which is revoked", "ios tls issue USER"]),
        ("n0/peer", ["whose issuer", "client_ca"]),
        ("n0/member", ["not fit for a client", "tls/users"]),
    ] {
        assert_prints(&cluster, &format!("get a --cert tls/{stem}.crt --cert-key tls/{stem}.key"), &parts);
    }
}

#[test]
fn a_renewal_touches_nothing_outside_its_directory() {
    let cluster = Cluster::prepare(1, "");
    run_script(&cluster, "ios tls init --config ios.toml; echo precious > victim; mkdir outside");
    run_script(&cluster, "ln -s ../../victim tls/n0/member.crt.new; ln victim tls/n0/peer.key.new; ios tls renew");
    run_script(&cluster, "rm -r tls/n0; ln -s ../outside tls/n0");
    assert_prints(&cluster, "tls renew", &["n0 is a symbolic link"]);
    run_script(
        &cluster,
        "rm tls/n0; sed 's, root$, ../../outside/x,' tls/authority/issued > i; mv i tls/authority/issued",
    );
    assert_prints(&cluster, "tls renew", &["invalid filename"]);
    run_script(&cluster, "ln -sf ../../victim tls/authority/issued");
    assert_prints(&cluster, "tls issue ada", &["issued is a symbolic link"]);
    run_script(&cluster, "grep -x precious victim; rmdir outside");
}

#[test]
fn interrupted_commands_are_listed_and_a_renewal_completes_them() {
    let cluster = Cluster::prepare(1, "");
    run_script(&cluster, "ios tls init --config ios.toml; ios tls issue bob; cp -r tls old; ios tls revoke bob");
    for interrupt_command in ["cp old/trust/revoked.crl tls/trust", "rm tls/trust/revoked.crl"] {
        run_script(&cluster, interrupt_command);
        assert_prints(&cluster, "tls list", &["revocation unfinished", "may still work"]);
        run_script(&cluster, "ios tls renew; ios tls list | grep 'bob .* revoked'");
    }
    run_script(&cluster, "cp old/authority/revoked tls/authority; ios tls renew; ios tls list | grep 'bob .* revoked'");
    run_script(&cluster, "cp old/n0/member.crt tls/n0");
    assert_prints(&cluster, "tls list", &["key does not fit", "ios tls renew"]);
    run_script(&cluster, "ios tls renew");
    assert!(!ios(&cluster, "tls list").contains("ios tls renew"));
}

#[test]
fn numeric_name_refers_to_a_user_if_one_exists_and_otherwise_to_a_member() {
    let cluster = Cluster::prepare(3, "");
    run_script(&cluster, "ios tls init --config ios.toml; ios tls issue 1");
    for (name, expected_text) in [("1", "users/1.crt"), ("n1", "member n1"), ("2", "member n2")] {
        assert_prints(&cluster, &format!("tls renew {name}"), &[expected_text]);
    }
}
