//! The commands of the script language. Where a row lists alternatives, separated by `|`, their effects are listed in
//! the same order. The node in a client's command is the node that receives the request.
//!
//! ```text
//! cluster nodes=3 quorum=majority window=4 ...   opens, connects and bootstraps a cluster without output;
//!                                                with hello=manual it only formats the disks, and with client=local
//!                                                the client is in the node's own process
//! quietly COMMAND                                runs a command without output
//! elect n0                                       n0 becomes the leader, while all other timers are paused
//! register n0 | keep-alive n0 | close n0         opens | refreshes | closes the client's session
//! put n0 k v | delete n0 k | cas n0 k old new    a write; requests joined by `&` arrive in one loop iteration
//! put n0 k 40KiB [timeout=2s]                    writes a value of that size (KiB or B), with that client timeout
//! inquire n0                                     the client asks whether the last write is pending
//! compact n0 7                                   a write that discards the history before this revision
//! get n0 k                                       a read
//! participant n1 get k | stale n1 get k          a quorum read, or a stale read, served by this node
//! pretend n0 get put k v                         sends `put k v` as a read, although it writes; the read mode is
//!                                                `get` (through the leader), `participant` or `stale`
//! again n0 [acked=N]                             repeats the last write, and acknowledges replies up to N
//! fill n0 2000                                   one write that creates that many keys
//! burst n0 130                                   sends that many writes
//! transfer n0 [n1]                               the client requests a leadership transfer
//! change n0 window=2 quorum=all-in lease=off     the client requests a configuration change
//! change n0 disk=n1                              a change that gives n1's vote to the new disk that is connected as n1
//! change n0 add=n3 remove=n1 [force]             a change that adds and removes members
//! change n0 again                                repeats the last change
//! full n0 | open n0                              the client's send buffer is full | has drained
//! hang-up n0                                     the client's connection breaks
//! deliver n0>n1 Kind [words]                     delivers the oldest such message; `*` stands for any node, and a
//!                                                final `all` selects every matching message
//! drop | duplicate | hold n0>n1 ...              drops such a message | appends a copy to the queue | holds it back
//! transferring n0>n1                             n1's driver reports a bulk transfer on its link to n0
//! release                                        returns the held messages to the network
//! settle                                         delivers messages until none is left, without showing sends
//! run 500ms                                      like `settle`, while time passes
//! time +600ms [n0 ...]                           time passes (for these nodes); nothing is delivered
//! wake n0                                        time passes until n0's next deadline, and only n0 is woken
//! cut n0>n1 | cut n0 | heal                      drops messages from n0 to n1 | to and from n0 | removes all cuts
//! part n0>n1 | join n0>n1                        breaks | restores the link between the two nodes, and both notice
//! disk n1 manual|auto                            disk operations wait for `sync` or `fail` | complete at once
//! sync n1 [count] | fail n1 [full]               pending disk operations succeed (default: all) | the oldest one fails
//! block n1 | unblock n1                          the driver reports that the disk is blocked | accepts writes again
//! complete n1 op7                                the disk reports that an operation has completed
//! crash n1 [power [torn]]                        the process dies; with `power`, the machine loses power
//! restart n1 | start n1 | shutdown n1
//! rot n1 INDEX body|header|slot|header+slot      flips a bit in the newest durable record of that index; `slot` is the
//!                                                second copy of the record's header
//! rot n1 identity 4                              flips a bit in that many slots of the identity file
//! rot n1 snapshot                                flips a bit in n1's newest snapshot
//! wipe n1                                        the directory is emptied and formatted again
//! replace n1                                     like `wipe`, but n1 will join the running cluster; n1 may be a new id
//! copy n1 | put-back n1                          copies the directory | replaces it by the copy
//! backup n0                                      the client copies the state of n0
//! restore n1                                     the directory is emptied and formatted with the copied state
//! time-of-day n1 1800000000                      sets n1's clock to this Unix time, in seconds
//! seal n1                                        seals n1's disk, so that it accepts nothing more; n1 must be down
//! recover n1 n2 [lost=n0]                        rebuilds the state from these disks, for `restore`
//! forge n2>n1 Kind ...                           delivers to n1 a message that n2 never sent
//! status n1
//! expect n1 word !word ...                       words that the status line must, or must not, contain
//! ```

