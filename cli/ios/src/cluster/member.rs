//! `ios member`: lists the members of a running cluster, adds, replaces, moves and removes them, and sets their roles
//! and zones.

use crate::{
    cluster::{
        address_checks::check_new_addresses,
        placement::{NewPlacement, Set},
        print_epoch,
    },
    exit::{CommandError, Exit},
    options::{Format, Global, parse_address, parse_node_id},
    process::output::{format_table, print_bytes, print_line, print_notice},
};
use clap::{ArgGroup, Args, Subcommand};
use iosdb_admin::{
    edits::{describe, short_directory_id},
    members::query_all,
};
use iosdb_core::{
    Addresses, Change, Edit, Index, Membership, MembershipEntry, Nanos, NodeId, NodeSet, Placement, QuorumSpec,
    Reservation, Setting,
    message::{ReportedRole, is_wildcard},
};
use std::collections::BTreeMap;

#[derive(Subcommand, Clone, Debug)]
pub enum MemberCommand {
    /// List the members, including learners that are waiting to become voters. The output calls a member's data
    /// directory its disk
    #[command(before_help = "Example:\n  ios member ls", visible_alias = "list")]
    Ls,
    /// Reserve ids and addresses for new members, before you start them
    ///
    /// In a cluster with TLS, a new host can join only if it has a reservation. A reserved member does not count toward
    /// any quorum. To cancel a reservation, use `ios member remove`.
    #[command(before_help = "Example:\n  ios member reserve 3 --peer 10.0.0.4:8090 --promote")]
    Reserve(Reserve),
    /// Add members to the cluster
    ///
    /// Each new member must first have joined as a learner, with `ios serve --id ID --join HOST:PORT`.
    #[command(before_help = "Examples:\n  ios member add 3 4\n  ios member add 5 --role reader --zone east")]
    Add {
        #[command(flatten)]
        members: Members,
        #[command(flatten)]
        placement: NewPlacement,
        /// Add the members even if a single failure would then stop the cluster (as in a cluster of two), or if their
        /// addresses cannot be reached from this machine
        #[arg(long)]
        force: bool,
    },
    /// Remove members from the cluster
    ///
    /// A removed member stops automatically. If you remove the leader, it first transfers leadership to another member.
    #[command(before_help = "Example:\n  ios member remove 0 1", visible_alias = "rm")]
    Remove(Members),
    /// Let a member vote again with a new data directory, after its old directory was lost
    ///
    /// First start the member on an empty directory, with `ios serve --id ID --join HOST:PORT`. If you add `--replace`
    /// to that command, you do not need to run `ios member replace`.
    #[command(before_help = "Example:\n  ios member replace 2")]
    Replace {
        /// Id of the member
        #[arg(value_name = "ID", value_parser = parse_node_id)]
        id: NodeId,
    },
    /// Change the addresses that the cluster advertises for a member
    ///
    /// A member listens on the addresses in its own configuration file, so change that file too, and restart the
    /// member.
    #[command(before_help = "Example:\n  ios member move 1 --peer 10.0.0.9:8090 --client 10.0.0.9:8080")]
    Move(Move),
    /// Change the roles or zones of one or more members in a single step
    ///
    /// There are four roles. A `voter` counts toward quorums and can become the leader. A `preferred` member is a voter
    /// that becomes the leader whenever possible. A `tiebreaker` is a voter that hands over leadership as soon as
    /// another member can take it. A `reader` serves clients, but does not count toward any quorum.
    ///
    /// The command waits until the members that the new quorums need have caught up with the leader, but no longer than
    /// --timeout.
    #[command(before_help = "Examples:\n  ios member set n3 n4 --zone west\n  ios member set n0=preferred\n  \
                             ios member set west=preferred east=reader")]
    Set(Set),
}

#[derive(Args, Clone, Debug)]
pub struct Members {
    /// Ids of the members
    #[arg(required = true, value_name = "ID", value_parser = parse_node_id)]
    ids: Vec<NodeId>,
    /// The new quorum system. Required if the current quorum system uses weights, a grid or explicit sets
    #[arg(long, value_name = "SYSTEM")]
    quorum: Option<QuorumSpec>,
}

#[derive(Args, Clone, Debug)]
pub struct Reserve {
    /// Ids of the new members
    #[arg(required = true, value_name = "ID", value_parser = parse_node_id)]
    ids: Vec<NodeId>,
    /// The peer address of the new members. `{id}` in the address is replaced by each member's id
    #[arg(long, value_name = "HOST:PORT")]
    peer: String,
    /// Add each member automatically when it has joined and caught up, so that `ios member add` is not needed
    #[arg(long)]
    promote: bool,
    #[command(flatten)]
    placement: NewPlacement,
}

