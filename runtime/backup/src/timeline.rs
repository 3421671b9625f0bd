//! A restored cluster has a new id, and goes on in the same directory. The files of each cluster form a *timeline*.
//!
//! A restore records the old cluster among the *ancestors* of the state. A cluster belongs into a directory only if one of
//! its ancestors is there.

use iosdb_store::archive::{Catalog, Object, Period};
use std::collections::BTreeMap;

/// The catalogs of the bases and segments among `names`, oldest first. None of them is empty.
pub fn timelines(names: &[String]) -> Vec<Catalog> {
    let mut clusters = BTreeMap::<_, Vec<_>>::new();
    for (cluster, object) in names.iter().filter_map(|name| Object::parse(name)) {
        clusters.entry(cluster).or_default().push(object);
    }
    let mut timelines: Vec<_> = clusters.into_iter().map(|(cluster, it)| Catalog::new(cluster, it)).collect();
    timelines.sort_by_cached_key(|timeline| extent(timeline).start.time_of_day());
    timelines
}

/// From the end of the first object to the end of the last one, including any gaps.
pub fn extent(timeline: &Catalog) -> Period {
    let points = timeline.bases.iter().copied().chain(timeline.segments.iter().map(|segment| segment.end));
    let (start, end) = points.clone().min().zip(points.max()).expect("a timeline is not empty");
    Period { start, end }
}

/// Whether `later` may have replaced `earlier`. A cluster that ran beside the other one, as in a drill, has not.
pub fn continues(earlier: &Catalog, later: &Catalog) -> bool {
    let end = extent(earlier).end;
    let start = extent(later).start;
    end.revision < start.revision && end.time_of_day() <= start.time_of_day()
}
