//! The model of the protocol's proof, as it applies to one simulated run: the model's state, the values of its sorts
//! (types), and the meaning of its fixed symbols (the functions and relations that no action changes).

use super::{CheckResult, StepCounts};
use crate::oracles::ghost::epochs::Epochs;
use iosdb_core::{
    Change, Configuration, DataDirectoryId, Digest, Epoch, Index, NodeId, NodeSet, View, journal::EnteredEpoch,
};
use iosdb_proof::{
    eval::{Interpretation, Program, Row, State, Value},
    model::{SortId, SymbolId},
};
use std::{collections::BTreeMap, sync::LazyLock};

macro_rules! actions {
    ($($name:ident = $signature:literal,)*) => {
        #[derive(Clone, Copy, Debug)]
        pub enum Action { $($name,)* }
        const SIGNATURES: &[&str] = &[$($signature,)*];
    };
}

// No trace event supplies a parameter that is written as `_`. The evaluator searches for a value of that parameter that
// satisfies the action's guards.
actions! {
    Campaign = "campaign(v, k)",
    Promise = "promise(m, v)",
    Report = "report(m, v, i, u, b)",
    ReportNewest = "report_newest(m, v, i, u)",
    ReportEmpty = "report_empty(m, v, i)",
    ReportEnd = "report_end(m, v, h)",
    Lead = "lead(v, c, h)",
    Pick = "pick(v, i, _, b)",
    PickNothing = "pick_nothing(v, i)",
    Propose = "propose(v, j, b)",
    Delegate = "delegate(v, i)",
    Accept = "accept(m, v, i, b)",
    Count = "count(n, v, i, b)",
    CommitChosen = "commit_chosen(m, _, i, _, b)",
    CommitByIndex = "commit_by_index(m, v, i, b)",
    CommitRecovered = "commit_recovered(v, i, b)",
    Fetch = "fetch(m, _, i, b)",
    ExtendPrefix = "extend_prefix(m, c, i, b)",
    RaiseCommitIndex = "raise_commit_index(v, c, i)",
    Install = "install(m, _, c)",
    Compact = "compact(m, c)",
    RestartIncomplete = "restart_incomplete(m)",
    Doubt = "doubt(m, i)",
    LoseRecord = "lose_record(m, i, u)",
    AnswerRepair = "answer_repair(m, v, c)",
    SetRepairTarget = "set_repair_target(m, v, c, k)",
    FinishRepair = "finish_repair(m, c)",
    Enter = "enter(m, f, k, j)",
    BeginRead = "begin_read(r)",
    NoteReadIndex = "note_read_index(r, v, h, j)",
    Acknowledge = "acknowledge(r, m, v)",
    ConfirmLeaderRead = "confirm_leader_read(r, v, _)",
    ReportHighWater = "report_high_water(r, m, h)",
    RaiseHighWater = "raise_high_water(r, m, _, h)",
    ConfirmQuorumRead = "confirm_quorum_read(r, n, e, h)",
    AnswerRead = "answer_read(r, m, _, c, j)",
    Grant = "grant(m, v)",
    ExpireAtLeader = "expire_at_leader(v, m)",
    ExpireAtMember = "expire_at_member(m, v)",
    Resign = "resign(v)",
    Release = "release(m, v)",
    ConfirmLeaseRead = "confirm_lease_read(r, v, _)",
}

static PROGRAM: LazyLock<Program> = LazyLock::new(|| {
    let model = iosdb_proof::parser::parse(iosdb_proof::PROTOCOL);
    model.and_then(|model| Program::new(model, SIGNATURES)).expect("the signatures are those of the model")
});

pub fn action_names() -> impl Iterator<Item = &'static str> {
    (0..SIGNATURES.len()).map(|action| PROGRAM.signature(action).0)
}

/// The model represents a view as `round * NODE_LIMIT + node`. It represents a member as `disk * NODE_LIMIT + node`,
/// where `disk` numbers the data directories of that node from 0.
const NODE_LIMIT: Value = NodeId::LIMIT as Value;

pub fn view_value(view: View) -> Value {
    view.round * NODE_LIMIT + Value::from(view.node.0)
}

fn node_of(value: Value) -> NodeId {
    NodeId((value % NODE_LIMIT) as u8)
}

fn view_of(value: Value) -> View {
    View { round: value / NODE_LIMIT, node: node_of(value) }
}

/// Stands for no member. It is the owner of a view whose node has no vote in the view's epoch.
const NO_MEMBER: Value = Value::MAX;

/// A minimal quorum. Supersets are left out, because they would not change the result of any guard.
#[derive(Debug)]
struct Quorum {
    epoch: Value,
    phase: u8,
    nodes: NodeSet,
}

#[derive(Debug)]
struct Voters {
    window: u64,
    /// For each node id, the member (one data directory of that node) that holds the node's vote.
    members: [Value; NODE_LIMIT as usize],
}

/// Evaluates a fixed symbol of the model for a row of arguments.
type SymbolEvaluator = fn(&Cluster, &Row) -> Value;

