//! The measurements of a performance study as tables: aligned text for people, CSV for scripts.

use super::{
    Part, Run, Study,
    findings::{Finding, gaps_in_timeouts},
    setup::{Fault, Setup},
};
use iosdb_core::Span;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Table {
    pub title: String,
    pub head: Vec<&'static str>,
    /// Each row has one cell per column.
    pub rows: Vec<Vec<String>>,
}

impl Table {
    /// Formats the table with aligned columns: text to the left, numbers to the right.
    pub fn text(&self) -> String {
        let lines = || std::iter::once(self.head.iter().map(ToString::to_string).collect()).chain(self.rows.clone());
        let width = |column: usize| lines().map(|cells: Vec<String>| cells[column].chars().count()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..self.head.len()).map(width).collect();
        let mut text = format!("{}\n", self.title);
        for cells in lines() {
            let mut line = String::new();
            for (column, (cell, width)) in cells.iter().zip(&widths).enumerate() {
                let padded =
                    if self.is_text(column) { format!("  {cell:<width$}") } else { format!("  {cell:>width$}") };
                line += &padded;
            }
            text += line.trim_end();
            text.push('\n');
        }
        text
    }

    /// Whether a column contains text rather than numbers.
    pub fn is_text(&self, column: usize) -> bool {
        let numeric = |cell: &str| cell.starts_with(|c: char| c.is_ascii_digit());
        !self.rows.iter().all(|cells| numeric(&cells[column]))
    }
}

/// All tables for which the study has data.
pub fn tables(study: &Study) -> Vec<Table> {
    let all = [grid(study), outages(study), followers(study)];
    all.into_iter().filter(|table| !table.rows.is_empty()).collect()
}

/// The text report: conditions, tables and findings.
pub fn text(study: &Study, findings: &[Finding]) -> String {
    let mut text = format!("{}\n\n", conditions(study));
    for table in tables(study) {
        text += &format!("{}\n", table.text());
    }
    text += "findings\n";
    for finding in findings {
        let verdict = if finding.holds { "holds" } else { "FAILS" };
        text += &format!("  {verdict}  {}: {}\n", finding.claim, finding.measured);
    }
    text + &format!("{} runs, digest {:016x}\n", study.runs.len(), study.digest())
}

/// The shared conditions of all runs, in prose.
pub fn conditions(study: &Study) -> String {
    let conditions = &study.plan.conditions;
    format!(
        "Each machine has an uplink and a downlink of {} kbit/s to a switch {} away, which carry all its traffic. \
         A disk operation takes about {}. Each of {} clients sends one put of {} bytes at a time. The batch size is \
         at most {}. Runs are measured for {} of virtual time, with seed {}.",
        conditions.bits_per_second / 1000,
        conditions.hop_latency,
        conditions.sync,
        conditions.clients,
        conditions.payload,
        conditions.batch,
        conditions.duration,
        study.plan.seed
    )
}

/// A time span in milliseconds.
pub fn millis(span: Span) -> f64 {
    span.0 as f64 / 1e6
}

/// The cost of a commit for each combination of cluster size, quorum size and mode.
fn grid(study: &Study) -> Table {
    let row = |Run { setup, figures, .. }: &Run| {
        let mut cells = cluster_cells(setup).to_vec();
        cells.push(format!("{:.1}", figures.throughput()));
        cells.extend(figures.latency.map(|latency| format!("{:.1}", millis(latency))));
        cells.push(format!("{:.2}", figures.per_commit(figures.messages)));
        cells.push(format!("{:.0}", figures.per_commit(figures.busiest_member_bytes)));
        cells.push(format!("{:.0}", figures.per_commit(figures.leader_sent_bytes)));
        cells.push(format!("{:.2}", figures.per_commit(figures.disk_operations)));
        cells
    };
    Table {
        title: "cost of a commit: commits per second and latency in ms; the last four columns are per commit: \
                messages between members, bytes in and out of the busiest member, bytes out of the leader, and disk \
                operations of all members"
            .to_string(),
        head: vec![
            "n",
            "Q2",
            "Q1",
            "mode",
            "commits/s",
            "p50",
            "p90",
            "p99",
            "messages",
            "busiest",
            "leader out",
            "syncs",
        ],
        rows: study.part(Part::Grid).map(row).collect(),
    }
}

/// The table cells that describe a cluster: n, Q2, Q1 and the mode.
fn cluster_cells(setup: &Setup) -> [String; 4] {
    let q1 = setup.nodes + 1 - setup.phase2_size;
    [setup.nodes.to_string(), setup.phase2_size.to_string(), q1.to_string(), setup.mode.name.to_string()]
}

fn outages(study: &Study) -> Table {
    let mut rows = Vec::new();
    for (run, gaps) in gaps_in_timeouts(study) {
        let mut cells = vec![run.setup.fault.name().to_string()];
        cells.extend(cluster_cells(&run.setup));
        cells.push(format!("{:.2}", gaps[gaps.len() / 2]));
        cells.push(format!("{:.2}", gaps[gaps.len() - 1]));
        cells.push(gaps.len().to_string());
        rows.push(cells);
    }
    Table {
        title: "the longest time for which clients get no answer after a failure of the leader, measured in \
                election timeouts"
            .to_string(),
        head: vec!["fault", "n", "Q2", "Q1", "mode", "median", "worst", "tries"],
        rows,
    }
}

fn followers(study: &Study) -> Table {
    let runs: Vec<&Run> = study.part(Part::Followers).collect();
    // The three runs of one cluster: healthy, with a dead follower, and with a slow one.
    let row = |triple: &[&Run]| {
        let p99 = |position: usize| millis(triple[position].figures.latency[2]);
        let mut cells = cluster_cells(&triple[0].setup).to_vec();
        cells.push(format!("{:.1}", p99(0)));
        for position in 1..triple.len() {
            cells.push(format!("{:.1}", p99(position)));
            cells.push(format!("{:.2}", p99(position) / p99(0)));
        }
        cells
    };
    assert!(runs.chunks(3).all(|triple| triple[0].setup.fault == Fault::None), "the healthy run comes first");
    Table {
        title: "99th percentile of latency in ms when one follower is dead or ten times slower; the columns named \
                times give the ratio to a healthy cluster"
            .to_string(),
        head: vec!["n", "Q2", "Q1", "mode", "healthy", "dead", "times", "slow", "times"],
        rows: runs.chunks(3).map(row).collect(),
    }
}

/// A CSV file with one line per run.
pub fn csv(study: &Study) -> String {
    let mut text = String::from(
        "part,n,q2,q1,mode,fault,seed,commits,measured_ns,commits_per_s,p50_ns,p90_ns,p99_ns,messages,\
         busiest_bytes,leader_out_bytes,syncs,longest_gap_ns,failed,elections\n",
    );
    for Run { part, setup, figures } in &study.runs {
        let [nodes, phase2_size, q1, mode] = cluster_cells(setup);
        let [p50, p90, p99] = figures.latency.map(|latency| latency.0);
        text += &format!(
            "{},{nodes},{phase2_size},{q1},{mode},\"{}\",{},{},{},{:.3},{p50},{p90},{p99},{},{},{},{},{},{},{}\n",
            part.name(),
            setup.fault.name(),
            setup.seed,
            figures.commits,
            figures.duration.0,
            figures.throughput(),
            figures.messages,
            figures.busiest_member_bytes,
            figures.leader_sent_bytes,
            figures.disk_operations,
            figures.longest_gap.0,
            figures.failed,
            figures.elections,
        );
    }
    text
}
