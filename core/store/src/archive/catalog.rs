//! The times and revisions that an archive covers. They can be derived from the names of the archive's objects alone.
//! So the [`ArchiveWriter`](super::ArchiveWriter), the client that writes the archive, needs no decryption key to
//! resume its work or to prune old objects.

use super::Point;
use crate::{Calendar, reply::describe_ambiguous_time};
use alloc::{collections::BTreeSet, format, string::String, vec::Vec};
use core::fmt;
use iosdb_core::{ClusterId, Nanos, Revision, UnixTime};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// A file of an archive: a full backup (a base), or the changes of a period (a segment).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Object {
    Base(Point),
    Segment(Period),
}

/// The part of the stream of changes between two points. Periods are ordered by their ends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Period {
    pub end: Point,
    pub start: Point,
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { start, end } = self;
        write!(
            f,
            "{} (revision {}) to {} (revision {})",
            start.wall_clock_time(),
            start.revision,
            end.wall_clock_time(),
            end.revision
        )
    }
}

impl Object {
    /// The newest state that the object holds.
    pub fn end(self) -> Point {
        match self {
            Self::Base(end) | Self::Segment(Period { end, .. }) => end,
        }
    }

    /// The object's name. It contains the cluster id, and the steady time, revision and position of each of the
    /// object's points. If a point's time of day differs from its steady time, the name contains the time of day too.
    pub fn name(self, cluster: ClusterId) -> String {
        let text = |point: Point| {
            let text = format!("{:013}-{}-{}", point.time.0, point.revision.0, point.position);
            if point.shift == 0 { text } else { format!("{text}-{}", point.time.0.wrapping_add_signed(point.shift)) }
        };
        match self {
            Self::Base(point) => format!("{cluster}_{}.base", text(point)),
            Self::Segment(Period { start, end }) => format!("{cluster}_{}_{}.segment", text(start), text(end)),
        }
    }

    /// The inverse of [`Object::name`].
    pub fn parse(name: &str) -> Option<(ClusterId, Self)> {
        let (cluster, points) = name.split_once('.')?.0.split_once('_')?;
        let cluster = ClusterId(u128::from_str_radix(cluster, 16).ok()?);
        let mut points = points.split('_');
        let mut point = || {
            let mut numbers = points.next()?.split('-').map_while(|number| number.parse::<u64>().ok());
            let time = numbers.next()?;
            let revision = Revision(numbers.next()?);
            let position = numbers.next()?;
            let shift = numbers.next().map_or(0, |wall_clock_time| wall_clock_time.wrapping_sub(time).cast_signed());
            Some(Point { position, time: UnixTime(time), revision, shift })
        };
        let start = point()?;
        let end = point().filter(|end| *end >= start);
        let object = end.map_or(Self::Base(start), |end| Self::Segment(Period { start, end }));
        (object.name(cluster) == name).then_some((cluster, object))
    }

    /// The checksum covers the object's name as well as its content, so that a renamed segment counts as corrupted.
    pub(super) fn checksum(self, cluster: ClusterId, content: &[u8]) -> [u8; 8] {
        xxh3_64_with_seed(content, xxh3_64(self.name(cluster).as_bytes())).to_le_bytes()
    }
}

/// The time or revision at which a replay stops, inclusive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplayLimit {
    /// A steady time (see [`Calendar`]). [`Catalog::resolve`] converts a time of day to it.
    Time(UnixTime),
    /// The replay also applies any archived changes of leases and users between this revision and the next.
    Revision(Revision),
}

impl ReplayLimit {
    pub fn includes(self, time: UnixTime, revision: Revision) -> bool {
        match self {
            Self::Time(last) => time <= last,
            Self::Revision(last) => revision <= last,
        }
    }

    /// Whether a replay up to this limit applies all changes before `point`.
    pub fn reaches(self, point: Point) -> bool {
        self.includes(point.time, point.revision)
    }

