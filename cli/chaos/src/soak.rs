//! A soak: hours of load with few faults, to find resources that grow over time. Member [`SURVIVING_MEMBER`] is never
//! restarted.
//!
//! The amount of data is nearly steady after the first quarter of the run. So a member must not use much more of a
//! resource in the last quarter than in the second.

use crate::{
    files::{directory_size, list_directory},
    outcome::{RunError, ensure},
};
use iosdb::{exit::CommandError, output::format_table};
use iosdb_core::{Nanos, Time};
use iosdb_harness::{LocalCluster, MemberProcess};
use plotters::prelude::*;
use serde_json::{Map, Value, json};
use std::{error::Error, fs, path::Path, sync::mpsc::Receiver};

pub const SURVIVING_MEMBER: u8 = 0;
/// The number of faults in a soak. They are spread evenly over its duration.
pub const FAULTS_PER_RUN: u64 = 120;
const SAMPLES_PER_RUN: u64 = 720;
/// Growth is not checked in a shorter run, because the log has not yet reached its steady size.
const GROWTH_CHECK_DURATION_MIN: Nanos = Nanos::secs(3600);
/// The highest allowed ratio between a resource's median in the last quarter and in the second quarter.
const GROWTH_MAX: f64 = 1.25;

const RESOURCES: [&str; 4] = ["memory (RSS), MiB", "file descriptors", "threads", "data directory, MiB"];
/// Absolute growth that is allowed in addition, for each of [`RESOURCES`]. A leader has more client connections, and
/// thus more file descriptors, than a follower.
const GROWTH_ALLOWANCES: [f64; RESOURCES.len()] = [0.0, 20.0, 0.0, 0.0];
const MIB: f64 = (1 << 20) as f64;
/// Colours that people with colour blindness can tell apart (Okabe and Ito).
const COLOURS: [RGBColor; 3] = [RGBColor(0, 114, 178), RGBColor(230, 159, 0), RGBColor(0, 158, 115)];

/// A named line in the plot. Each point is a minute of the run and a value.
type Series = (String, Vec<(f64, f64)>);

#[derive(Clone, PartialEq, Debug)]
pub struct Summary {
    /// What was measured, with its median in each quarter of the run.
    medians: Vec<(String, [f64; 4])>,
    is_growth_checked: bool,
}

impl Summary {
    pub fn to_text(&self) -> String {
        let rows = self.medians.iter().map(|(name, medians)| {
            Vec::from_iter([name.clone()].into_iter().chain(medians.map(|median| format!("{median:.1}"))))
        });
        let remark = if self.is_growth_checked { "" } else { "growth is checked only in runs of at least an hour\n" };
        format_table(&["MEDIAN IN QUARTER", "1", "2", "3", "4"], &Vec::from_iter(rows)) + remark
    }

    pub fn to_json(&self) -> Value {
        let medians = Map::from_iter(self.medians.iter().map(|(name, medians)| (name.clone(), json!(medians))));
        json!({"medians": medians, "growth_judged": self.is_growth_checked})
    }
}

#[derive(Debug)]
pub struct ResourceRecorder {
    run_duration: Nanos,
    started_at: Time,
    next_sample_at: Time,
    /// For each of [`RESOURCES`], a line for each member.
    resources: [Vec<Series>; RESOURCES.len()],
    latency: [Series; 2],
}

impl ResourceRecorder {
    pub fn new(now: Time, length: Nanos, member_count: u8) -> Self {
        let resources = RESOURCES.map(|_| Vec::from_iter((0..member_count).map(|id| (format!("n{id}"), Vec::new()))));
        let latency = ["p50", "p99"].map(|name| (name.to_owned(), Vec::new()));
        Self { run_duration: length, started_at: now, next_sample_at: now, resources, latency }
    }

    /// Takes a sample, if one is due.
    pub fn observe(&mut self, now: Time, members: &LocalCluster, latencies: &Receiver<Nanos>) {
        if now < self.next_sample_at {
            return;
        }
        self.next_sample_at = now + Nanos(self.run_duration.0 / SAMPLES_PER_RUN).max(Nanos::secs(1));
        let minute = now.since(self.started_at).0 as f64 / Nanos::secs(60).0 as f64;
        for (id, member) in members.members().iter().enumerate() {
            // A member that is down has no sample.
            for (lines, value) in self.resources.iter_mut().zip(measure_resources(member).into_iter().flatten()) {
                lines[id].1.push((minute, value));
            }
        }
        let mut latencies = Vec::from_iter(latencies.try_iter());
        latencies.sort();
        for ((_, points), percent) in self.latency.iter_mut().zip([50, 99]) {
            points
                .extend(latencies.get(latencies.len() * percent / 100).map(|latency| (minute, latency.0 as f64 / 1e6)));
        }
    }

