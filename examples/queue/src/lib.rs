//! A replicated job queue. A worker claims a job for a limited time, and waits for jobs without polling.

use iosdb_embed::{Client, Config, Context, Error, Member, Nanos, StateMachine, Time};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, env, io};

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Queue {
    last_id: u64,
    ready: BTreeMap<u64, Job>,
    /// The jobs that workers have claimed, each with the time at which its claim expires.
    claimed: BTreeMap<u64, (Job, Time)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Job {
    pub id: u64,
    /// Distinguishes the current claim from earlier ones that have expired.
    pub attempt: u64,
    pub body: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    Push(String),
    Claim(Nanos),
    Ack { id: u64, attempt: u64 },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    Pushed(u64),
    Claimed(Job),
    Empty,
    Done,
    TooLate,
}

impl StateMachine for Queue {
    const NAME: &str = "queue";
    type Command = Command;
    type Reply = Reply;
    type Query = ();
    /// The number of jobs that are ready.
    type QueryReply = usize;

    fn apply(&mut self, command: Command, context: &Context) -> Reply {
        match command {
            Command::Push(body) => {
                self.last_id += 1;
                let id = self.last_id;
                let attempt = 0;
                self.ready.insert(id, Job { id, attempt, body });
                Reply::Pushed(id)
            }
            Command::Claim(duration) => {
                self.ready
                    .pop_first()
                    .map_or(Reply::Empty, |(id, mut job)| {
                        job.attempt += 1;
                        let expiry = context.time + duration;
                        self.claimed.insert(id, (job.clone(), expiry));
                        Reply::Claimed(job)
                    })
            }
            Command::Ack { id, attempt } => match self.claimed.get(&id) {
                Some((job, _)) if job.attempt == attempt => {
                    self.claimed.remove(&id);
                    Reply::Done
                }
                _ => Reply::TooLate,
            },
        }
    }

    fn query(&self, (): ()) -> usize {
        self.ready.len()
    }

    fn deadline(&self) -> Option<Time> {
        self.claimed.values().map(|(_, until)| *until).min()
    }

    fn expire(&mut self, context: &Context) {
        let now = context.time;
        let late = self.claimed.extract_if(.., |_, (_, until)| *until <= now);
        self.ready.extend(late.map(|(id, (job, _))| (id, job)));
    }
}

/// Waits for a job. If another worker claims it first, waits again.
async fn take(queue: &Client<Queue>, duration: Nanos) -> Result<Reply, Error> {
    loop {
        queue.query_until_async((), |ready| *ready > 0).await?;
        if let job @ Reply::Claimed(_) = queue.propose_async(Command::Claim(duration)).await? {
            return Ok(job);
        }
    }
}

async fn run_line(queue: &Client<Queue>, line: &str) -> Result<Reply, Box<dyn std::error::Error>> {
    let command = match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["push", body] => Command::Push(body.into()),
        ["take", duration] => return Ok(take(queue, duration.parse::<Nanos>()?).await?),
        ["ack", id, attempt] => {
            let id = id.parse()?;
            let attempt = attempt.parse()?;
            Command::Ack { id, attempt }
        }
        _ => return Err("type push BODY, take 30s, or ack ID ATTEMPT".into()),
    };
    Ok(queue.propose_async(command).await?)
}

pub fn run() -> Result<(), Box<dyn std::error::Error>> {
    let id = env::args().nth(1).ok_or("usage: queue ID START")?.parse()?;
    let start = env::args().nth(2).unwrap_or_default().parse()?;
    let member = Member::<Queue>::start(&Config::load("ios.toml")?, id, format!("n{id}"), start)?;
    let tokio = tokio::runtime::Runtime::new()?;
    for line in io::stdin().lines() {
        let queue = member.clone();
        let line = line?;
        tokio.spawn(async move {
            match run_line(&queue, &line).await {
                Ok(reply) => println!("{reply:?}"),
                Err(error) => println!("{error}"),
            }
        });
    }
    Ok(member.wait()?)
}

#[cfg(any(test, feature = "simulation"))]
pub mod simulation;
