//! Faults of links: partitions of all shapes, clogs, and changes of message priorities.

use super::{Clog, Cut, Fault, Heal, Isolate, Occurrence, Partition, Rerank};
use crate::{
    generator::{
        Random,
        links::{clog, partition},
    },
    outcome::Counter,
    scenario::{End, Order, Scenario, argument::Argument, check, parse::Words},
    world::{World, network::BlockId, trace_event::TraceEvent},
};
use std::fmt;

/// `a b | c d [oneway]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sides {
    /// At least two disjoint groups.
    pub groups: Vec<Vec<End>>,
    /// Whether only messages from an earlier group to a later one are lost.
    pub oneway: bool,
}

impl Argument for Sides {
    fn read(rest: &mut Words<'_>) -> Result<Self, String> {
        let (mut groups, mut oneway) = (vec![Vec::new()], false);
        while let Some(word) = rest.peek().filter(|word| !word.contains('=')) {
            rest.take(word);
            match word {
                "|" => groups.push(Vec::new()),
                "oneway" => oneway = true,
                name => groups.last_mut().expect("there is always a group").push(End::parse(name)?),
            }
        }
        Ok(Self { groups, oneway })
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, group) in self.groups.iter().enumerate() {
            f.write_str(if place == 0 { "" } else { " |" })?;
            group.iter().try_for_each(|end| write!(f, " {end}"))?;
        }
        f.write_str(if self.oneway { " oneway" } else { "" })
    }

    fn check(&self, scenario: &Scenario, _: bool) -> Result<(), String> {
        let Self { groups, .. } = self;
        check::require(groups.len() >= 2 && groups.iter().all(|group| !group.is_empty()), || {
            "a partition names at least two groups, as in n0 n1 | n2".into()
        })?;
        let mut ends: Vec<End> = groups.concat();
        ends.sort_unstable();
        if let Some(twice) = ends.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(format!("{} is in two groups", twice[0]));
        }
        ends.iter().try_for_each(|end| check::existing(scenario, *end))
    }
}

impl World {
    /// Begins to block links, given as pairs of sender and receiver, for the first time or again.
    fn block(&mut self, occurrence: Occurrence, counter: Counter, links: Vec<(u8, u8)>) -> bool {
        let block = BlockId(occurrence.line);
        if occurrence.nth == 0 {
            self.network.block(block, &links, counter == Counter::LinksClogged);
            self.outcome.counters.count(counter);
        } else if self.network.set_active(block, true) {
            self.outcome.counters.count(Counter::PartitionsAgain);
        } else {
            return false;
        }
        if self.listener.is_some() {
            self.trace_block(block);
        }
        true
    }

    /// Ends a block, for good if this was the last time. Returns whether it still existed.
    fn unblock(&mut self, occurrence: Occurrence, last: bool) -> bool {
        let block = BlockId(occurrence.line);
        let existed = self.network.set_active(block, false);
        if existed || last {
            if self.listener.is_some() {
                let clogs = self.network.clogs(block);
                self.trace(if clogs {
                    TraceEvent::ClogEnded { block }
                } else {
                    TraceEvent::CutEnded { block: Some(block) }
                });
            }
            self.release();
        }
        if last {
            self.network.unblock(block);
        }
        existed
    }

    fn numbered(&self, links: &[(End, End)]) -> Vec<(u8, u8)> {
        links.iter().map(|(from, to)| (self.network.number(*from), self.network.number(*to))).collect()
    }
}

impl Fault for Partition {
    fn generate(random: &mut Random<'_>) {
        let wanted = random.kinds.partitions && random.scenario.cluster.nodes > 1;
        random.some(wanted, 4, |draw, cluster, back| partition(draw, cluster.nodes, back));
    }

    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let Sides { groups, oneway } = &self.sides;
        let mut links = Vec::new();
        for (place, group) in groups.iter().enumerate() {
            for to in groups[place + 1..].iter().flatten() {
                for from in group {
                    links.push((*from, *to));
                    links.extend((!oneway).then_some((*to, *from)));
                }
            }
        }
        let counter = if *oneway { Counter::PartitionsOneWay } else { Counter::Partitions };
        world.block(occurrence, counter, world.numbered(&links))
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, last: bool) -> bool {
        world.unblock(occurrence, last)
    }
}

impl Fault for Isolate {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let (node, ends) = (occurrence.node().0, world.processes.len() as u8 + world.scenario.cluster.clients);
        let others = (0..ends).filter(|end| *end != node);
        world.block(occurrence, Counter::Partitions, others.flat_map(|end| [(node, end), (end, node)]).collect())
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, last: bool) -> bool {
        world.unblock(occurrence, last)
    }
}

impl Fault for Cut {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let counter = if self.links.len() > 1 { Counter::PartitionsPartial } else { Counter::PartitionsOneWay };
        world.block(occurrence, counter, world.numbered(&self.links))
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, last: bool) -> bool {
        world.unblock(occurrence, last)
    }
}

impl Fault for Clog {
    fn generate(random: &mut Random<'_>) {
        let wanted = random.kinds.clogs && random.scenario.cluster.nodes > 1;
        random.some(wanted, 4, clog);
    }

    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.block(occurrence, Counter::LinksClogged, world.numbered(&self.links))
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, last: bool) -> bool {
        world.unblock(occurrence, last)
    }
}

impl Fault for Heal {
    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        world.network.heal();
        if world.listener.is_some() {
            world.trace(TraceEvent::CutEnded { block: None });
        }
        world.release();
        true
    }
}

impl Fault for Rerank {
    fn check(&self, scenario: &Scenario) -> Result<(), String> {
        check::require(matches!(scenario.order, Order::Priorities { .. }), || {
            "there are no priorities to change: this needs a line such as \"order priorities links step=20ms\"".into()
        })
    }

    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        world.network.rank();
        world.outcome.counters.count(Counter::PrioritiesChanged);
        if world.listener.is_some() {
            world.trace_priorities();
        }
        true
    }
}