fn symbol_evaluator(symbol: &str) -> SymbolEvaluator {
    match symbol {
        "owner" => |cluster, &[v, ..]| cluster.owner(view_of(v)),
        "epoch_of" => |_, &[v, ..]| view_of(v).epoch().0.into(),
        "phase1" => |cluster, &[q, e, ..]| cluster.is_quorum(q, e, 1).into(),
        "phase2" => |cluster, &[q, e, ..]| cluster.is_quorum(q, e, 2).into(),
        "in" => |cluster, &[m, q, ..]| {
            let Quorum { epoch, nodes, .. } = cluster.quorums[q as usize];
            (nodes.contains(node_of(m)) && cluster.voter(epoch, node_of(m)) == m).into()
        },
        "is_change" => |cluster, &[b, e, ..]| {
            cluster.epochs.epoch_begun_by(Digest(b)).is_some_and(|epoch| Value::from(epoch.0) == e + 1).into()
        },
        "zero" => |cluster, _| cluster.base_index().0,
        "next" => |_, &[i, j, ..]| (j == i + 1).into(),
        "in_window" => |cluster, &[e, i, j, ..]| (j <= i + cluster.window(e)).into(),
        "window_apart" => |cluster, &[e, i, j, ..]| (j >= i + cluster.window(e)).into(),
        _ => panic!("the symbol {symbol} has no meaning in the simulator"),
    }
}

/// The fixed part of the model, such as the voters and quorums of each epoch. It becomes known gradually during a run,
/// and a known part never changes.
#[derive(Debug)]
pub struct Cluster {
    /// One entry for each symbol of the model; `None` for a symbol that belongs to the state.
    symbol_evaluators: Vec<Option<SymbolEvaluator>>,
    epochs: Epochs,
    voters: Vec<Voters>,
    quorums: Vec<Quorum>,
    disks: BTreeMap<(NodeId, DataDirectoryId), Value>,
    members: Vec<Value>,
    /// The indexes from `zero` to the highest commit index. No action enumerates higher ones.
    indexes: Vec<Value>,
    /// The positions in `quorums`.
    quorum_values: Vec<Value>,
    /// The epochs from 0 to the highest one that an operator has requested.
    epoch_values: Vec<Value>,
}

impl Interpretation for Cluster {
    fn apply(&self, symbol: SymbolId, arguments: &Row) -> Value {
        self.symbol_evaluators[symbol].expect("only fixed symbols are interpreted, and each has a meaning")(
            self, arguments,
        )
    }

    fn values(&self, sort: SortId) -> &[Value] {
        match PROGRAM.model().sorts[sort].name.as_str() {
            "member" => &self.members,
            "quorum" => &self.quorum_values,
            "epoch" => &self.epoch_values,
            "index" => &self.indexes,
            other => panic!("a guard enumerates the sort {other}"),
        }
    }
}

impl Cluster {
    fn new(genesis: &Configuration) -> Self {
        let symbols = PROGRAM.model().symbols.iter();
        let mut cluster = Self {
            symbol_evaluators: symbols
                .map(|symbol| (!symbol.is_state).then(|| symbol_evaluator(&symbol.name)))
                .collect(),
            epochs: Epochs::new(genesis),
            voters: Vec::new(),
            quorums: Vec::new(),
            disks: BTreeMap::new(),
            members: genesis.members().iter().map(|node| node.0.into()).collect(),
            indexes: vec![0],
            quorum_values: Vec::new(),
            epoch_values: vec![0],
        };
        cluster.add_last_epoch();
        cluster
    }

    pub fn begin_from_backup(&mut self, base: Index) {
        self.indexes = vec![base.0];
    }

    /// The index after which the log begins: 0, or the last index of the backup that the cluster was restored from.
    pub fn base_index(&self) -> Index {
        Index(self.indexes[0])
    }

    pub fn highest_commit_index(&self) -> Index {
        self.base_index().plus(self.indexes.len() as u64 - 1)
    }

    pub fn on_change_requested(&mut self, change: &Change) {
        self.epochs.on_change_requested(change);
        self.epoch_values.extend(self.epoch_values.len() as Value..=change.epoch.0.into());
    }

    /// Called when a member's commit index reaches this batch, which may reveal the next epoch.
    pub fn on_commit_index(&mut self, index: Index, digest: Digest) {
        if index > self.highest_commit_index() {
            self.indexes.push(index.0);
            self.epochs.on_chosen(index, digest);
            if self.epochs.last() == Epoch(self.voters.len() as u32) {
                self.add_last_epoch();
            }
        }
    }

