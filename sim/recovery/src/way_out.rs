//! Guarantee 5: from every state, the steps that `ios doctor` prints lead to one serving cluster.
//!
//! The operator first heals the network and lets paused members continue, because no command can do that. Then it does
//! only what the diagnosis advises. Where the advice offers a choice, one of the choices has to work.

use crate::{
    action::Action,
    ghost::Fact,
    hashing::{Map, Set, fingerprint},
    ids::{MachineId, MachineSet},
    rules::{Advice, Examined, Rules},
    violation::Violation,
    world::{Process, World, guarantees::are_in_contact},
};

/// How many steps an operator is willing to take.
const STEPS_MAX: usize = 10;

#[derive(Default)]
pub struct WayOut {
    /// The verdicts on the states with a whole network that were examined so far.
    verdicts: Map<u64, Option<Violation>>,
}

impl WayOut {
    pub fn check(&mut self, rules: &mut Rules, world: &World) -> Option<Violation> {
        let world = repaired(rules, world);
        let key = fingerprint(&world);
        if let Some(verdict) = self.verdicts.get(&key) {
            return *verdict;
        }
        let has_way_out = self.has_way_out(rules, &world, STEPS_MAX, &mut Set::default());
        let verdict = dead_end(&world).filter(|_| !has_way_out);
        self.verdicts.insert(key, verdict);
        verdict
    }

    fn has_way_out(&mut self, rules: &mut Rules, world: &World, steps: usize, visited: &mut Set<u64>) -> bool {
        if dead_end(world).is_none() {
            return true;
        }
        let key = fingerprint(world);
        if self.verdicts.get(&key) == Some(&None) {
            return true;
        }
        if steps == 0 || !visited.insert(key) {
            return false;
        }
        for advice in rules.diagnose(&examine(world)).iter() {
            let mut next = world.clone();
            next.perform(rules, action_for(world, *advice));
            if self.has_way_out(rules, &next, steps - 1, visited) {
                self.verdicts.insert(key, None);
                return true;
            }
        }
        false
    }
}

fn repaired(rules: &mut Rules, world: &World) -> World {
    let mut world = world.clone();
    if world.side_of(MachineId(0)) != world.all {
        world.perform(rules, Action::Heal);
    }
    for machine in world.all.filter(|machine| world.machine(machine).process == Process::Paused).iter() {
        world.perform(rules, Action::Start(machine));
    }
    world
}

/// The machines that the clients and the operator use: the initial ones, and those that their members list. Spare
/// machines count too, unless they hold a clone or a drill of another family that no initial machine has joined.
fn endpoints(world: &World) -> MachineSet {
    let initial = world.initial_members;
    let running = initial.intersection(world.running());
    let listed =
        running.iter().map(|machine| world.directory(machine).log.addresses()).fold(initial, MachineSet::union);
    let first = world.ghost.clusters().next().expect("the initial cluster has served");
    let is_related = |cluster| {
        world.ghost.is_same_family(cluster, first)
            || world.ghost.may_have_joined_family(cluster)
            || initial.iter().any(|machine| world.cluster_at(machine) == Some(cluster))
    };
    listed.union(world.all.filter(|machine| world.cluster_at(machine).is_some_and(is_related)))
}

/// What it violates if the operator has to give up in this state. `None` if a cluster serves the clients, and no other
/// one of its family does.
fn dead_end(world: &World) -> Option<Violation> {
    let leaders: MachineSet = endpoints(world).iter().filter_map(|machine| world.machine(machine).leader).collect();
    let is_split = |(first, second): &(MachineId, MachineId)| {
        let clusters = world.cluster_at(*first).zip(world.cluster_at(*second));
        first < second && clusters.is_some_and(|(first, second)| world.ghost.is_same_family(first, second))
    };
    let mut pairs = leaders.iter().flat_map(|first| leaders.iter().map(move |second| (first, second)));
    match pairs.find(is_split) {
        None => leaders.is_empty().then_some(Violation::NoWayOutOfOutage),
        Some((first, second)) if are_in_contact(world, world.led_by(first), world.led_by(second)) => {
            Some(Violation::NoWayOutOfSplit)
        }
        Some(_) => Some(Violation::NoWayOutOfSplitWithoutContact),
    }
}

/// The remedies that the operator sees first.
pub fn describe_advice(rules: &mut Rules, world: &World) -> Vec<String> {
    let world = repaired(rules, world);
    rules.describe_diagnosis(&examine(&world))
}

fn examine(world: &World) -> Vec<(MachineId, Examined)> {
    let examine_machine = |id| {
        let machine = world.machine(id);
        match machine.process {
            Process::Stopped | Process::Paused => Examined::Stopped { has_data: machine.data.is_some() },
            Process::WaitsToJoin => Examined::WaitsToJoin,
            Process::Running => Examined::Running {
                member: world.member(id),
                log_length: world.ghost.facts_at(id).filter(|fact| matches!(fact, Fact::Write { .. })).count(),
                is_restored: machine.data.is_some_and(|data| data.is_restored()),
                rejected_by: machine.rejected_by.map(|peer| world.directory(peer).node),
                copy_replies: world.copy_replies(id),
            },
        }
    };
    endpoints(world).iter().map(|machine| (machine, examine_machine(machine))).collect()
}

fn action_for(world: &World, advice: Advice) -> Action {
    match advice {
        Advice::Start(machine) => Action::Start(machine),
        Advice::Stop(machine) => Action::Stop(machine),
        Advice::Resume(machine) => Action::Resume(machine),
        Advice::AcceptCopy(machine) => Action::AcceptCopy(machine),
        Advice::TakeOver(machine) => Action::TakeOver(machine),
        Advice::MoveBack(from) => {
            let directory = world.directory(from);
            match directory.log.voters().find(|voter| voter.node == directory.node) {
                Some(own) if world.machine(own.address).data.is_none() => Action::Move { from, to: own.address },
                // The directory is a surplus copy, or its place is taken.
                _ => Action::Wipe(from),
            }
        }
        Advice::Empty(machine) => Action::Wipe(machine),
        Advice::Restore => Action::Restore { on: endpoints(world), members: endpoints(world) },
    }
}
