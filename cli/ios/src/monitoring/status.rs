//! `ios status`: a table of all members, followed by the first problem of each member.

use crate::{
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{format_duration, format_size, format_table, print_bytes, print_line},
};
use iosdb_admin::{
    diagnosis::{Diagnostic, last_resorts_section, merge_cluster_wide},
    doctor::{last_resorts_to_json, status_diagnostics},
    members::{PolledMember, is_embedded, placement, query_all, statuses},
};
use iosdb_core::{
    Index, Placement,
    message::{Report, Usage},
};
use serde_json::{Value, json};

pub fn run(global: &Global) -> Result<Exit, CommandError> {
    let members = query_all(&global.cluster())?;
    super::check_access(&members)?;
    super::report_relayed_members(global, &members)?;
    let diagnostics = status_diagnostics(&global.cluster(), &members);
    let report = StatusReport { members: &members, diagnostics: &diagnostics };
    match global.output.unwrap_or(Format::Table) {
        Format::Json => print_line(report.to_json())?,
        Format::Table => print_bytes(report.table(NARROW_COLUMN_COUNT).as_bytes())?,
        Format::Wide => print_bytes(report.table(HEADING.len()).as_bytes())?,
        Format::Simple => report.simple_lines().iter().try_for_each(print_line)?,
    };
    Ok(exit_code_of(&members, &diagnostics))
}

/// The exit code. Warnings do not affect it.
pub fn exit_code_of(members: &[PolledMember], diagnostics: &[Diagnostic]) -> Exit {
    if members.iter().all(|member| member.response.is_err()) {
        Exit::Unreachable
    } else if diagnostics.iter().any(|diagnostic| diagnostic.is_current) {
        Exit::Unhealthy
    } else {
        Exit::Ok
    }
}

const HEADING: [&str; 17] = [
    "NODE",
    "ADDRESS",
    "ROLE",
    "VIEW",
    "LEADER",
    "COMMITTED",
    "APPLIED",
    "LAG",
    "LOG END",
    "REVISION",
    "SESSIONS",
    "STATE HASH",
    "SYNC P99",
    "VERSION",
    "DATA",
    "QUOTA",
    "HISTORY",
];
/// Number of table columns that fit an 80-character terminal.
const NARROW_COLUMN_COUNT: usize = 8;
const ROLE_COLUMN: usize = 2;

struct StatusReport<'a> {
    members: &'a [PolledMember],
    diagnostics: &'a [Diagnostic],
}

