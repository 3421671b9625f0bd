//! Checks whether a member can write to its data directory, and whether it recovers by itself.

use super::{Problem, Subject, advice::replace, problem};
use crate::{members::leader_of, shell_commands::quoted};
use ios_core::message::{Report, Storage};

pub(super) fn takes_no_writes(subject: &Subject<'_>) -> Option<Problem> {
    let data = subject.data();
    match &subject.report.host.storage {
        Storage::Writable => None,
        Storage::Full => problem(
            "its disk is full, so it stores nothing new",
            format!("delete other files on the disk of {data}: the member continues by itself"),
        ),
        Storage::ReadOnly => problem(
            "its file system is read-only, so it stores nothing",
            format!(
                "find the reason in the system's log (`dmesg`), then mount the disk of {data} writable: the member \
                     continues by itself"
            ),
        ),
        Storage::Silent => problem(
            "its file system does not answer",
            format!("check the disk or the file server of {data}: the member continues by itself"),
        ),
        Storage::Shortage(what) => problem(
            format!("the system refuses to write its files: {what}"),
            "stop other processes there, or raise the limits of this one: the member continues by itself",
        ),
        Storage::Denied(file) => problem(
            format!("it has no permission to write {file}, so it stores nothing new"),
            format!(
                "give {data} and all in it to the user of the member (`chown -R`), and let that user write there \
                 (`chmod -R u+rwX`): the member continues by itself"
            ),
        ),
        Storage::Gone(what) => {
            let put_back = format!("if {data} was moved or unmounted, put it back, and the member continues by itself");
            let next = if others_go_on(subject) {
                let mut next = replace(subject.member, subject.all);
                next.text = format!("{put_back}; {}", next.text);
                let stop = subject.member.start.as_ref().map(|start| start.launch.stop.clone());
                next.commands.splice(0..0, stop);
                next
            } else {
                format!(
                    "do not stop it: its memory may hold the last copy; {put_back}. Else save the data first: `ios ls \
                     --read stale --endpoints {} -o json`",
                    quoted(&subject.member.endpoint)
                )
                .into()
            };
            problem(format!("its data directory is gone ({what}): it answers reads and stores nothing"), next)
        }
    }
}

/// Whether another member leads and can write. It would not lead without a quorum that stores its writes.
fn others_go_on(subject: &Subject<'_>) -> bool {
    let leader = subject.status.cluster.and_then(|cluster| leader_of(subject.all, cluster));
    let report: Option<&Report> = leader.and_then(|leader| leader.answer.as_ref().ok());
    report.is_some_and(|report| report.host.storage == Storage::Writable)
}
