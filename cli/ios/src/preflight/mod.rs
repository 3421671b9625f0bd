//! `ios preflight` checks whether Ios can take over from an etcd, before anything is changed.
//!
//! [`source`] measures etcd, [`target`] works out the settings of the future members, and [`diagnostics`] compares the
//! two.

mod diagnostics;
mod source;
mod target;

use crate::{
    exit::{CommandError, Exit},
    kv_commands::arguments::Etcd,
    options::{Format, Global},
    process::output::{format_count, format_size, print_bytes, print_line},
    quota::Need,
};
use clap::{ArgGroup, Args};
use diagnostics::{Diagnostic, Severity, Verdict};
use iosdb_gateway::database::Inventory;
use serde_json::{Value, json};
use source::Source;
use std::path::PathBuf;
use target::Target;

#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("source").args(["file", "address"]).required(true)))]
pub struct Preflight {
    /// A file from `etcdctl snapshot save`, - for standard input, or the data directory of a stopped etcd
    #[arg(value_name = "SNAPSHOT")]
    file: Option<PathBuf>,
    #[command(flatten)]
    etcd: Etcd,
    /// The memory of each member's container or machine, such as 2GiB [default: this machine's memory]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    memory: Option<u64>,
    /// The free disk space of each member, such as 20GiB [default: the free space at etcd's --data-dir, if you give
    /// that flag after --]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    disk: Option<u64>,
    /// The flags with which `ios etcd` will run. Environment variables such as ETCD_QUOTA_BACKEND_BYTES also apply
    /// [default: the settings of --config, or else the flags that the running etcd reports]
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

fn parse_size(text: &str) -> Result<u64, String> {
    match iosdb_core::units::size(text) {
        Ok(bytes) if bytes >> 20 == 0 => Err("that is less than 1MiB; give a unit, as in 2GiB".to_owned()),
        result => result.map_err(|error| error.to_string()),
    }
}

pub fn run(global: &Global, arguments: &Preflight) -> Result<Exit, CommandError> {
    let source = match (&arguments.etcd.address, &arguments.file) {
        (Some(url), _) => Source::of_server(global, url, &arguments.etcd)?,
        (None, Some(path)) => Source::of_file(path)?,
        (None, None) => unreachable!("the command line has a source"),
    };
    let target = Target::new(global, arguments, &source)?;
    let verdict = Verdict::new(&source, &target);
    match global.output {
        Some(Format::Json) => print_line(to_json(&source.inventory, &target, &verdict))?,
        _ => print_bytes(to_text(&source.inventory, &target, &verdict).as_bytes())?,
    }
    Ok(if verdict.can_take_over() { Exit::Ok } else { Exit::Unhealthy })
}

fn to_text(inventory: &Inventory, target: &Target, verdict: &Verdict) -> String {
    let Inventory { revision, keys, leases, state_bytes, access, .. } = inventory;
    let need = |Need { minimum, recommended }, available: Option<u64>, option: &str| {
        let available = available
            .map_or(format!("not checked without {option}"), |bytes| format!("checked for {}", format_size(bytes)));
        format!("each member needs {}MiB, and {}MiB are recommended; {available}", minimum >> 20, recommended >> 20)
    };
    let mut lines = vec![
        format!(
            "etcd      {}, {}, {} and {}, as of revision {revision}",
            format_count(keys, "key"),
            format_count(leases, "lease"),
            format_count(access.users.len(), "user"),
            format_count(access.roles.len(), "role")
        ),
        format!("data      {} in Ios", format_size(*state_bytes)),
        format!("settings  {}", target.origin),
        format!("memory    {}", need(verdict.memory, Some(target.memory), "--memory")),
        format!("disk      {}", need(verdict.disk, target.file.disk, "--disk")),
    ];
    lines.extend(verdict.quota.map(|quota| format!("quota     {}", format_size(quota))));
    lines.push(String::new());
    for Diagnostic { severity, message, .. } in &verdict.diagnostics {
        lines.push(format!("{:<10}{}", severity.name(), message.replace('\n', "\n          ")));
    }
    lines.push(String::new());
    let has_warnings = verdict.diagnostics.iter().any(|diagnostic| diagnostic.severity == Severity::Warning);
    lines.push(match (verdict.can_take_over(), has_warnings) {
        (true, false) => "Ios can replace this etcd".to_owned(),
        (true, true) => "Ios can replace this etcd, but read the warnings first".to_owned(),
        (false, _) => "Ios cannot replace this etcd until the errors are fixed".to_owned(),
    });
    lines.join("\n") + "\n"
}

fn need_to_json(need: Need, available: Option<u64>) -> Value {
    json!({ "minimum_bytes": need.minimum, "recommended_bytes": need.recommended, "available_bytes": available })
}

fn diagnostic_to_json(Diagnostic { severity, name, message }: &Diagnostic) -> Value {
    json!({ "severity": severity.name(), "name": name, "message": message })
}

fn to_json(inventory: &Inventory, target: &Target, verdict: &Verdict) -> Value {
    json!({
        "operation": "preflight",
        "can_take_over": verdict.can_take_over(),
        "etcd_version": inventory.version,
        "revision": inventory.revision.0,
        "members": inventory.members,
        "keys": inventory.keys,
        "leases": inventory.leases,
        "users": inventory.access.users.len(),
        "roles": inventory.access.roles.len(),
        "state_bytes": inventory.state_bytes,
        "quota_bytes": verdict.quota,
        "memory": need_to_json(verdict.memory, Some(target.memory)),
        "disk": need_to_json(verdict.disk, target.file.disk),
        "diagnostics": Value::from_iter(verdict.diagnostics.iter().map(diagnostic_to_json)),
    })
}