#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("addresses").required(true).multiple(true))]
pub struct Move {
    /// Id of the member
    #[arg(value_name = "ID", value_parser = parse_node_id)]
    id: NodeId,
    /// The member's new address for other members
    #[arg(long, group = "addresses", value_name = "HOST:PORT", value_parser = parse_address)]
    peer: Option<String>,
    /// The member's new address for clients
    #[arg(long, group = "addresses", value_name = "HOST:PORT", value_parser = parse_address)]
    client: Option<String>,
    /// The member's new address for etcd clients
    #[arg(long, group = "addresses", value_name = "HOST:PORT", value_parser = parse_address)]
    etcd: Option<String>,
    /// Accept addresses that cannot be reached from this machine, for example because the new machine is not running
    /// yet
    #[arg(long)]
    force: bool,
}

pub fn run(global: &Global, command: &MemberCommand) -> Result<Exit, CommandError> {
    let mut operator = global.cluster().operator()?;
    let timeout = global.cluster().member_timeout();
    operator.on_wait(|reason| print_notice(format_args!("waiting, up to --timeout: {reason}")));
    let (edit, force) = match command.clone() {
        MemberCommand::Ls => return list(global, &operator.membership()?),
        MemberCommand::Reserve(reserve) => (reserve.to_edit(global, &operator.membership()?)?, false),
        MemberCommand::Add { members, placement, force } => {
            let edit = Edit { add: members.ids(), ..members.to_edit() };
            (placement.place_added_members(global, &operator.membership_for(&edit)?, edit)?, force)
        }
        MemberCommand::Set(set) => (set.to_edit(&operator.membership()?)?, false),
        MemberCommand::Remove(members) => (Edit { remove: members.ids(), ..members.to_edit() }, false),
        MemberCommand::Replace { id } => (Edit { replace: NodeSet::only(id), ..Edit::default() }, false),
        MemberCommand::Move(Move { id, peer, client, etcd, .. }) => (
            Edit { moves: [(id, Addresses { peer, client, etcd, ..Addresses::default() })].into(), ..Edit::default() },
            false,
        ),
    };
    let is_forced = force || matches!(command, MemberCommand::Move(Move { force: true, .. }));
    let may_survive_less = !matches!(command, MemberCommand::Set(Set { force: false, .. }));
    let check_addresses =
        |membership: &Membership, change: &Change| match check_new_addresses(membership, change, timeout) {
            // With `--force`, a failed address check causes only a warning. The same holds when a member's data
            // directory is replaced, because the cluster needs the new one to regain its redundancy.
            Err(reason) if is_forced || !edit.replace.is_empty() => {
                print_notice(format_args!("warning: {reason}"));
                Ok(())
            }
            result => result.map_err(|reason| format!("{reason}. If the address is correct anyway, add --force")),
        };
    let outcome = operator.change_if(&edit, force, |membership, change| {
        super::check_survival(membership, change, may_survive_less).and_then(|()| check_addresses(membership, change))
    })?;
    // Only warn if the cluster now survives fewer failures, because a removal is often necessary anyway, for example
    // that of a dead member.
    if let Some(reason) = outcome.before.fault_tolerance_loss(&outcome.after.as_change()) {
        print_notice(format_args!("warning: {}; see `ios quorum`", reason.replace("would", "will")));
    }
    if global.output == Some(Format::Json) {
        let Membership { in_force, .. } = &outcome.after;
        let members = member_rows(&outcome.after, &BTreeMap::new()).map(|row| row.to_json());
        let members: Vec<_> = members.collect();
        print_line(serde_json::json!({ "epoch": in_force.epoch.0, "first": in_force.first.0, "members": members }))?;
        return Ok(Exit::Ok);
    }
    describe(&edit, &outcome).into_iter().try_for_each(print_line)?;
    print_epoch(&outcome.after.in_force)?;
    if let MemberCommand::Move(Move { id, .. }) = command
        && outcome.before.in_force != outcome.after.in_force
    {
        print_notice(format_args!("if {id} still listens on its old addresses, edit its configuration and restart it"));
    }
    Ok(Exit::Ok)
}

impl Reserve {
    fn to_edit(&self, global: &Global, membership: &Membership) -> Result<Edit, CommandError> {
        let mut edit = Edit::default();
        for id in &self.ids {
            let peer = parse_address(&self.peer.replace("{id}", &id.0.to_string()));
            let peer = peer.map_err(|reason| CommandError::new(Exit::Usage, format!("--peer: {reason}")))?;
            if is_wildcard(&peer) {
                return Err(CommandError::new(Exit::Usage, format!("--peer: other members cannot connect to {peer}")));
            }
            let role = self.placement.role(global, membership, *id)?;
            let zone = self.placement.zone.clone().unwrap_or_default();
            let addresses = Addresses { peer: Some(peer), zone, ..Addresses::default() };
            edit.reserve.insert(*id, Reservation { addresses, promotes: self.promote, role });
        }
        Ok(edit)
    }
}

impl Members {
    fn ids(&self) -> NodeSet {
        self.ids.iter().copied().collect()
    }