impl StatusReport<'_> {
    /// The first diagnostic about the member at `position` in `members`.
    fn first_problem_of(&self, position: usize) -> Option<&Diagnostic> {
        self.diagnostics.iter().find(|diagnostic| diagnostic.member == Some(position))
    }

    fn placement(&self, member: &PolledMember) -> Option<Placement> {
        placement(self.members, member.node?)
    }

    fn problems(&self) -> impl Iterator<Item = Diagnostic> {
        let of_cluster = self.diagnostics.iter().filter(|diagnostic| diagnostic.member.is_none());
        // The members keep the order of the diagnosis, in which it is safe to follow the steps.
        let of_members = self.diagnostics.iter().filter(|diagnostic| {
            let first = diagnostic.member.and_then(|position| self.first_problem_of(position));
            first.is_some_and(|first| std::ptr::eq(first, *diagnostic))
        });
        merge_cluster_wide(of_cluster.chain(of_members).cloned()).into_iter()
    }

    /// A table of the first `column_count` columns, then the problems.
    fn table(&self, column_count: usize) -> String {
        let mut rows = self.rows();
        let mut heading = HEADING[..column_count].to_vec();
        let has_zones = self
            .members
            .iter()
            .any(|member| self.placement(member).is_some_and(|placement| placement.zone().is_some()));
        heading.extend(has_zones.then_some("ZONE"));
        let has_programs = is_embedded(self.members);
        heading.extend(has_programs.then_some("PROGRAM"));
        for (row, member) in rows.iter_mut().zip(self.members) {
            let placement = self.placement(member).unwrap_or_default();
            row.truncate(column_count);
            row[ROLE_COLUMN] = placement.qualify(&row[ROLE_COLUMN]);
            row.extend(has_zones.then(|| placement.zone().unwrap_or("-").to_owned()));
            row.extend(has_programs.then(|| match program_versions(member) {
                Some((own_version, cluster_version)) if own_version != cluster_version => {
                    format!("v{own_version}, acts as v{cluster_version}")
                }
                Some((own_version, _)) => format!("v{own_version}"),
                None => "?".to_owned(),
            }));
        }
        let mut text = format_table(&heading, &rows);
        if column_count < HEADING.len() {
            text.extend(self.memory_line());
        }
        self.problems().for_each(|diagnostic| text += &format!("\n{}\n", diagnostic.to_paragraph(self.members)));
        if let Some(last_resorts) = last_resorts_section(&Vec::from_iter(self.problems()), self.members) {
            text += &format!("\n{last_resorts}\n");
        }
        text
    }

    /// The memory of the data and of its history, at the member that has applied the most. The narrow table has no room
    /// for these columns.
    fn memory_line(&self) -> Option<String> {
        let reports = self.members.iter().filter_map(|member| member.response.as_ref().ok());
        let usage = &reports.max_by_key(|report| report.status.applied)?.usage;
        let [data, history] = [usage.state.used, usage.history.used].map(format_size);
        (usage.state.used + usage.history.used > 0)
            .then(|| format!("\nmemory: data {data} (quota {}), history {history}\n", format_quota(usage)))
    }

    /// How far a member's `applied` index is behind the highest commit index that any member reports.
    fn lag(&self, applied: Index) -> u64 {
        statuses(self.members).map(|status| status.commit_index.0.saturating_sub(applied.0)).max().unwrap_or(0)
    }

    fn rows(&self) -> Vec<Vec<String>> {
        self.members.iter().map(|member| self.row(member)).collect()
    }

    fn row(&self, member: &PolledMember) -> Vec<String> {
        let Ok(Report { status, host, usage, .. }) = &member.response else {
            let mut cells = vec![member.name(), member.endpoint.clone()];
            cells.resize(HEADING.len(), "?".to_owned());
            return cells;
        };
        vec![
            status.node.to_string(),
            member.endpoint.clone(),
            status.role.to_string(),
            status.view.to_string(),
            status.leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string()),
            status.commit_index.to_string(),
            status.applied.to_string(),
            self.lag(status.applied).to_string(),
            status.last_index.to_string(),
            status.revision.to_string(),
            status.sessions.to_string(),
            format!("{:016x}", status.state_hash),
            format_duration(host.sync_p99),
            host.version.clone(),
            format_size(usage.state.used),
            format_quota(usage),
            format_size(usage.history.used),
        ]
    }

    fn simple_lines(&self) -> Vec<String> {
        let name = |heading: &str| heading.to_lowercase().replace(' ', "_");
        let line = |member| {
            let mut fields: Vec<String> = HEADING
                .iter()
                .zip(self.row(member))
                .map(|(heading, cell)| format!("{}={cell}", name(heading)))
                .collect();
            fields.extend(
                self.placement(member)
                    .map(|placement| format!("member_role={} zone={}", placement.role, placement.zone)),
            );
            fields.extend(
                program_versions(member)
                    .map(|versions| format!("program={} cluster_program={}", versions.0, versions.1)),
            );
            fields.join(" ")
        };
        let problems = self.problems().map(|diagnostic| diagnostic.to_line(self.members));
        self.members.iter().map(line).chain(problems).collect()
    }

    fn to_json(&self) -> Value {
        let member_to_json = |(position, member): (usize, &PolledMember)| {
            let mut value = match &member.response {
                Ok(report) => self.report_to_json(report),
                Err(error) => json!({ "error": error.to_string() }),
            };
            value["address"] = member.endpoint.clone().into();
            value["member_role"] = self.placement(member).map(|placement| placement.role.name()).into();
            value["zone"] = self.placement(member).as_ref().and_then(Placement::zone).into();
            let problem = self.first_problem_of(position);
            value["problem"] = problem.map(|diagnostic| diagnostic.description.as_str()).into();
            value["next_step"] = problem.map(|diagnostic| diagnostic.next_step.as_str()).into();
            value["commands"] = problem.map(|diagnostic| diagnostic.commands.as_slice()).unwrap_or_default().into();
            value["last_resorts"] = last_resorts_to_json(problem.map(Diagnostic::last_resorts).unwrap_or_default());
            value
        };
        Value::from_iter(self.members.iter().enumerate().map(member_to_json))
    }

    fn report_to_json(&self, Report { status, host, usage, service_versions: program, .. }: &Report) -> Value {
        json!({
            "node": status.node.0,
            "incarnation": status.incarnation.0,
            "cluster": status.cluster.map(|cluster| cluster.to_string()),
            "role": status.role.name(),
            "view": status.view.to_string(),
            "leader": status.leader.map(|leader| leader.0),
            "members": status.members.iter().map(|node| node.0).collect::<Vec<_>>(),
            "reachable": status.reachable.iter().map(|node| node.0).collect::<Vec<_>>(),
            "committed": status.commit_index.0,
            "applied": status.applied.0,
            "lag": self.lag(status.applied),
            "log_end": status.last_index.0,
            "revision": status.revision.0,
            "state_hash": format!("{:016x}", status.state_hash),
            "sessions": status.sessions,
            "state_bytes": usage.state.used,
            "quota_bytes": Some(usage.state.limit).filter(|quota| *quota > 0),
            "history_bytes": usage.history.used,
            "log_time_ns": status.log_time.0,
            "entries_to_repair": status.unreadable_entries,
            "log_incomplete": status.log_incomplete,
            "sync_p99_ns": host.sync_p99.0,
            "uptime_ns": host.uptime.0,
            "version": host.version,
            "program": program.map(|(own, _)| own),
            "cluster_program": program.map(|(_, cluster)| cluster),
        })
    }
}