    /// Whether all changes that this limit includes lie before `point`.
    fn is_complete_at(self, point: Point) -> bool {
        match self {
            // Changes after the point may have the same timestamp.
            Self::Time(last) => last < point.time,
            Self::Revision(last) => last <= point.revision,
        }
    }
}

/// Why an archive cannot restore the state at the requested time or revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NotRestorable {
    NoBase,
    BeginsAt(Point),
    Gap(Period),
    EndsAt(Point),
    /// The time of day is ambiguous, because a clock was stepped or is wrong. Holds the lowest and the highest revision
    /// that the time may refer to.
    Ambiguous([Revision; 2]),
}

impl fmt::Display for NotRestorable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoBase => f.write_str("it has no base"),
            Self::BeginsAt(start) => {
                write!(f, "it begins at {}, with revision {}", start.wall_clock_time(), start.revision)
            }
            Self::Gap(gap) => write!(f, "it has a gap from {gap}: a segment is missing, or was never written"),
            Self::EndsAt(end) => write!(f, "it ends at revision {}, before {}", end.revision, end.wall_clock_time()),
            Self::Ambiguous(revisions) => describe_ambiguous_time(revisions, f),
        }
    }
}

/// The base and the segments to replay, in order, to restore one state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    pub cluster: ClusterId,
    pub base: Point,
    pub segments: Vec<Period>,
    pub until: ReplayLimit,
}

/// The objects of one cluster.
#[derive(Clone, Debug)]
pub struct Catalog {
    pub cluster: ClusterId,
    pub bases: BTreeSet<Point>,
    pub segments: BTreeSet<Period>,
}

impl Catalog {
    pub fn new(cluster: ClusterId, objects: impl IntoIterator<Item = Object>) -> Self {
        let mut catalog = Self { cluster, bases: BTreeSet::new(), segments: BTreeSet::new() };
        catalog.extend(objects);
        catalog
    }

    pub(super) fn extend(&mut self, objects: impl IntoIterator<Item = Object>) {
        for object in objects {
            match object {
                Object::Base(point) => self.bases.insert(point),
                Object::Segment(period) => self.segments.insert(period),
            };
        }
    }

    /// Converts a limit that is given as a time of day to steady time.
    ///
    /// `future` is a time that the caller's clock has not reached yet. If the archive extends beyond it, then either
    /// the cluster's clock or the caller's is wrong, so every time is rejected as [`NotRestorable::Ambiguous`].
    pub fn resolve(&self, until: ReplayLimit, future: UnixTime) -> Result<ReplayLimit, NotRestorable> {
        let ReplayLimit::Time(time) = until else { return Ok(until) };
        let points: BTreeSet<_> = self.bases.iter().chain(self.segments.iter().map(|segment| &segment.end)).collect();
        let (first, last) = points.first().zip(points.last()).ok_or(NotRestorable::NoBase)?;
        let mut calendar = Calendar::default();
        points.iter().for_each(|point| calendar.advance(point.time, point.shift));
        let candidates = match calendar.steady_time(time) {
            Ok(time) if last.time.min(last.wall_clock_time()) <= future => return Ok(ReplayLimit::Time(time)),
            Ok(time) => [time, last.time],
            Err(candidates) => candidates,
        };
        let revision_at = |time| points.iter().rfind(|point| point.time <= time).unwrap_or(first).revision;
        Err(NotRestorable::Ambiguous(candidates.map(revision_at)))
    }

    /// The time of the newest base that is at least `age` old at `now`. The time from one base to the next counts as at
    /// most `interval`, because a clock may have been set forward while the cluster was down.
    pub(super) fn time_of_base_aged(&self, mut age: Nanos, mut now: UnixTime, interval: Nanos) -> Option<UnixTime> {
        self.bases.iter().map(|base| base.time).rfind(|time| {
            age = Nanos(age.0.saturating_sub(now.since(*time).min(interval).0));
            now = now.min(*time);
            age == Nanos::ZERO
        })
    }