    fn to_edit(&self) -> Edit {
        Edit { settings: self.quorum.clone().map(Setting::Quorum).into_iter().collect(), ..Edit::default() }
    }
}

// ---- The list.

/// One row of `ios member ls`: a voter, a learner, or a reservation whose member has not joined yet.
struct MemberRow<'a> {
    id: NodeId,
    disk: Option<&'a MembershipEntry>,
    addresses: &'a Addresses,
    /// The current role: leader, learner or reserved. For any other member, this is its configured role.
    role: &'static str,
    placement: Placement,
    /// How many committed entries the member is missing, if that is known.
    lag: Option<u64>,
}

fn list(global: &Global, membership: &Membership) -> Result<Exit, CommandError> {
    let members = query_all(&global.cluster())?;
    let voters =
        members.iter().filter_map(|member| member.status()).filter(|status| status.role != ReportedRole::Learner);
    let commit_indexes = voters.map(|status| (status.node, status.commit_index)).collect();
    let rows = member_rows(membership, &commit_indexes);
    if global.output == Some(Format::Json) {
        print_line(rows.map(|row| row.to_json()).collect::<serde_json::Value>())?;
    } else {
        let rows: Vec<MemberRow<'_>> = rows.collect();
        let heading = ["ID", "DISK", "ROLE", "PEER", "CLIENT", "LAG", "LAST HEARD", "ZONE"];
        let count = heading.len() - usize::from(rows.iter().all(|row| row.placement.zone.is_empty()));
        let rows: Vec<Vec<String>> = rows.iter().map(|row| row.cells()[..count].to_vec()).collect();
        print_bytes(format_table(&heading[..count], &rows).as_bytes())?;
    }
    Ok(Exit::Ok)
}

/// One row per voter and learner, sorted by id. `commit_indexes` holds the commit indexes that the voters have
/// reported.
fn member_rows<'a>(
    membership: &'a Membership,
    commit_indexes: &BTreeMap<NodeId, Index>,
) -> impl Iterator<Item = MemberRow<'a>> + use<'a> {
    let row = |id: &NodeId, entry: &'a MembershipEntry, role, commit_index: Option<Index>| MemberRow {
        id: *id,
        disk: Some(entry),
        addresses: &entry.addresses,
        role,
        placement: membership.placement(*id),
        lag: commit_index.map(|index| membership.commit_index.0.saturating_sub(index.0)),
    };
    let role =
        |id: &NodeId| if membership.leader == Some(*id) { "leader" } else { membership.placement(*id).role.name() };
    let voters = membership.voters.iter().map(|(id, entry)| row(id, entry, role(id), commit_indexes.get(id).copied()));
    let learners =
        membership.learners.iter().map(|(id, entry)| row(id, entry, ReportedRole::Learner.name(), entry.commit_index));
    let reserved = membership.reservations.iter().filter(|(id, _)| !membership.learners.contains_key(id));
    let reserved = reserved.map(|(id, reservation)| MemberRow {
        id: *id,
        disk: None,
        addresses: &reservation.addresses,
        role: "reserved",
        placement: membership.placement(*id),
        lag: None,
    });
    let mut all: Vec<MemberRow<'a>> = voters.chain(learners).chain(reserved).collect();
    all.sort_by_key(|row| row.id);
    all.into_iter()
}

impl MemberRow<'_> {
    fn cells(&self) -> Vec<String> {
        let addresses = self.addresses;
        let silence = self.disk.and_then(|disk| disk.silent);
        let disk = self.disk.map_or_else(|| "-".to_owned(), |disk| short_directory_id(disk.nonce));
        let last_contact = silence.map(|silence| match silence.0 / Nanos::secs(1).0 {
            0 => "now".to_owned(),
            seconds @ ..120 => format!("{seconds} s ago"),
            seconds @ ..7200 => format!("{} min ago", seconds / 60),
            seconds => format!("{} h ago", seconds / 3600),
        });
        let optional = [
            addresses.peer.clone(),
            addresses.client.clone(),
            self.lag.map(|lag| lag.to_string()),
            last_contact,
            self.placement.zone().map(str::to_owned),
        ];
        let optional = optional.map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
        [self.id.to_string(), disk, self.placement.qualify(self.role)].into_iter().chain(optional).collect()
    }

    fn to_json(&self) -> serde_json::Value {
        let Addresses { peer, client, etcd, .. } = self.addresses;
        let disk = self.disk.map(|entry| entry.nonce.to_string());
        let silent = self.disk.and_then(|entry| entry.silent);
        serde_json::json!({
            "id": self.id.0, "disk": disk, "role": self.role, "peer": peer, "client": client, "etcd": etcd,
            "member_role": self.placement.role.name(), "zone": self.placement.zone(),
            "lag": self.lag, "silent_ms": silent.map(|silent| silent.0 / Nanos::millis(1).0),
        })
    }
}