    /// Writes `soak.svg`, and returns the figures for the report.
    pub fn report(&self, root: &Path) -> Result<Summary, CommandError> {
        let written = self.plot().and_then(|svg| Ok(fs::write(root.join("soak.svg"), svg)?));
        written.map_err(|error| CommandError::system("write soak.svg", error))?;
        Ok(Summary {
            medians: self.medians_by_quarter().collect(),
            is_growth_checked: self.run_duration >= GROWTH_CHECK_DURATION_MIN,
        })
    }

    /// Fails if the survivor's use of a resource has grown too much. Latency is not checked, because it depends on what
    /// else the machine does.
    pub fn check_growth(&self) -> Result<(), RunError> {
        self.medians_by_quarter().zip(GROWTH_ALLOWANCES).try_for_each(|((name, [_, second, _, last]), allowance)| {
            let is_steady = self.run_duration < GROWTH_CHECK_DURATION_MIN || last <= second * GROWTH_MAX + allowance;
            ensure(is_steady, format!("{name} has grown from {second:.0} in the second quarter to {last:.0}"))
        })
    }

    /// The medians of the survivor's resources and of the latency, in each quarter of the run.
    fn medians_by_quarter(&self) -> impl Iterator<Item = (String, [f64; 4])> {
        let resources =
            RESOURCES.iter().zip(&self.resources).map(|(name, lines)| (*name, &lines[SURVIVING_MEMBER as usize]));
        resources.chain(self.latency.iter().map(|line| ("write latency, ms", line))).map(|(name, (line, points))| {
            let median = |quarter| {
                let points = &points[points.len() * quarter / 4..points.len() * (quarter + 1) / 4];
                let mut values = Vec::from_iter(points.iter().map(|(_, value)| *value));
                values.sort_by(f64::total_cmp);
                values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
            };
            (format!("{line} {name}"), [0, 1, 2, 3].map(median))
        })
    }

    fn plot(&self) -> Result<String, Box<dyn Error>> {
        let mut svg = String::new();
        let page = SVGBackend::with_string(&mut svg, (960, 1200)).into_drawing_area();
        page.fill(&WHITE)?;
        let minutes = self.next_sample_at.since(self.started_at).0 as f64 / Nanos::secs(60).0 as f64;
        let charts = RESOURCES.into_iter().zip(self.resources.iter().map(Vec::as_slice));
        let charts = charts.chain([("write latency, ms", &self.latency[..])]);
        for (area, (title, lines)) in page.split_evenly((RESOURCES.len() + 1, 1)).iter().zip(charts) {
            // Clip the y axis at twice the 90th percentile, because the spike of an election would flatten everything
            // else.
            let mut values = Vec::from_iter(lines.iter().flat_map(|(_, points)| points).map(|(_, value)| *value));
            values.sort_by(f64::total_cmp);
            let top = values.get(values.len() * 9 / 10).map_or(1.0, |value| value * 2.0);
            let mut builder = ChartBuilder::on(area);
            builder.margin(12).x_label_area_size(36).y_label_area_size(64);
            let mut chart = builder.build_cartesian_2d(0.0..minutes, 0.0..top)?;
            chart.configure_mesh().max_light_lines(0).x_desc("minutes").y_desc(title).draw()?;
            for ((name, points), colour) in lines.iter().zip(COLOURS.into_iter().cycle()) {
                let drawn = chart.draw_series(LineSeries::new(points.iter().map(|(x, y)| (*x, y.min(top))), colour))?;
                drawn.label(name).legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], colour));
            }
            chart.configure_series_labels().position(SeriesLabelPosition::UpperLeft).background_style(WHITE).draw()?;
        }
        page.present()?;
        drop(page);
        Ok(svg)
    }
}

/// The member's use of each of [`RESOURCES`].
fn measure_resources(member: &MemberProcess) -> Option<[f64; RESOURCES.len()]> {
    let process = Path::new("/proc").join(member.pid()?.as_raw_nonzero().to_string());
    let status = fs::read_to_string(process.join("status")).ok()?;
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
    let descriptors = list_directory(&process.join("fd")).ok()?.len();
    let memory_kib: f64 = field("VmRSS:")?;
    let disk = directory_size(&member.data).ok()?;
    Some([memory_kib / 1024.0, descriptors as f64, field("Threads:")?, disk as f64 / MIB])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leak_is_a_violation_but_a_warm_up_is_not() {
        let verdict = |descriptors: fn(f64) -> f64| {
            let mut recorder = ResourceRecorder::new(Time::ZERO, Nanos::secs(7200), 3);
            let minutes = || (0..120).map(f64::from);
            recorder.resources.iter_mut().for_each(|lines| lines[0].1.extend(minutes().map(|minute| (minute, 9.0))));
            recorder.resources[1][0].1 = minutes().map(|minute| (minute, descriptors(minute))).collect();
            format!("{:?}", recorder.check_growth())
        };
        assert_eq!(verdict(|minute| 40.0 + minute.min(30.0)), "Ok(())");
        assert!(verdict(|minute| 40.0 + minute).contains("n0 file descriptors has grown from 85"));
    }
}
