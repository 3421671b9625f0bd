//! Groups the files of an archive by cluster. A restored cluster has a new id, but continues to archive into the same
//! directory. The files of each cluster form a *timeline*.
//!
//! A restore records the old cluster among the *ancestors* of the state. A timeline is read by default only if it
//! is the only one, or if one of its ancestors is archived in the same directory.

use iosdb_store::archive::{Catalog, Object, Period};
use std::collections::BTreeMap;

/// The catalogs of the bases and segments among `names`, oldest first. None of them is empty.
pub fn timeline_catalogs(names: &[String]) -> Vec<Catalog> {
    let mut clusters = BTreeMap::<_, Vec<_>>::new();
    for (cluster, object) in names.iter().filter_map(|name| Object::parse(name)) {
        clusters.entry(cluster).or_default().push(object);
    }
    let mut timeline_catalogs: Vec<_> =
        clusters.into_iter().map(|(cluster, objects)| Catalog::new(cluster, objects)).collect();
    timeline_catalogs.sort_by_cached_key(|timeline| covered_period(timeline).start.wall_clock_time());
    timeline_catalogs
}

/// The period from the end of the first object to the end of the last one, including any gaps.
pub fn covered_period(timeline: &Catalog) -> Period {
    let points = timeline.bases.iter().copied().chain(timeline.segments.iter().map(|segment| segment.end));
    let (start, end) = points.clone().min().zip(points.max()).expect("a timeline is not empty");
    Period { start, end }
}

/// Whether `later` may have replaced `earlier`. This is false for a cluster that ran at the same time as the other one,
/// as in a restore drill.
pub fn may_succeed_timeline(earlier: &Catalog, later: &Catalog) -> bool {
    let end = covered_period(earlier).end;
    let start = covered_period(later).start;
    end.revision < start.revision && end.wall_clock_time() <= start.wall_clock_time()
}
