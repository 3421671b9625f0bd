//! `sim check`: checks histories for linearizability, whether they come from Ios or from another system.

use crate::{source::SeedArgs, workloads};
use clap::Args;
use iosdb_checker::{
    Verdict, decide,
    history::{
        History,
        foreign::{self, Format, Model},
    },
    picture, shrink_contradiction,
};
use iosdb_sim::{Counter, Oracle, internals::run_catching_panics};
use std::path::PathBuf;

const FORMATS: &str = r#"A history has one event on each line, in the order of time. An operation begins with `invoke`.
It ends with `ok`, with `fail` if it had no effect, or with `info` if its outcome is unknown.

json:
  {"event":"invoke","id":0,"process":0,"time":10,"request":[{"put":{"key":"k","value":"a"}}]}
  {"event":"info","id":0,"time":20}
  {"event":"invoke","id":1,"process":1,"time":30,"request":[{"get":{"key":"k"}}]}
  {"event":"ok","id":1,"time":40,"answers":[{"value":{"value":"a"}}]}

edn:
  {:process 0, :type :invoke, :f :write, :value 3}
  {:process 0, :type :ok, :f :write, :value 3}
  {:process 1, :type :invoke, :f :read, :value nil}
  {:process 1, :type :ok, :f :read, :value 3}

jepsen:
  INFO  jepsen.util - 0 :invoke :write 3
  INFO  jepsen.util - 0 :ok :write 3
  INFO  jepsen.util - 1 :invoke :cas [3 4]
  INFO  jepsen.util - 1 :ok :cas [3 4]"#;

#[derive(Args)]
#[command(after_help = FORMATS)]
pub struct CheckArgs {
    /// History files: Jepsen logs, EDN maps, or JSON lines
    #[arg(required_unless_present = "seed", conflicts_with_all = ["seed", "profile"])]
    files: Vec<PathBuf>,
    #[command(flatten)]
    seed: SeedArgs,
    /// The file format: jepsen, edn or json [default: detected]
    #[arg(long, value_parser = parse_format, conflicts_with = "seed")]
    format: Option<Format>,
    /// The data model: register, kv, kv-append, lock or transactions [default: detected]
    #[arg(long, value_parser = parse_model, conflicts_with = "seed")]
    model: Option<Model>,
    /// Print one JSON object per file
    #[arg(long, conflicts_with = "seed")]
    json: bool,
}

/// How many histories were illegal (not linearizable), and how many the checker could not decide.
#[derive(Default)]
pub struct VerdictCounts {
    pub illegal: usize,
    pub undecided: usize,
}

/// Checks every file. All files are read first, so that a misspelt name is reported before any check.
pub fn check(args: &CheckArgs, print: &dyn Fn(&str)) -> Result<VerdictCounts, String> {
    if args.seed.seed.is_some() {
        return check_seed(&args.seed, print);
    }
    let mut histories = Vec::new();
    for file in &args.files {
        let name = file.display();
        let bytes = std::fs::read(file).map_err(|error| format!("cannot read {name}: {error}"))?;
        let text = String::from_utf8(bytes).map_err(|error| {
            let before = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
            format!("{name}: line {line}: expected text in UTF-8, found other bytes")
        })?;
        let parsed = foreign::read(&text, args.format, args.model);
        histories.push(parsed.map_err(|error| format!("{name}: {error}"))?);
    }
    let mut counts = VerdictCounts::default();
    for (file, (history, model)) in args.files.iter().zip(&histories) {
        let (verdict, micros) = decide_timed(history);
        counts.illegal += usize::from(matches!(verdict, Verdict::Illegal(_)));
        counts.undecided += usize::from(matches!(verdict, Verdict::Unknown { .. }));
        let name = file.display().to_string();
        print(&if args.json {
            json_report(&name, *model, history, &verdict, micros)
        } else {
            text_report(&name, *model, history, &verdict, micros)
        });
    }
    Ok(counts)
}