use super::{backup, cluster::Cluster, forge, recover};
use iosdb_core::{
    Addresses, DataDirectoryId, DiskError, DiskResult, Edit, EditError, Envelope, Index, Input, MembershipEntry, Nanos,
    NodeId, NodeSet, OpId, RamMember, Sequence, Setting,
    message::{Admin, Body, ClientRequest, ReadMode},
    service::Access,
};
use iosdb_store::text;

/// Runs one line of a script: a command, or several joined by `&`. Then checks the invariants.
pub fn perform(cluster: &mut Cluster, tokens: &[&str]) -> Result<(), String> {
    let joined: Vec<&[&str]> = tokens.split(|token| *token == "&").collect();
    if joined.len() > 1 {
        cluster.defers_end_of_iteration = true;
        let result = joined.iter().try_for_each(|tokens| run_command(cluster, tokens));
        cluster.defers_end_of_iteration = false;
        cluster.ids().iter().for_each(|id| cluster.finish_iteration(id));
        result?;
    } else {
        run_command(cluster, tokens)?;
    }
    cluster.check_invariants()
}

fn run_command(cluster: &mut Cluster, tokens: &[&str]) -> Result<(), String> {
    let name = *tokens.first().ok_or("an empty command")?;
    let argument = |position: usize| tokens.get(position).copied().ok_or(format!("`{name}` needs more arguments"));
    let node = || parse_node(argument(1)?);
    match name {
        "elect" => elect(cluster, node()?),
        "register" | "keep-alive" | "close" => send_session_request(cluster, name, node()?),
        "change" if tokens.get(2) == Some(&"again") => send_last_change(cluster, node()?),
        "change" => request_change(cluster, node()?, &tokens[2..]),
        "transfer" => transfer_leadership(cluster, node()?, tokens.get(2).copied()),
        "put" | "delete" | "cas" | "get" | "compact" => request(cluster, node()?, name, &tokens[2..], Sequence(0)),
        "participant" | "stale" => send_read(cluster, node()?, name, tokens.get(2..).unwrap_or(&[])),
        "pretend" => send_as_read(cluster, node()?, argument(2)?, &tokens[3..].join(" ")),
        "again" => repeat_write(cluster, node()?, tokens.get(2).copied()),
        "fill" => put_many_keys(cluster, node()?, parse_number(argument(2)?)?),
        "burst" => send_write_burst(cluster, node()?, parse_number(argument(2)?)?),
        "full" | "open" => {
            cluster
                .send_connection_input(node()?, |connection| Input::FlowControl { connection, open: name == "open" });
            Ok(())
        }
        "hang-up" => {
            cluster.send_connection_input(node()?, |connection| Input::ClientClosed { connection });
            Ok(())
        }
        "deliver" | "drop" | "duplicate" | "hold" => handle_envelopes(cluster, name, &tokens[1..]),
        "inquire" => send_inquiry(cluster, node()?),
        "transferring" => report_bulk_transfer(cluster, argument(1)?),
        "release" => {
            let held = std::mem::take(&mut cluster.held_messages);
            cluster.network.extend(held);
            Ok(())
        }
        "settle" => with_hidden_sends(cluster, |cluster| cluster.settle()),
        "run" => {
            let run_time = parse_duration(argument(1)?)?;
            with_hidden_sends(cluster, |cluster| cluster.run_for(run_time))
        }
        "time" => {
            let until = cluster.now + parse_duration(argument(1)?)?;
            let listed = tokens[2..].iter().map(|token| parse_node(token)).collect::<Result<NodeSet, _>>()?;
            let nodes = if listed.is_empty() { cluster.ids() } else { listed };
            cluster.fire_timers(until, nodes);
            Ok(())
        }
        "wake" => {
            let id = node()?;
            if cluster.wake(id) { Ok(()) } else { Err(format!("{id} is down, or has no deadline")) }
        }
        "cut" => cut_links(cluster, argument(1)?),
        "heal" => {
            cluster.cuts.clear();
            Ok(())
        }
        "part" | "join" => set_link(cluster, argument(1)?, name == "join"),
        "forge" => {
            let (from, to) = parse_direction(argument(1)?)?;
            let message = forge::message(&tokens[2..])?;
            let from = from.ok_or("the sender must be one node")?;
            let to = to.ok_or("the receiver must be one node")?;
            cluster.deliver(Envelope { from, to, message });
            Ok(())
        }
        "status" => {
            let line = status(cluster, node()?)?;
            cluster.show(line);
            Ok(())
        }
        "expect" => expect(cluster, node()?, &tokens[2..]),
        _ => run_machine_command(cluster, name, tokens),
    }
}

