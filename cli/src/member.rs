//! `ios member`: shows the members with their disks, and replaces a lost disk by one that has joined.

use crate::{
    arguments::{Format, Global},
    cluster::{change, voters},
    exit::{Exit, Failure},
    leader::check_programs,
    output::line,
};
use clap::Subcommand;
use ios_core::{
    configuration::Change,
    ids::{DiskNonce, NodeId},
    message::{ClientRequest, ClientResponse, Founded, InForce, Voters},
    time::Span,
};
use runtime::client::ask;
use std::io;

#[derive(Subcommand, Clone, Debug)]
pub enum MemberCommand {
    /// List the members, each with the disk that votes for it, and the disks that wait for a vote
    #[command(before_help = "Example:\n  ios member ls")]
    Ls,
    /// Give the vote of a lost disk to the new one that has joined in its place
    ///
    /// The new disk joins with `ios serve --id ID --join HOST:PORT`. With `--replace`, that command does this, too.
    #[command(before_help = "Example:\n  ios member replace 2")]
    Replace {
        /// Id of the member
        #[arg(value_name = "ID", value_parser = crate::arguments::node)]
        id: NodeId,
    },
}

pub fn run(global: &Global, command: &MemberCommand) -> Result<Exit, Failure> {
    match command {
        MemberCommand::Ls => list(&voters(global)?, global),
        MemberCommand::Replace { id } => {
            let Replaced { old, new, now } = replace(global, *id)?;
            match global.output.unwrap_or(Format::Simple) {
                Format::Json => line(serde_json::json!({
                    "id": id.0, "old_disk": old.to_string(), "disk": new.to_string(), "epoch": now.epoch.0,
                    "first": now.first.0,
                }))?,
                Format::Simple | Format::Table | Format::Wide => {
                    line(format_args!("{id}: disk {} replaces disk {}", short(new), short(old)))?;
                    line(format_args!(
                        "epoch {} is in force from index {} on; disk {} has no vote any more and may be destroyed",
                        now.epoch,
                        now.first,
                        short(old)
                    ))?;
                }
            }
            Ok(Exit::Ok)
        }
    }
}

/// The role of a member whose disk has no vote, in its status.
pub const LEARNER: &str = "learner";

/// The first digits of a disk's number, which are enough to tell the disks of a cluster apart.
pub fn short(disk: DiskNonce) -> String {
    disk.to_string()[..8].to_owned()
}

fn list(found: &Voters, global: &Global) -> Result<Exit, Failure> {
    let voters = found.in_force.draft.members.iter().copied().zip(found.disks.iter().copied());
    let learners = found.learners.iter().map(|(id, disk)| (*id, *disk));
    let all = voters.map(|(id, disk)| (id, disk, "voter")).chain(learners.map(|(id, disk)| (id, disk, "learner")));
    let mut all: Vec<(NodeId, DiskNonce, &str)> = all.collect();
    all.sort_by_key(|(id, _, _)| *id);
    if global.output == Some(Format::Json) {
        let mut rows = Vec::new();
        for (id, disk, role) in all {
            rows.push(serde_json::json!({ "id": id.0, "disk": disk.to_string(), "role": role }));
        }
        line(serde_json::Value::from(rows))?;
        return Ok(Exit::Ok);
    }
    line(format_args!("{:<4}{:<10}ROLE", "ID", "DISK"))?;
    for (id, disk, role) in all {
        line(format_args!("{:<4}{:<10}{role}", id.to_string(), short(disk)))?;
    }
    Ok(Exit::Ok)
}

/// A disk that has lost its vote, the one that has it now, and since when.
pub struct Replaced {
    pub old: DiskNonce,
    pub new: DiskNonce,
    pub now: InForce,
}

/// Gives the vote of member `id` to the disk that has joined in its place.
pub fn replace(global: &Global, id: NodeId) -> Result<Replaced, Failure> {
    check_programs(global, &ClientRequest::Voters { tag: 0 })?;
    let Voters { in_force: InForce { epoch, draft, .. }, mut disks, learners, .. } = voters(global)?;
    let place = draft.members.iter().position(|member| *member == id).filter(|place| *place < disks.len());
    let Some(place) = place else {
        return Err(Failure::new(Exit::Usage, format!("{id} is not a member")));
    };
    let Some(new) = learners.get(&id).copied() else {
        let why = format!(
            "not done: no new disk has joined as {id}; on its machine, run: ios serve --id {} --config FILE --data DIR \
             --join HOST:PORT --replace",
            id.0
        );
        return Err(Failure::new(Exit::NotDone, why));
    };
    let old = std::mem::replace(&mut disks[place], new);
    let next = Change { epoch: epoch.next(), draft, disks };
    let request = ClientRequest::ChangeVoters { tag: 0, change: Box::new(next.clone()) };
    let now = change(global, &request, next.epoch, || {
        let found = voters(global).ok()?;
        Some((found.in_force.epoch, found.disks == next.disks, found.in_force))
    });
    Ok(Replaced { old, new, now: now? })
}

/// The founding of the cluster of the member at `endpoint`, which a new disk for member `id` needs to join it. Fails if
/// the old one still runs.
pub fn founding(endpoint: &str, id: NodeId, timeout: Span) -> Result<Founded, Failure> {
    let unreachable = |why: String| Failure::new(Exit::Unreachable, format!("cannot join at {endpoint}: {why}"));
    let asked = |request: &ClientRequest| {
        ask(endpoint, request, timeout).map_err(|why| unreachable(io::Error::from(why).to_string()))
    };
    let ClientResponse::Voters { voters, .. } = asked(&ClientRequest::Voters { tag: 0 })? else {
        return Err(unreachable("it does not know the members' disks".to_owned()));
    };
    let ClientResponse::Status { status, .. } = asked(&ClientRequest::Status { tag: 0 })? else {
        return Err(unreachable("it does not tell its status".to_owned()));
    };
    if status.reachable.contains(&id) {
        let why = format!("{id} still runs, with another data directory; stop it first");
        return Err(Failure::new(Exit::NotDone, why));
    }
    voters.founded.ok_or_else(|| unreachable("its cluster has never been complete".to_owned()))
}
