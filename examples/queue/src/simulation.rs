//! Simulates the queue with workers that acknowledge their jobs, sometimes too late.

use super::{Command, Reply};
use iosdb_embed::{Nanos, StateMachine, Time};
use iosdb_sim::{Applied, News, Random, Request, Simulation};
use std::collections::BTreeMap;

pub fn simulation<M>() -> Simulation
where
    M: StateMachine<Command = Command, Reply = Reply, Query = ()> + Send + Sync + 'static,
{
    let mut held = Vec::new();
    let worker = move |random: &mut Random, news: News<M>| {
        for (_, reply) in news.replies {
            if let Reply::Claimed(job) = reply {
                held.push((job.id, job.attempt));
            }
        }
        Request::Write(match random.below(6) {
            0 => return Request::Read(()),
            1 => Command::Push("job".into()),
            2 | 3 if !held.is_empty() => {
                let (id, attempt) = held.remove(0);
                Command::Ack { id, attempt }
            }
            _ => Command::Claim(Nanos::millis(*random.pick(&[1, 50, 2000]))),
        })
    };
    // The last attempt of each open job, and when it times out.
    let mut open = BTreeMap::<u64, (u64, Time)>::new();
    let check = move |applied: Applied<M>| {
        let now = applied.context.time;
        match (applied.command, applied.reply) {
            (_, Reply::Pushed(id)) => assert!(open.insert(id, (0, now)).is_none(), "an id repeats"),
            (Command::Claim(duration), Reply::Claimed(job)) => {
                let last = open.insert(job.id, (job.attempt, now + duration));
                assert!(
                    last.is_some_and(|(_, expiry)| expiry <= now),
                    "a job is claimed twice"
                );
            }
            (Command::Ack { id, attempt }, reply) => {
                let holds = open
                    .get(&id)
                    .is_some_and(|&(last, expiry)| last == attempt && now < expiry);
                assert!(holds == matches!(reply, Reply::Done), "an ack is misjudged");
                open.retain(|other, _| !holds || *other != id);
            }
            _ => assert!(
                open.values().all(|&(_, expiry)| now < expiry),
                "a job is withheld"
            ),
        }
    };
    Simulation::interactive(worker, check)
}

#[test]
fn each_job_has_one_worker_at_a_time() {
    simulation::<super::Queue>().check(0..5);
}