    /// The segments that continue the stream from `base` on, up to the first gap.
    fn segments_from(&self, base: Point) -> impl Iterator<Item = Period> {
        let mut position = base.position;
        self.segments.range(Period { start: base, end: base }..).copied().filter(move |segment| {
            let continues = segment.start.position <= position;
            if continues {
                position = segment.end.position;
            }
            continues
        })
    }

    fn end_of_chain(&self, base: Point) -> Point {
        self.segments_from(base).last().map_or(base, |segment| segment.end)
    }

    /// The newest state that can be restored.
    pub fn end(&self) -> Option<Point> {
        self.bases.last().map(|base| self.end_of_chain(*base))
    }

    /// The periods whose states can be restored, oldest first. Each begins with a base.
    pub fn restorable_periods(&self) -> Vec<Period> {
        let mut periods: Vec<Period> = Vec::new();
        for &base in &self.bases {
            match periods.last_mut() {
                Some(last) if base.position <= last.end.position => last.end = last.end.max(base),
                _ => periods.push(Period { start: base, end: self.end_of_chain(base) }),
            }
        }
        periods
    }

    /// The periods whose states cannot be restored, except for the time before the first base.
    pub fn gaps(&self) -> Vec<Period> {
        let covered = self.restorable_periods();
        let ends = covered.iter().skip(1).map(|period| period.start).chain(self.segments.last().map(|last| last.end));
        let gaps = covered.iter().zip(ends).map(|(before, end)| Period { start: before.end, end });
        gaps.filter(|gap| gap.start.position < gap.end.position).collect()
    }

    /// The plan that restores the state at `until`. If `until` is `None`, the plan restores the newest state, and
    /// planning fails if a gap separates the newest segments from the newest base.
    pub fn plan(&self, until: Option<ReplayLimit>) -> Result<Plan, NotRestorable> {
        let (first, end) = self.bases.first().zip(self.end()).ok_or(NotRestorable::NoBase)?;
        let gap_at = |point| self.gaps().into_iter().find(|gap| gap.start == point).map(NotRestorable::Gap);
        let until = match (until, gap_at(end)) {
            (None, Some(gap)) => return Err(gap),
            (until, _) => until.unwrap_or(ReplayLimit::Revision(end.revision)),
        };
        let base = *self.bases.iter().rfind(|base| until.reaches(**base)).ok_or(NotRestorable::BeginsAt(*first))?;
        let period =
            self.restorable_periods().into_iter().rfind(|period| period.start <= base).expect("each base is covered");
        if !until.is_complete_at(period.end) {
            return Err(gap_at(period.end).unwrap_or(NotRestorable::EndsAt(end)));
        }
        Ok(self.plan_from(base, until))
    }

    /// The plan that replays the changes from `base` on. If there is a gap before `until`, the plan ends at the gap.
    pub fn plan_from(&self, base: Point, until: ReplayLimit) -> Plan {
        let mut reached = base;
        let mut segments = Vec::new();
        for segment in self.segments_from(base) {
            if until.reaches(reached) && segment.end.position > reached.position {
                segments.push(segment);
            }
            reached = segment.end;
        }
        Plan { cluster: self.cluster, base, segments, until }
    }

    /// The newest base, and the segments that continue it.
    pub(super) fn newest_objects(&self) -> impl Iterator<Item = Object> {
        let objects =
            |base: &Point| [Object::Base(*base)].into_iter().chain(self.segments_from(*base).map(Object::Segment));
        self.bases.last().into_iter().flat_map(objects)
    }

    /// An object that is not needed to restore any state from `base` on. Bases are returned before segments, so that an
    /// interrupted pruning leaves no gap.
    pub(super) fn superseded_by(&self, base: Point) -> Option<Object> {
        let older_base = self.bases.first().filter(|first| **first < base).copied().map(Object::Base);
        older_base.or(self.segments.first().filter(|segment| segment.end <= base).copied().map(Object::Segment))
    }
}