/// Commands for disks and processes.
fn run_machine_command(cluster: &mut Cluster, name: &str, tokens: &[&str]) -> Result<(), String> {
    let argument = |position: usize| tokens.get(position).copied().ok_or(format!("`{name}` needs more arguments"));
    let id = || parse_node(argument(1)?);
    match name {
        "disk" => {
            let id = id()?;
            let manual = argument(2)? == "manual";
            cluster.member(id)?.is_disk_paused = manual;
            cluster.finish_iteration(id);
            Ok(())
        }
        "sync" => {
            let id = id()?;
            let count = tokens.get(2).map_or(Ok(u64::MAX), |count| parse_number(count))?;
            let done = (0..count).take_while(|_| cluster.sync(id, None)).count();
            if done == 0 { Err(format!("{id}'s disk has no pending operation")) } else { Ok(()) }
        }
        "fail" => {
            let id = id()?;
            let error = if tokens.get(2) == Some(&"full") { DiskError::Full } else { DiskError::Io };
            if cluster.sync(id, Some(error)) { Ok(()) } else { Err(format!("{id}'s disk has no pending operation")) }
        }
        "block" | "unblock" => {
            cluster.step(id()?, Input::DiskBlocked { blocked: name == "block" });
            Ok(())
        }
        "complete" => {
            let op = parse_number(argument(2)?.trim_start_matches("op"))?;
            cluster.step(id()?, Input::Disk { op: OpId(op), result: DiskResult::Done });
            Ok(())
        }
        "crash" => {
            let id = id()?;
            cluster.node(id)?;
            cluster.stop(id);
            let RamMember { disk, pending, .. } = cluster.member(id)?;
            disk.crash_process(pending.drain(..).map(|(_, action)| action));
            match &tokens[2..] {
                [] => {}
                ["power"] => disk.lose_power(false),
                ["power", "torn"] => disk.lose_power(true),
                other => return Err(format!("unknown kind of crash: {other:?}")),
            }
            Ok(())
        }
        "restart" | "start" => cluster.start(id()?),
        "shutdown" => {
            cluster.step(id()?, Input::Shutdown);
            Ok(())
        }
        "rot" => {
            let disk = &mut cluster.member(id()?)?.disk;
            match argument(2)? {
                "identity" => disk.corrupt_identity(parse_number(argument(3)?)?),
                "snapshot" => disk.corrupt_snapshot(),
                index => disk.corrupt_record(Index(parse_number(index)?), argument(3)?),
            }
        }
        "copy" => {
            cluster.member(id()?)?.disk.copy();
            Ok(())
        }
        "backup" => backup::back_up(cluster, id()?),
        "restore" => backup::restore(cluster, id()?),
        "time-of-day" => {
            cluster.step(id()?, Input::TimeOfDay { unix_ns: parse_number(argument(2)?)? * 1_000_000_000 });
            Ok(())
        }
        "seal" => recover::seal(cluster, id()?),
        "recover" => recover::recover(cluster, &tokens[1..]),
        "put-back" | "wipe" | "replace" => replace_directory(cluster, name, id()?),
        _ => Err(format!("there is no command `{name}`")),
    }
}