fn format_quota(usage: &Usage) -> String {
    if usage.state.limit == 0 { "none".to_owned() } else { format_size(usage.state.limit) }
}

/// For a member that is embedded in another program: the version of that program, and the version that the cluster
/// uses.
fn program_versions(member: &PolledMember) -> Option<(u32, u32)> {
    member.response.as_ref().ok()?.service_versions
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use iosdb_admin::{
        diagnosis::diagnose,
        sample::{member, unresponsive_member},
    };
    use iosdb_core::{NodeId, View};

    fn exit_code(members: &[PolledMember]) -> Exit {
        exit_code_of(members, &diagnose(members))
    }

    #[test]
    fn embedded_members_show_their_versions_and_get_a_hint_for_their_program() {
        let embedded =
            |id, own| PolledMember { start: None, ..member(id, |report| report.service_versions = Some((own, 1))) };
        let members = [embedded(0, 1), embedded(1, 2), PolledMember { start: None, ..unresponsive_member(2) }];
        expect![[r#"
            NODE  ADDRESS         ROLE      VIEW  LEADER  COMMITTED  APPLIED  LAG  PROGRAM
            n0    127.0.0.1:8080  leader    1.n0  n0      10         10       0    v1
            n1    127.0.0.1:8081  follower  1.n0  n0      10         10       0    v2, acts as v1
            n2    127.0.0.1:8082  ?         ?     ?       ?          ?        ?    ?

            error    n2 at 127.0.0.1:8082: it does not respond (refused)
                     start its program again, with `restart`

            LAST RESORT, only if the steps above cannot help. This can lose data.
                     n2 at 127.0.0.1:8082: if its data is lost, let it rejoin with an empty directory: start it with `join`
        "#]]
            .assert_eq(&StatusReport { members: &members, diagnostics: &diagnose(&members) }
                .table(NARROW_COLUMN_COUNT));
    }

    #[test]
    fn healthy_cluster_prints_only_the_table() {
        let members = [member(0, |_| ()), member(1, |_| ())];
        assert_eq!(exit_code(&members), Exit::Ok);
        let report = StatusReport { members: &members, diagnostics: &[] };
        expect![[r#"
            NODE  ADDRESS         ROLE      VIEW  LEADER  COMMITTED  APPLIED  LAG
            n0    127.0.0.1:8080  leader    1.n0  n0      10         10       0
            n1    127.0.0.1:8081  follower  1.n0  n0      10         10       0
        "#]]
        .assert_eq(&report.table(NARROW_COLUMN_COUNT));
        // The table fits 80 characters even with the long addresses and large counters of a long-running cluster.
        let long_running_member = |id| {
            let mut member = member(id, |report| {
                report.status.view = View { round: 1234, node: NodeId(2) };
                report.status.commit_index = Index(123_456_789);
                report.status.applied = report.status.commit_index;
            });
            member.endpoint = format!("192.168.100.{}:7200", 100 + id);
            member
        };
        let members = [long_running_member(0), long_running_member(1), long_running_member(2)];
        let table = StatusReport { members: &members, diagnostics: &[] }.table(NARROW_COLUMN_COUNT);
        assert!(table.lines().count() == 4 && table.lines().all(|line| line.trim_end().len() <= 80), "{table}");
        assert!(
            report.simple_lines()[1].starts_with("node=n1 address=127.0.0.1:8081 role=follower"),
            "{:?}",
            report.simple_lines()
        );
    }

    #[test]
    fn an_unreachable_cluster_is_not_reported_as_unhealthy() {
        assert_eq!(exit_code(&[unresponsive_member(0), unresponsive_member(1)]), Exit::Unreachable);
        let members = [unresponsive_member(0), member(1, |report| report.status.reachable = vec![NodeId(1)])];
        assert_eq!(exit_code(&members), Exit::Unhealthy);
        let report = StatusReport { members: &members, diagnostics: &diagnose(&members) };
        let table = report.table(NARROW_COLUMN_COUNT);
        let command = "start it again:\n           ios serve --id 0 --config /c/ios.toml --data /d/n0\n";
        assert!(table.contains(command), "{table}");
        assert_eq!(report.rows()[0][1..4], ["127.0.0.1:8080", "?", "?"]);
    }

    #[test]
    fn warnings_are_shown_but_do_not_change_the_exit_code() {
        let members = [member(0, |report| report.host.is_durable = false)];
        assert_eq!(exit_code(&members), Exit::Ok);
        let table = StatusReport { members: &members, diagnostics: &diagnose(&members) }.table(NARROW_COLUMN_COUNT);
        assert!(table.contains("warning  n0 at 127.0.0.1:8080") && table.contains("[unsafe]"), "{table}");
    }
}