/// Runs a seed and reports its linearizability verdict. If a violation of another oracle ends the run first, the
/// history is not checked, and counts as undecided.
fn check_seed(seed: &SeedArgs, print: &dyn Fn(&str)) -> Result<VerdictCounts, String> {
    let (name, scenario) = seed.load(None)?;
    let mut world = workloads::new_world();
    let outcome = run_catching_panics(&mut |scenario| world.run(scenario), &scenario);
    let is_decided = outcome.checks.get(Oracle::Linearizability) > 0 && outcome.counters.get(Counter::Undecided) == 0;
    let (verdict, counts) = match &outcome.violation {
        Some(violation) if violation.oracle == Oracle::Linearizability => {
            ("illegal", VerdictCounts { illegal: 1, undecided: 0 })
        }
        None if is_decided => ("ok", VerdictCounts::default()),
        _ => ("undecided", VerdictCounts { illegal: 0, undecided: 1 }),
    };
    let violation = outcome.violation.map_or(String::new(), |violation| format!("  VIOLATION of {violation}\n"));
    print(&format!("{name}: {verdict} ({} operations)\n{violation}", world.history().operations().len()));
    Ok(counts)
}

#[expect(clippy::disallowed_types, reason = "how long a verdict took is real time; no verdict depends on it")]
fn decide_timed(history: &History) -> (Verdict, u128) {
    let began = std::time::Instant::now();
    let verdict = decide(history);
    let micros = began.elapsed().as_micros();
    match verdict {
        // Shrinking the contradiction makes it easier to read. The reported time does not include this work.
        Verdict::Illegal(illegal) => (Verdict::Illegal(shrink_contradiction(history, illegal)), micros),
        verdict => (verdict, micros),
    }
}

fn text_report(name: &str, model: Model, history: &History, verdict: &Verdict, micros: u128) -> String {
    let operations = history.operations().len();
    let summary = format!("{}, {operations} operations", model.name());
    match verdict {
        Verdict::Ok { layer, .. } => format!("{name}: ok ({summary}, {layer}, {micros} us)\n"),
        Verdict::Unknown { reason } => format!("{name}: undecided ({summary}, {micros} us): {reason}\n"),
        Verdict::Illegal(illegal) => {
            let picture = picture::draw(history, &illegal.operations);
            let picture: String = picture.lines().map(|line| format!("    {line}\n")).collect();
            let layer = illegal.layer;
            let reason = illegal.describe(history).replace('\n', "\n  ");
            format!("{name}: illegal ({summary}, {layer}, {micros} us)\n  {reason}\n{picture}")
        }
    }
}

fn json_report(name: &str, model: Model, history: &History, verdict: &Verdict, micros: u128) -> String {
    let mut object = serde_json::json!({
        "file": name,
        "model": model.name(),
        "operations": history.operations().len(),
        "micros": micros as u64,
    });
    match verdict {
        Verdict::Ok { layer, .. } => {
            object["verdict"] = "ok".into();
            object["layer"] = layer.to_string().into();
        }
        Verdict::Unknown { reason } => {
            object["verdict"] = "undecided".into();
            object["why"] = reason.as_str().into();
        }
        Verdict::Illegal(illegal) => {
            object["verdict"] = "illegal".into();
            object["layer"] = illegal.layer.to_string().into();
            object["why"] = illegal.reason.as_str().into();
            object["contradiction"] = illegal.operations.clone().into();
        }
    }
    format!("{object}\n")
}

fn parse_format(text: &str) -> Result<Format, String> {
    let found = Format::ALL.into_iter().find(|format| format.name() == text);
    found.ok_or_else(|| format!("the known formats are {}", Format::ALL.map(Format::name).join(", ")))
}

fn parse_model(text: &str) -> Result<Model, String> {
    let found = Model::ALL.into_iter().find(|model| model.name() == text);
    found.ok_or_else(|| format!("the known models are {}", Model::ALL.map(Model::name).join(", ")))
}