/// Replaces a member's directory by its saved copy (`put-back`), or by a newly formatted one (`wipe`, `replace`).
fn replace_directory(cluster: &mut Cluster, name: &str, id: NodeId) -> Result<(), String> {
    if cluster.is_up(id) {
        return Err(format!("{id} is up"));
    }
    if name != "put-back" {
        let others = cluster.ids().iter().filter_map(|id| cluster.node(id).ok());
        let bootstrapped =
            others.filter_map(|node| node.membership().bootstrapped).next().filter(|_| name == "replace");
        cluster.format(id, u128::from(id.0) + 101, bootstrapped);
        return Ok(());
    }
    let had_copy = cluster.member(id)?.disk.restore_copy();
    if had_copy { Ok(()) } else { Err(format!("{id} was never copied")) }
}

// ---- Parsing of arguments.

pub fn parse_node(token: &str) -> Result<NodeId, String> {
    let id = token.strip_prefix('n').and_then(|id| id.parse::<u8>().ok());
    id.map(NodeId).ok_or(format!("`{token}` is not a node"))
}

fn parse_number(token: &str) -> Result<u64, String> {
    token.parse().map_err(|_| format!("`{token}` is not a number"))
}

fn parse_duration(token: &str) -> Result<Nanos, String> {
    token.trim_start_matches('+').parse::<Nanos>().map_err(|error| error.to_string())
}

/// Parses a direction such as `n0>n1`, with `*` for any node.
fn parse_direction(token: &str) -> Result<(Option<NodeId>, Option<NodeId>), String> {
    let (from, to) = token.split_once('>').ok_or(format!("`{token}` is not a link between two nodes"))?;
    let endpoint = |token: &str| if token == "*" { Ok(None) } else { parse_node(token).map(Some) };
    Ok((endpoint(from)?, endpoint(to)?))
}

// ---- Clients.

fn send_session_request(cluster: &mut Cluster, name: &str, id: NodeId) -> Result<(), String> {
    cluster.node(id)?;
    cluster.last_tag += 1;
    let tag = cluster.last_tag;
    let session = cluster.observer.session.ok_or("there is no session");
    let request = match name {
        "register" => ClientRequest::new(tag, Body::Register),
        "keep-alive" => ClientRequest::new(tag, Body::KeepAlive { session: session? }),
        _ => ClientRequest::new(tag, Body::Close { session: session? }),
    };
    cluster.send_request(id, request);
    Ok(())
}

fn transfer_leadership(cluster: &mut Cluster, id: NodeId, to: Option<&str>) -> Result<(), String> {
    cluster.node(id)?;
    cluster.last_tag += 1;
    let tag = cluster.last_tag;
    let to = to.map(parse_node).transpose()?;
    cluster.send_request(id, ClientRequest::new(tag, Admin::Transfer { to }));
    Ok(())
}