    fn add_last_epoch(&mut self) {
        let epoch = self.voters.len() as Value;
        let range = self.epochs.last_range().clone();
        let mut members = [NO_MEMBER; _];
        for (position, node) in range.spec.members.iter().enumerate() {
            let directory_id = range.disks.get(position);
            members[usize::from(node.0)] =
                directory_id.map_or(node.0.into(), |directory_id| self.member(*node, *directory_id));
        }
        self.voters.push(Voters { window: range.spec.window, members });
        let all: NodeSet = range.spec.members.iter().copied().collect();
        for phase in [1, 2] {
            let holds = |nodes| {
                if phase == 1 { range.quorums.is_phase1_quorum(nodes) } else { range.quorums.is_phase2_quorum(nodes) }
            };
            let minimal = all.subsets().filter(|set| holds(*set) && set.iter().all(|node| !holds(set.without(node))));
            self.quorums.extend(minimal.map(|nodes| Quorum { epoch, phase, nodes }));
        }
        self.quorum_values = (0..self.quorums.len() as Value).collect();
    }

    /// Whether a member has entered `epoch` with the configuration that the model has for that epoch. The proof assumes
    /// that an epoch has the same configuration at all members.
    pub fn agrees_with(&self, epoch: Epoch, entered: &EnteredEpoch) -> bool {
        self.epochs.range_of(epoch).is_ok_and(|range| range.spec == entered.spec && range.disks == entered.disks)
    }

    /// The value that stands for this data directory in the model, where each directory is a separate member.
    pub fn member(&mut self, node: NodeId, directory_id: DataDirectoryId) -> Value {
        let earlier_directories = self.disks.keys().filter(|(other, _)| *other == node).count() as Value;
        let member =
            *self.disks.entry((node, directory_id)).or_insert(earlier_directories * NODE_LIMIT + Value::from(node.0));
        if !self.members.contains(&member) {
            self.members.push(member);
        }
        member
    }

    pub fn owner(&self, view: View) -> Value {
        self.voter(view.epoch().0.into(), view.node)
    }

    pub fn has_leases(&self, epoch: Epoch) -> bool {
        self.epochs.range_of(epoch).is_ok_and(|range| range.lease().is_some())
    }

    pub fn window(&self, epoch: Value) -> u64 {
        self.voters[epoch as usize].window
    }

    fn voter(&self, epoch: Value, node: NodeId) -> Value {
        self.voters.get(epoch as usize).map_or(NO_MEMBER, |voters| voters.members[usize::from(node.0)])
    }

    fn is_quorum(&self, quorum: Value, epoch: Value, phase: u8) -> bool {
        let quorum = &self.quorums[quorum as usize];
        (quorum.epoch, quorum.phase) == (epoch, phase)
    }
}

/// The model's state in one run. An action changes the state only if the action's guards hold. So the state is always
/// a reachable state of the proved model, even if events are mapped to the wrong actions.
#[derive(Debug)]
pub struct Model {
    pub cluster: Cluster,
    state: State<'static>,
    counts: [u64; SIGNATURES.len()],
}

impl Model {
    pub fn new(genesis: &Configuration) -> Self {
        Self { cluster: Cluster::new(genesis), state: State::initial(&PROGRAM), counts: [0; _] }
    }

    /// Performs an action that corresponds to a trace event. A failed guard is a violation.
    pub fn step(&mut self, action: Action, arguments: &[Value]) -> CheckResult {
        self.perform(action, arguments).map_err(|guard| {
            let (name, parameters) = PROGRAM.signature(action as usize);
            let variables = parameters.iter().map(|parameter| &PROGRAM.model().variables[*parameter]);
            let texts = variables
                .zip(arguments)
                .map(|(variable, value)| format!("{}={}", variable.name, text(variable.sort, *value)));
            format!("breaks the guard {name}.{guard} of the model ({})", texts.collect::<Vec<_>>().join(", "))
        })
    }

    /// Performs an action that has no trace event, if the action's guards hold. A failed guard is not a violation here,
    /// but a later step that relies on the action then fails.
    pub fn try_step(&mut self, action: Action, arguments: &[Value]) -> bool {
        self.perform(action, arguments).is_ok()
    }

    fn perform(&mut self, action: Action, arguments: &[Value]) -> Result<(), &'static str> {
        self.state.step(&self.cluster, action as usize, arguments).map(|()| self.counts[action as usize] += 1)
    }

    /// The rows of a relation that begin with `prefix`, in ascending order.
    pub fn rows(&self, relation: &str, prefix: &[Value]) -> Vec<Row> {
        self.state.rows(relation, prefix).collect()
    }

    /// The highest value that follows `prefix` in a relation.
    pub fn highest(&self, relation: &str, prefix: &[Value]) -> Option<Value> {
        self.state.rows(relation, prefix).next_back().map(|row| row[prefix.len()])
    }

    pub fn holds(&self, relation: &str, arguments: &[Value]) -> bool {
        self.state.rows(relation, arguments).next().is_some()
    }

    pub fn counts(&self) -> StepCounts {
        StepCounts { actions: action_names().zip(self.counts).collect(), ..StepCounts::default() }
    }
}

/// Formats a value of the model for the text of a violation.
fn text(sort: SortId, value: Value) -> String {
    match PROGRAM.model().sorts[sort].name.as_str() {
        "member" => node_of(value).to_string(),
        "view" => view_of(value).to_string(),
        "batch" => Digest(value).to_string(),
        _ => value.to_string(),
    }
}
