//! Link faults: partitions of all shapes, clogs, and changes of message priorities.
//!
//! A *block* is the set of links that one fault interrupts. A partition or a cut loses the messages on those links. A
//! *clog* holds the messages back until it ends.

use super::{Fault, Occurrence};
use crate::{
    outcome::Counter,
    scenario::{
        Endpoint, Target,
        faults::{Clog, Cut, GroupElement, Heal, Isolate, Partition, PartitionGroups, Rerank},
    },
    world::{World, network::BlockId, trace_event::TraceEvent},
};

impl World {
    /// Blocks links, given as (sender, receiver) pairs. A recurring fault reactivates its existing block.
    fn block(&mut self, occurrence: Occurrence, counter: Counter, links: Vec<(u8, u8)>) -> bool {
        let block = BlockId(occurrence.line);
        if occurrence.nth == 0 {
            self.network.block(block, &links, counter == Counter::LinksClogged);
            self.outcome.counters.count(counter);
        } else if self.network.set_block_active(block, true) {
            self.outcome.counters.count(Counter::PartitionsRepeated);
        } else {
            return false;
        }
        if self.is_traced() {
            self.trace_block(block);
        }
        true
    }

    /// Deactivates the block of a fault. If this is the fault's last occurrence (`is_last`), also removes the block.
    /// Returns whether the block still existed at the time of the call.
    fn unblock(&mut self, occurrence: Occurrence, is_last: bool) -> bool {
        let block = BlockId(occurrence.line);
        let existed = self.network.set_block_active(block, false);
        if existed || is_last {
            if self.is_traced() {
                let clogs = self.network.is_clog(block);
                self.trace(if clogs {
                    TraceEvent::ClogEnded { block }
                } else {
                    TraceEvent::CutEnded { block: Some(block) }
                });
            }
            self.release_unclogged();
        }
        if is_last {
            self.network.unblock(block);
        }
        existed
    }

    /// Replaces roles, such as `leader`, by the members that have them now. Returns `None` if no member is left for
    /// some role.
    fn resolve_groups(&self, groups: &[Vec<GroupElement>]) -> Option<Vec<Vec<Endpoint>>> {
        let mut parties: Vec<(GroupElement, usize)> = groups
            .iter()
            .enumerate()
            .flat_map(|(position, group)| group.iter().map(move |party| (*party, position)))
            .collect();
        parties.sort_by_key(|(party, _)| Some(*party).filter(|party| !matches!(party, GroupElement::Named(_))));
        let mut resolved = vec![Vec::new(); groups.len()];
        for (party, group) in parties {
            let is_free = |endpoint: &Endpoint| !resolved.iter().flatten().any(|taken| taken == endpoint);
            let endpoints: Vec<Endpoint> = match party {
                GroupElement::Named(endpoint) => vec![endpoint],
                GroupElement::Leader => {
                    vec![self.resolve_target(Target::Leader, None).map(Endpoint::Node).filter(is_free)?]
                }
                GroupElement::Follower => vec![self.followers().map(Endpoint::Node).find(is_free)?],
                GroupElement::Rest => {
                    self.processes.iter().map(|process| Endpoint::Node(process.id)).filter(is_free).collect()
                }
            };
            if endpoints.is_empty() {
                return None;
            }
            resolved[group].extend(endpoints);
        }
        Some(resolved)
    }

    /// Replaces each endpoint of these links with its number in the network.
    fn numbered_links(&self, links: &[(Endpoint, Endpoint)]) -> Vec<(u8, u8)> {
        links
            .iter()
            .map(|(from, to)| (self.network.endpoint_number(*from), self.network.endpoint_number(*to)))
            .collect()
    }
}

impl Fault for Partition {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let PartitionGroups { groups, oneway } = &self.sides;
        // A repetition reactivates the links of the first occurrence, even if the leader has changed since.
        let groups = if occurrence.nth == 0 { world.resolve_groups(groups) } else { Some(Vec::new()) };
        let Some(groups) = groups else { return false };
        let mut links = Vec::new();
        for (position, group) in groups.iter().enumerate() {
            for to in groups[position + 1..].iter().flatten() {
                for from in group {
                    links.push((*from, *to));
                    links.extend((!oneway).then_some((*to, *from)));
                }
            }
        }
        let counter = if *oneway { Counter::PartitionsOneWay } else { Counter::Partitions };
        world.block(occurrence, counter, world.numbered_links(&links))
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, is_last: bool) -> bool {
        world.unblock(occurrence, is_last)
    }
}

impl Fault for Isolate {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let node = occurrence.node().0;
        let endpoint_count = world.processes.len() as u8 + world.scenario.cluster.clients;
        let others = (0..endpoint_count).filter(|other| *other != node);
        world.block(occurrence, Counter::Partitions, others.flat_map(|other| [(node, other), (other, node)]).collect())
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, is_last: bool) -> bool {
        world.unblock(occurrence, is_last)
    }
}

impl Fault for Cut {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let counter = if self.links.len() > 1 { Counter::PartitionsPartial } else { Counter::PartitionsOneWay };
        world.block(occurrence, counter, world.numbered_links(&self.links))
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, is_last: bool) -> bool {
        world.unblock(occurrence, is_last)
    }
}

impl Fault for Clog {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.block(occurrence, Counter::LinksClogged, world.numbered_links(&self.links))
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, is_last: bool) -> bool {
        world.unblock(occurrence, is_last)
    }
}

impl Fault for Heal {
    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        world.network.heal();
        if world.is_traced() {
            world.trace(TraceEvent::CutEnded { block: None });
        }
        world.release_unclogged();
        true
    }
}

impl Fault for Rerank {
    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        world.network.assign_priorities();
        world.outcome.counters.count(Counter::PrioritiesChanged);
        if world.is_traced() {
            world.trace_priorities();
        }
        true
    }
}