fn request_change(cluster: &mut Cluster, id: NodeId, settings: &[&str]) -> Result<(), String> {
    let mut edit = Edit::default();
    let mut force = false;
    for argument in settings {
        let invalid = || format!("`{argument}` has an invalid value");
        match argument.split_once('=') {
            Some(("window", value)) => edit.settings.push(Setting::Window(parse_number(value)?)),
            Some(("quorum", value)) => edit.settings.push(Setting::Quorum(value.parse().map_err(|_| invalid())?)),
            Some(("lease", "off")) => edit.settings.push(Setting::Lease(None)),
            Some(("lease", value)) => edit.settings.push(Setting::Lease(Some(value.parse().map_err(|_| invalid())?))),
            Some(("ttl", value)) => edit.settings.push(Setting::SessionTtl(parse_duration(value)?)),
            Some(("disk", member)) => _ = edit.replace.insert(parse_node(member)?),
            Some(("add", member)) => _ = edit.add.insert(parse_node(member)?),
            Some(("remove", member)) => _ = edit.remove.insert(parse_node(member)?),
            None if *argument == "force" => force = true,
            _ => return Err(format!("`{argument}` is not a known change")),
        }
    }
    // Scripts test the leader's checks, so the client's checks are skipped.
    let mut membership = cluster.node(id)?.membership();
    for learner in edit.add.union(edit.replace).iter().filter(|learner| cluster.is_up(*learner)) {
        // This is the id that `replace_directory` gives to a new data directory.
        let directory_id = DataDirectoryId(u128::from(learner.0) + 101);
        let entry =
            MembershipEntry { nonce: directory_id, addresses: Addresses::default(), silent: None, commit_index: None };
        membership.learners.insert(learner, entry);
    }
    let change = match membership.edited(&edit) {
        Err(EditError::Invalid(_)) => {
            edit.settings.iter().for_each(|setting| setting.apply(&mut membership.in_force.draft));
            membership.as_change()
        }
        edited => edited.map_err(|error| error.to_string())?.ok_or("nothing would change")?,
    };
    cluster.last_change = Some(Admin::ChangeMembers { change: Box::new(change), force });
    send_last_change(cluster, id)
}

fn send_last_change(cluster: &mut Cluster, id: NodeId) -> Result<(), String> {
    let change = cluster.last_change.clone().ok_or("there was no change")?;
    cluster.last_tag += 1;
    cluster.send_request(id, ClientRequest::new(cluster.last_tag, change));
    Ok(())
}

/// Sends a command of the store, as a write or as a read through the leader.
fn request(
    cluster: &mut Cluster,
    id: NodeId,
    command: &str,
    arguments: &[&str],
    acked: Sequence,
) -> Result<(), String> {
    cluster.node(id)?;
    let (timeout, arguments) = match arguments.split_last() {
        Some((last, rest)) if last.starts_with("timeout=") => (parse_duration(&last["timeout=".len()..])?, rest),
        _ => (Nanos::FOREVER, arguments),
    };
    let line = [&[command], arguments].concat().join(" ");
    let number_before = |token: &str, unit| token.strip_suffix(unit)?.parse::<usize>().ok();
    let size = |token: &str| number_before(token, "KiB").map(|size| size << 10).or(number_before(token, "B"));
    let expand = |token: &str| size(token).map_or(token.to_string(), |size| "v".repeat(size));
    let expanded = line.split(' ').map(expand).collect::<Vec<_>>().join(" ");
    let (access, payload) = text::parse_line(&expanded).map_err(|_| format!("`{command}` needs more arguments"))?;
    cluster.observer.batch_registry.record_request(&payload, line);
    if access == Access::Read {
        cluster.last_tag += 1;
        let tag = cluster.last_tag;
        cluster.send_request(id, ClientRequest::new(tag, Body::Read { mode: ReadMode::Leader, payload }));
        return Ok(());
    }
    let session = cluster.observer.session.ok_or("there is no session; `register` opens one")?;
    cluster.observer.sequence += 1;
    let request = ClientRequest::new(
        0,
        Body::Write { session, sequence: Sequence(cluster.observer.sequence), acked, timeout, payload },
    );
    cluster.last_write = Some(request.clone());
    cluster.send_request(id, request);
    Ok(())
}

fn send_read(cluster: &mut Cluster, id: NodeId, mode: &str, tokens: &[&str]) -> Result<(), String> {
    cluster.node(id)?;
    let line = tokens.join(" ");
    let (Access::Read, _) = text::parse_line(&line).map_err(|_| format!("`{line}` is not a command"))? else {
        return Err(format!("`{line}` is not a read"));
    };
    send_as_read(cluster, id, mode, &line)
}

