//! `ios tls list`: lists what an authority has issued. On a machine without the authority, lists the certificate files.

use super::Authority;
use crate::{
    exit::{CommandError, Exit},
    options::Format,
    process::output::{format_cell, format_table, print_bytes, print_line, print_notice},
};
use iosdb_admin::access::RENEWAL_HINT;
use iosdb_core::{UnixTime, message::Holder};
use iosdb_net::{clock::unix_seconds, tls::PemEntry};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

pub fn run(directory: &Path, format: Option<Format>) -> Result<Exit, CommandError> {
    let mut certificates = Vec::new();
    let mut unfinished_revocations = BTreeSet::new();
    if directory.join("authority").exists() {
        collect_certificates(&directory.join("trust"), 0, &mut certificates)?;
        let authority = Authority::open(directory)?;
        for issued in authority.latest_certificates()?.into_values() {
            for (file, recorded) in issued.certificates {
                // Prefer the actual file, because after an interrupted renewal it is older than the authority's record.
                let path = directory.join(file);
                let actual = path.is_file().then(|| PemEntry::read(&path).ok()?.into_iter().next()).flatten();
                unfinished_revocations.extend(issued.is_revoked.then(|| path.clone()));
                certificates.push((path, actual.unwrap_or(recorded)));
            }
        }
        if authority.is_revocation_list_complete()? {
            unfinished_revocations.clear();
        } else {
            print_notice(
                "warning: trust/revoked.crl is missing or incomplete, so revoked certificates may still work. \
                 Run `ios tls renew`, and copy that file to every member",
            );
        }
    } else {
        collect_certificates(directory, 1, &mut certificates)?;
    }
    if certificates.is_empty() {
        return Err(CommandError::new(Exit::Usage, format!("{} has no certificates; set --dir", directory.display())));
    }
    certificates.sort_by_key(|(path, description)| (description.expiry.holder, path.clone()));
    let mut rows = Vec::new();
    let mut values = Vec::new();
    let mut needs_renewal = false;
    for (path, description @ PemEntry { expiry, hosts, .. }) in &certificates {
        let kind = match expiry.holder {
            Holder::Authority => "authority",
            Holder::RevocationList => "revocations",
            Holder::Member => "member",
            Holder::Client => "user",
        };
        let is_revoked = certificates.iter().any(|(_, list)| list.revokes(description));
        let fault = match expiry.holder {
            Holder::Authority | Holder::RevocationList => None,
            _ if unfinished_revocations.contains(path) => Some("revocation unfinished"),
            _ => PemEntry::fault_of_pair(path, &path.with_extension("key")),
        };
        let warning = fault.map(str::to_owned).or_else(|| expiry.warning(unix_seconds())).filter(|_| !is_revoked);
        needs_renewal |= warning.is_some();
        let state = warning.as_deref().unwrap_or(if is_revoked { "revoked" } else { "valid" });
        let name = &expiry.name;
        let expiry_time = format!("{:.0}", UnixTime(expiry.not_after * 1000));
        let file = path.strip_prefix(directory).unwrap_or(path).display().to_string();
        let shown_hosts = if hosts.is_empty() { "-".to_owned() } else { hosts.join(",") };
        rows.push(
            [kind, name, &expiry_time, state, &file, &shown_hosts].map(|text| format_cell(text.as_bytes())).to_vec(),
        );
        values.push(json!({
            "kind": kind, "name": name, "ends": expiry_time, "state": state, "file": file, "hosts": hosts,
        }));
    }
    match format {
        Some(Format::Json) => print_line(Value::from(values)),
        Some(Format::Simple) => rows.iter().try_for_each(|row| print_line(row.join("\t"))),
        _ => print_bytes(format_table(&["KIND", "NAME", "ENDS", "STATE", "FILE", "HOSTS"], &rows).as_bytes()),
    }?;
    if needs_renewal {
        print_notice(RENEWAL_HINT);
    }
    Ok(Exit::Ok)
}

/// Collects the certificates and lists in `directory`, and in `depth` levels below it.
fn collect_certificates(
    directory: &Path,
    depth: u8,
    certificates: &mut Vec<(PathBuf, PemEntry)>,
) -> Result<(), CommandError> {
    let unreadable = |error| {
        let message =
            format!("cannot read {}: {error}. --dir names the directory of the certificates", directory.display());
        CommandError::new(Exit::Usage, message)
    };
    for entry in fs::read_dir(directory).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if path.is_dir() && depth > 0 {
            collect_certificates(&path, depth - 1, certificates)?;
        } else if path.is_file() && matches!(extension, Some("crt" | "crl" | "pem")) {
            let contents = PemEntry::read(&path).map_err(|error| CommandError::new(Exit::Error, error.to_string()))?;
            if contents.is_empty() && extension != Some("pem") {
                print_notice(format_args!("warning: {} is corrupted, or not in PEM format", path.display()));
            }
            certificates.extend(contents.into_iter().map(|description| (path.clone(), description)));
        }
    }
    Ok(())
}
