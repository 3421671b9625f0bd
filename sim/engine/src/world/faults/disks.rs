//! Faults of disks, and of slow disks and links. `lying_disk.rs` and `bit_rot.rs` have the effects that are more than a
//! few lines.

use super::{
    CopyDisk, Damage, FailDisk, Fault, FillDisk, Lie, Occurrence, RestoreDisk, Rot, RotPart, SlowDown, WipeDisk,
};
use crate::{
    generator::Random,
    outcome::Counter,
    scenario::{
        Scenario,
        argument::{Argument, Keyword},
        check,
        parse::Words,
    },
    world::{
        World,
        event_queue::Class,
        item::Item,
        trace_event::{FaultText, TraceEvent},
    },
};
use iosdb_core::{ids::NodeId, time::Span};
use std::{fmt, mem};

/// The component that is slow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Slow {
    Disk,
    Links,
}

impl Keyword for Slow {
    const WHAT: &'static str = "part of a node";
    const WORDS: &'static [(&'static str, Self)] = &[("disk", Slow::Disk), ("links", Slow::Links)];
}

impl Fault for SlowDown {
    fn generate(random: &mut Random<'_>) {
        random.some(random.kinds.slow, 3, |draw, cluster, back| {
            let node = draw.node(cluster.nodes);
            let what = if draw.coin() { Slow::Disk } else { Slow::Links };
            let by = Span(draw.log_time(Span::millis(1).0, Span::millis(200).0));
            SlowDown { node, what, by, lasting: Some(back).into() }.into()
        });
    }

    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.outcome.counters.count(match self.what {
            Slow::Disk => Counter::DiskSlow,
            Slow::Links => Counter::LinksSlow,
        });
        world.set_slowness(occurrence.node(), self.what, self.by);
        true
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, _: bool) -> bool {
        world.set_slowness(occurrence.node(), self.what, Span::ZERO);
        true
    }
}

impl World {
    fn set_slowness(&mut self, node: NodeId, what: Slow, by: Span) {
        if self.listener.is_some() {
            self.trace(TraceEvent::Slowed { node, what, by });
        }
        match what {
            Slow::Disk => self.processes[usize::from(node.0)].impairment.slow_disk = by,
            Slow::Links => self.network.slow_down(node, by),
        }
    }
}

impl Fault for FailDisk {
    fn generate(random: &mut Random<'_>) {
        // Three failed reads of one block would damage a snapshot, outside the fault budget.
        random.some(random.kinds.disk_errors, 2, |draw, cluster, back| {
            FailDisk { node: draw.node(cluster.nodes), back: Some(back) }.into()
        });
    }

    /// Counted and described when the operation fails.
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.processes[usize::from(occurrence.node().0)].impairment.failing = Some(self.back);
        true
    }
}

/// Whether the word `blocked` is present.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Blocked(pub bool);

impl Argument for Blocked {
    fn read(rest: &mut Words<'_>) -> Result<Self, String> {
        Ok(Self(rest.take("blocked")))
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0 { " blocked" } else { "" })
    }
}

impl Fault for FillDisk {
    fn generate(random: &mut Random<'_>) {
        random.some(random.kinds.full_disks, 3, |draw, cluster, back| {
            let node = draw.node(cluster.nodes);
            FillDisk { node, blocked: Blocked(draw.coin()), lasting: Some(back).into() }.into()
        });
    }

    /// Counted when the member finds that there is no space.
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let node = occurrence.node();
        if self.blocked.0 {
            world.block_disk(node, true);
        } else {
            world.processes[usize::from(node.0)].impairment.full = true;
        }
        world.describe(node, || FaultText {
            label: "disk full",
            trace: "disk full".into(),
            story: format!("{node}'s disk is full: there is no space for another file."),
        });
        true
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, _: bool) -> bool {
        let node = occurrence.node();
        world.processes[usize::from(node.0)].impairment.full = false;
        world.block_disk(node, false);
        world.describe(node, || FaultText {
            label: "disk has room",
            trace: "disk has room".into(),
            story: format!("{node}'s disk has free space again."),
        });
        true
    }
}

impl World {
    /// From now on the disk takes no writes, or takes them again. The node learns of it.
    pub(in crate::world) fn block_disk(&mut self, id: NodeId, blocked: bool) {
        let now = self.now();
        let process = &mut self.processes[usize::from(id.0)];
        if mem::replace(&mut process.impairment.blocked, blocked) != blocked {
            let news = Item::DiskBlocked { node: (id, process.life), blocked };
            // In the queue it would overtake older news, if the pause ends at this instant.
            if process.paused {
                process.held.push(news);
            } else {
                self.queue.put(now, Class::Ready, news);
            }
        }
    }
}

impl Fault for WipeDisk {
    fn check(&self, scenario: &Scenario) -> Result<(), String> {
        let node = self.node;
        check::require(!scenario.core().contains(&node), || {
            format!("{node} cannot recover from that, so it must not belong to the core (liveness core=...)")
        })
    }

    /// Rule 4 of the fault budget must allow it.
    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        let node = self.node;
        if !world.budget.may_wipe(node, world.is_founded()) {
            world.outcome.counters.count(Counter::RotRefused);
            return false;
        }
        if world.processes[usize::from(node.0)].runs() {
            world.crash(node, true, Some(Span::millis(10)));
        }
        world.processes[usize::from(node.0)].disk.wipe();
        world.budget.wiped(node);
        world.outcome.counters.count(Counter::DisksWiped);
        world.describe(node, || FaultText {
            label: "disk gone",
            trace: "disk loses everything".into(),
            story: format!("{node}'s disk loses everything."),
        });
        true
    }
}

impl Fault for Rot {
    fn check(&self, _: &Scenario) -> Result<(), String> {
        let Self { part, index, damage, .. } = self;
        check::require(*part != RotPart::Identity || index.is_none(), || "the identity has no index".into())?;
        check::require(*part != RotPart::Snapshot || index.is_none(), || "there is one snapshot at most".into())?;
        let segment = *part == RotPart::Segment;
        check::require(!segment || index.is_none(), || "a segment holds many indexes".into())?;
        check::require(!segment || !matches!(damage, Damage::Bit | Damage::Misdirected), || {
            "all of a segment rots: whole, zero or unreadable".into()
        })
    }

    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.rot(occurrence.node(), self.part, self.index.map(|index| index.0), self.damage)
    }
}

impl Fault for Lie {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.lie(occurrence.node())
    }
}

impl Fault for CopyDisk {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.copy(occurrence.node())
    }
}

impl Fault for RestoreDisk {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.restore(occurrence.node())
    }
}