/// Sends any command as a read, even one that writes, to test that a node checks whether a read really only reads.
fn send_as_read(cluster: &mut Cluster, id: NodeId, mode: &str, line: &str) -> Result<(), String> {
    cluster.node(id)?;
    let (_, payload) = text::parse_line(line).map_err(|_| format!("`{line}` is not a command"))?;
    cluster.last_tag += 1;
    let tag = cluster.last_tag;
    let request = match mode {
        "get" => ClientRequest::new(tag, Body::Read { mode: ReadMode::Leader, payload }),
        "stale" => ClientRequest::new(tag, Body::Read { mode: ReadMode::Stale, payload }),
        _ => ClientRequest::new(tag, Body::Read { mode: ReadMode::Participant, payload }),
    };
    cluster.send_request(id, request);
    Ok(())
}

fn repeat_write(cluster: &mut Cluster, id: NodeId, acked: Option<&str>) -> Result<(), String> {
    cluster.node(id)?;
    let Some(ClientRequest { body: Body::Write { session, sequence, payload, .. }, .. }) = cluster.last_write.clone()
    else {
        return Err("there was no write".to_string());
    };
    let acked = acked.and_then(|token| token.strip_prefix("acked=")).map_or(Ok(0), parse_number)?;
    cluster.send_request(
        id,
        ClientRequest::new(
            0,
            Body::Write { session, sequence, acked: Sequence(acked), timeout: Nanos::FOREVER, payload },
        ),
    );
    Ok(())
}

fn send_inquiry(cluster: &mut Cluster, id: NodeId) -> Result<(), String> {
    cluster.node(id)?;
    let request = cluster.last_write.as_ref().ok_or("there was no write")?.key();
    cluster.send_request(id, ClientRequest::new(0, Body::Inquire { request }));
    Ok(())
}

fn report_bulk_transfer(cluster: &mut Cluster, link: &str) -> Result<(), String> {
    let (peer, to) = parse_direction(link)?;
    cluster.step(
        to.ok_or("the receiver must be one node")?,
        Input::Transferring { peer: peer.ok_or("the sender must be one node")? },
    );
    Ok(())
}

/// Sends many writes. Each acknowledges the earlier ones, so that the session's window does not fill up.
fn send_write_burst(cluster: &mut Cluster, id: NodeId, count: u64) -> Result<(), String> {
    for value in 0..count {
        let acked = Sequence(cluster.observer.sequence);
        request(cluster, id, "put", &["k", &value.to_string()], acked)?;
    }
    Ok(())
}

fn put_many_keys(cluster: &mut Cluster, id: NodeId, count: u64) -> Result<(), String> {
    let puts: Vec<_> = (0..count).map(|key| format!("k{key} v")).collect();
    request(cluster, id, "put", &[&puts.join("; put ")], Sequence(0))
}

// ---- Network and time.

/// Runs `act`, and leaves the messages that nodes send meanwhile out of the transcript.
fn with_hidden_sends(cluster: &mut Cluster, act: impl FnOnce(&mut Cluster)) -> Result<(), String> {
    cluster.observer.hide_sends = true;
    act(cluster);
    cluster.observer.hide_sends = false;
    Ok(())
}

/// Runs `deliver`, `drop`, `duplicate` or `hold` on the messages in transit that match `tokens`.
fn handle_envelopes(cluster: &mut Cluster, name: &str, tokens: &[&str]) -> Result<(), String> {
    let (from, to) = parse_direction(tokens.first().ok_or("the link is missing")?)?;
    let all = tokens.last() == Some(&"all");
    let pattern = &tokens[1..tokens.len() - usize::from(all)];
    let mut matching = Vec::new();
    for (position, envelope) in cluster.network.iter().enumerate() {
        let link_matches = from.is_none_or(|from| from == envelope.from) && to.is_none_or(|to| to == envelope.to);
        let text = cluster.observer.batch_registry.replace_digests(&envelope.message.to_string());
        let shown: Vec<&str> = text.split_whitespace().collect();
        let kind_matches = pattern.first().is_none_or(|kind| shown.first() == Some(kind));
        if link_matches && kind_matches && pattern.iter().all(|token| shown.contains(token)) {
            matching.push(position);
        }
    }
    matching.truncate(if all { usize::MAX } else { 1 });
    if matching.is_empty() {
        return Err("no such message is in transit".to_string());
    }
    let mut found = Vec::new();
    for position in matching.into_iter().rev() {
        found.insert(0, cluster.network.remove(position).expect("the position was just found"));
    }
    for envelope in found {
        match name {
            "deliver" => cluster.deliver(envelope),
            "hold" => cluster.held_messages.push(envelope),
            "duplicate" => {
                let copy = Envelope { message: envelope.message.clone(), ..envelope };
                cluster.network.push_front(envelope);
                cluster.network.push_back(copy);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Elects node `id`. Delivers all messages in transit, lets enough time pass for every election timeout to expire,
/// and then lets only `id` act.
fn elect(cluster: &mut Cluster, id: NodeId) -> Result<(), String> {
    let mut leads = false;
    with_hidden_sends(cluster, |cluster| leads = cluster.elect(id))?;
    if !leads {
        return Err(format!("{id} does not become the leader"));
    }
    cluster.take_lines();
    Ok(())
}

fn cut_links(cluster: &mut Cluster, target: &str) -> Result<(), String> {
    if target.contains('>') {
        let (from, to) = parse_direction(target)?;
        cluster.cuts.insert((from.ok_or("the sender must be one node")?, to.ok_or("the receiver must be one node")?));
        return Ok(());
    }
    let id = parse_node(target)?;
    for peer in cluster.ids().iter() {
        cluster.cuts.extend([(id, peer), (peer, id)]);
    }
    Ok(())
}

fn set_link(cluster: &mut Cluster, between: &str, up: bool) -> Result<(), String> {
    let (Some(first), Some(second)) = parse_direction(between)? else {
        return Err("a link needs two nodes".to_string());
    };
    for (from, to) in [(first, second), (second, first)] {
        if up {
            cluster.cuts.remove(&(from, to));
        } else {
            cluster.cuts.insert((from, to));
        }
        cluster.step(from, Input::Link { peer: to, up });
    }
    Ok(())
}

// ---- Inspection.

fn status(cluster: &Cluster, id: NodeId) -> Result<String, String> {
    let node = cluster.node(id)?;
    let status = node.status();
    let leader = status.leader.map_or("nobody".to_string(), |leader| leader.to_string());
    let mut line = format!("{id} {} leader={leader} promised={}", status.role, status.view);
    line += &format!(" commit={} applied={} last={}", status.commit_index, status.applied, status.last_index);
    if status.unreadable_entries > 0 {
        line += &format!(" unknown={}", status.unreadable_entries);
    }
    if status.log_incomplete {
        line += " incomplete";
    }
    match node.lag() {
        None => line += " repairing",
        Some(0) => {}
        Some(lag) => line += &format!(" lag={lag}"),
    }
    let member_startup_options: Vec<String> =
        node.report().member_startup_options.into_values().map(|startup_options| startup_options.machine).collect();
    if !member_startup_options.is_empty() {
        line += &format!(" launched={}", member_startup_options.join(","));
    }
    for pair in node.service().iter() {
        line += &format!(" {}={}", String::from_utf8_lossy(pair.key), String::from_utf8_lossy(pair.value));
    }
    Ok(line)
}

fn expect(cluster: &Cluster, id: NodeId, tokens: &[&str]) -> Result<(), String> {
    let line = status(cluster, id).unwrap_or_else(|error| error);
    let shown: Vec<&str> = line.split_whitespace().collect();
    for token in tokens {
        let is_satisfied = match token.strip_prefix('!') {
            Some(unwanted) => !shown.contains(&unwanted),
            None => shown.contains(token),
        };
        if !is_satisfied {
            return Err(format!("the status line does not satisfy `{token}`: {line}"));
        }
    }
    Ok(())
}
