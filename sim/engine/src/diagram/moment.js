// ---- The selected point in time: the slider, the state of the members at that time, and the timeline and scenario
// beside the diagram.
const SLIDER_STEPS = 10000;
const COLUMNS_MAX = 40;
const PLAYED_HEIGHT_PER_SECOND = 70;
const DOWN = ["not started", "no power", "crashed", "stopped"];
const editor = byId("scenario");
let memberRows = [];
let storyRows = [];
let firstCommits = new Map();
let loss = null;
let shownChanges = -1;
let playing = 0;

const memberNames = () => data.lanes.filter((lane) => !lane.client).map((lane) => lane.name);
const listOf = (members) => new Intl.ListFormat("en-GB").format([...new Set(members)].sort().map(laneName));
const requestsOf = (batch) => data.timeline.batches[batch] || ["(never written)"];
const isRequest = (text) => !text.startsWith("(");
/// Timelines and scenarios count in microseconds, so a point in time includes the rest of its microsecond.
const endOfMicrosecond = (time) => Math.floor(time / 1000) * 1000 + 999;

function batchLabel(batch) {
  const all = requestsOf(batch);
  return (all.find(isRequest) || all[0]) + (all.length > 1 ? ` +${all.length - 1}` : "");
}

function membersAt(time) {
  const members = memberNames().map(() => ({ role: [DOWN[0], ""], snapshot: 0, log: new Map(), keys: new Map() }));
  for (const change of data.timeline.changes) {
    if (change.at > time) break;
    const member = members[change.member];
    if (change.entry) member.log.set(...change.entry);
    else if (change.key) member.keys.set(...change.key);
    else if (change.role) member.role = change.role;
    else member.snapshot = change.snapshot;
  }
  return members;
}

const entryChanges = () =>
  data.timeline.changes
    .filter((change) => change.entry)
    .map(({ at, member, entry: [index, entry] }) => ({ at, member, index, ...entry }));

/// The members that have a batch in their log at a time.
function holders({ index, batch }, time, wanted = () => true) {
  return membersAt(time).flatMap(({ log }, member) => {
    const entry = log.get(index);
    return entry && entry.batch === batch && !entry.lost && wanted(entry) ? [member] : [];
  });
}

/// Finds the first commit at each index, and whether that batch was later replaced, lost by all who had it, or missed
/// by a new leader.
function findCommits() {
  firstCommits = new Map();
  const copies = new Map();
  for (const change of entryChanges()) {
    const { index, batch, member } = change;
    const key = index + batch;
    if (!copies.has(key)) copies.set(key, new Set());
    copies.get(key)[change.lost ? "delete" : "add"](member);
    if (change.committed && !firstCommits.has(index)) firstCommits.set(index, { ...change, losses: [] });
    const first = firstCommits.get(index);
    if (!first || first.rival || data.verdict.ok) continue;
    if (batch !== first.batch && change.committed) first.rival = change;
    if (batch === first.batch && change.lost) first.losses.push(change);
    const isGone = () => !copies.get(key).size && membersAt(change.at).every(({ snapshot }) => snapshot < index);
    if (first.rival || (batch === first.batch && isGone())) first.lostAt ??= change.at;
  }
  const elections = data.marks.filter((mark) => mark.what === "leads" && !data.verdict.ok);
  for (const first of firstCommits.values()) {
    const view = data.views.indexOf(first.view);
    first.election = elections.find(
      (election) => election.at > first.at && view >= 0 && election.view > view && election.index < first.index,
    );
    if (first.election) first.lostAt = Math.min(first.lostAt ?? Infinity, first.election.at);
  }
  const lost = [...firstCommits.values()].filter((first) => first.lostAt !== undefined);
  loss = lost.find((first) => requestsOf(first.batch).some(isRequest)) || lost[0];
}

/// The steps by which a committed batch was lost, as pairs of time and sentence.
function stepsOfLoss() {
  const { at, member, index, batch, losses, rival, election } = loss;
  const holdersAtCommit = holders(loss, at);
  const durable = holders(loss, at, (entry) => entry.durable);
  const steps = [
    [
      at,
      `${laneName(member)} commits the write at index ${indexName(index)}. ` +
        `It is in the log of ${listOf(holdersAtCommit)}` +
        (holdersAtCommit.length < memberNames().length ? " only" : "") +
        (durable.length === holdersAtCommit.length
          ? "."
          : durable.length
            ? `, and was synced to disk by ${listOf(durable)}.`
            : ", but no disk has synced it."),
    ],
  ];
  const acknowledged = data.operations.find(
    (operation) =>
      operation.how === "done" &&
      operation.from <= at &&
      at <= operation.to &&
      requestsOf(batch).includes(operation.asked),
  );
  if (acknowledged)
    steps.push([acknowledged.to, `Client ${laneName(acknowledged.lane)} gets the reply “${acknowledged.answer}”.`]);
  for (const time of new Set(losses.map((change) => change.at))) {
    const losers = losses.filter((change) => change.at === time);
    const loserNames = listOf(losers.map((change) => change.member));
    const left = holders(loss, time);
    const isOff = membersAt(time)[losers[0].member].role[0] === "no power";
    steps.push([
      time,
      (isOff && !losers[0].durable
        ? `The power fails at ${loserNames}, which erases the unsynced write. `
        : `The write disappears from the disk of ${loserNames}. `) +
        (left.length ? `A copy remains at ${listOf(left)}.` : "No copy is left."),
    ]);
  }
  if (election) {
    const voters = data.messages
      .filter(
        (message) =>
          data.kinds[message.kind].name === "Promise" &&
          message.view === election.view &&
          message.ends.some((end) => end.how === "taken" && end.at <= election.at),
      )
      .map((message) => message.from)
      .concat(election.lane);
    steps.push([
      election.at,
      `${laneName(election.lane)} is elected by ${listOf(voters)}, and its log lacks the write.` +
        (voters.some((voter) => holdersAtCommit.includes(voter)) ? "" : " The two quorums have no member in common."),
    ]);
  }
  if (rival) steps.push([rival.at, `${laneName(rival.member)} commits “${batchLabel(rival.batch)}” instead.`]);
  return steps.sort((a, b) => a[0] - b[0]);
}

function sentence(parent, time, text, type = "") {
  const row = button("", parent, "moment", () => {
    pause();
    showArrows(endOfMicrosecond(time));
  });
  row.className = "sentence " + type;
  element("time", type === "summary" ? "" : clock(time), row);
  element("span", text, row);
  return row;
}

function setUpStory() {
  const { ok, time, text, oracle } = data.verdict;
  const explanation = byId("why");
  const story = byId("story");
  explanation.replaceChildren();
  explanation.hidden = ok;
  if (!ok) {
    element("h2", loss ? `How “${batchLabel(loss.batch)}” was lost` : "What went wrong", explanation);
    for (const step of loss ? stepsOfLoss() : []) sentence(explanation, ...step);
    sentence(explanation, time, text, "violated");
  }
  story.replaceChildren();
  const last = { at: data.ended, text: ok ? "The run ends. All checks passed." : `The check “${oracle}” fails.` };
  storyRows = [...data.story, ...(END === data.ended ? [last] : [])].flatMap(({ at, text, is_summary }) => {
    const type = is_summary ? "summary" : { "> ": "written", "+ ": "added" }[text.slice(0, 2)];
    const row = sentence(story, at, text.replace(/^[>+] /, ""), type);
    if (type === "added") row.title = "This step is not in the scenario. The simulator adds it to test recovery";
    return is_summary ? [] : [[at, row]];
  });
}

/// Numbers the lines of the scenario, and shows `problems`: pairs of line number and text.
function showLines(problems = [], type = "") {
  const lines = byId("lines");
  lines.replaceChildren();
  for (const line of editor.value.split("\n")) element("div", line || " ", lines, /^\s*#/.test(line) ? "comment" : "");
  byId("problems").replaceChildren();
  for (const [number, text] of problems) {
    lines.children[number - 1]?.classList.add(type);
    button(`Line ${number}${text}`, byId("problems"), "line", () => reveal(lines.children[number - 1])).className =
      type;
  }
}

/// Scrolls the box around an element, but not the page, until the element is visible.
function reveal(row) {
  if (!row) return;
  const box = row.closest(".scrolls");
  const outer = box.getBoundingClientRect();
  const inner = row.getBoundingClientRect();
  if (inner.top < outer.top || inner.bottom > outer.bottom) box.scrollTop += inner.top - outer.top - outer.height / 2;
}

function setUpMoment() {
  findCommits();
  setUpStory();
  // After a violation the run stops, so the later lines are not reported as having no effect.
  const idle = data.lines.filter(
    (line) => line.no_effect && !data.is_generated && (data.verdict.ok || line.at !== null),
  );
  showLines(
    idle.map((line) => [line.number, ` has no effect: ${line.no_effect}.`]),
    "warning",
  );
  byId("cluster").hidden = data.timeline.changes.length === 0;
  for (const id of ["members", "stores"]) byId(id).replaceChildren();
  element("div", "log index", byId("members"), "heading");
  element("div", "first committed batch", byId("members"), "heading");
  element("div", "", byId("stores"));
  element("div", "keys in the store", byId("stores"), "heading");
  memberRows = memberNames().map((name) => {
    const row = element("div", "", byId("members"));
    row.id = name;
    element("b", name, row);
    return {
      row,
      role: element("span", "", row),
      view: element("span", "", row, "view"),
      keys: element("div", "", byId("stores")),
    };
  });
  shownChanges = -1;
}

function batchCell(parent, index, entry, type) {
  const cell = button(batchLabel(entry.batch), parent, "select", () => {
    const record = { index, batch: entry.batch, accepted: entry.view, state: type.replace("first", "committed") };
    select({ sort: "batch", record, lanes: [] });
  });
  cell.className = "entry " + type;
  cell.classList.toggle("internal", !requestsOf(entry.batch).some(isRequest));
  cell.title = `${batchLabel(entry.batch)}: ${type}`;
  const view = data.views.indexOf(entry.view ?? firstCommits.get(index)?.view);
  if (view >= 0) cell.style.setProperty("--view", viewColour(view));
}

function drawLogs(members) {
  const logs = byId("logs");
  const isLost = (first) => first?.lostAt <= state.moment;
  const all = [...new Set(members.flatMap(({ log }) => [...log.keys()]))].sort((a, b) => a - b);
  const indexes = all.filter((index, n) => n >= all.length - COLUMNS_MAX || index === loss?.index);
  logs.replaceChildren();
  logs.classList.toggle("long", indexes.length > 5);
  if (!indexes.length) element("p", "The logs are empty.", logs, "quiet");
  for (const index of indexes) {
    const column = element("div", "", logs, "rows");
    const first = firstCommits.get(index);
    element("div", indexName(index), column, "heading");
    const top = element("div", "", column);
    if (first?.at <= state.moment) batchCell(top, index, first, isLost(first) ? "lost" : "first");
    for (const { log, snapshot } of members) {
      const entry = log.get(index);
      const cell = element("div", "", column);
      if (index <= snapshot) element("span", "snapshot", cell, "entry covered");
      else if (entry)
        batchCell(
          cell,
          index,
          entry,
          entry.lost
            ? "lost"
            : (entry.committed ? "committed " : "accepted ") + (entry.durable ? "durable" : "unsynced"),
        );
    }
  }
  const focus = logs.children[isLost(loss) ? indexes.indexOf(loss.index) : indexes.length - 1];
  if (focus) logs.scrollLeft = focus.offsetLeft - logs.clientWidth / 2;
}

function drawMembers() {
  const last = data.timeline.changes.findLastIndex((change) => change.at <= state.moment) + 1;
  if (last === shownChanges) return;
  shownChanges = last;
  const members = membersAt(state.moment);
  members.forEach(({ role: [role, view], keys }, number) => {
    const shown = memberRows[number];
    shown.row.className = DOWN.includes(role) ? "down" : role;
    shown.row.style.setProperty("--view", viewColour(Math.max(data.views.indexOf(view), 0)));
    Object.assign(shown.role, { textContent: role, className: "role" });
    shown.view.textContent = view && "view " + view;
    const pairs = [...keys]
      .filter(([, value]) => value !== null)
      .map((pair) => pair.join(" = "))
      .sort();
    shown.keys.replaceChildren();
    if (!pairs.length) element("span", DOWN.includes(role) ? "" : "none", shown.keys, "quiet");
    else
      button(pairs.join(", "), shown.keys, "select", () =>
        select({ sort: "keys", record: { number, pairs }, lanes: [] }),
      );
  });
  drawLogs(members);
}

function highlight(parent, rows) {
  const old = [...parent.querySelectorAll(".now")];
  for (const row of old) row.classList.remove("now");
  for (const row of rows) row.classList.add("now");
  if (rows[0] !== old[0] && document.activeElement !== editor) reveal(rows[0]);
}

function drawMoment() {
  const y = screen(toY(state.moment));
  pen.fillStyle = colour.paper;
  pen.globalAlpha = playing ? 0.8 : 0;
  pen.fillRect(0, y + 8, width, height - y);
  pen.globalAlpha = 1;
  pen.fillStyle = colour.focus;
  // The line is drawn behind everything else, so that it does not cross out a label.
  pen.globalCompositeOperation = "destination-over";
  pen.fillRect(0, y - 0.75, width, 1.5);
  pen.globalCompositeOperation = "source-over";
  pen.beginPath();
  pen.roundRect(2, y - 9, 74, 18, 9);
  pen.fill();
  pen.font = BOLD;
  pen.fillStyle = colour.panel;
  pen.fillText(clock(state.moment, 4), 8, y + 4, 62);
  byId("slider").value = (toY(state.moment) / knots.whole) * SLIDER_STEPS;
  byId("now").textContent = byId("slider").ariaValueText = clock(state.moment);
  drawMembers();
  const latest = (rows) => {
    const time = rows.reduce((time, [at]) => (at <= state.moment ? Math.max(time, at) : time), -1);
    return rows.filter(([at]) => at === time).map(([, row]) => row);
  };
  highlight(byId("story"), latest(storyRows));
  const acted = editor.value === data.scenario ? data.lines.filter((line) => line.at !== null) : [];
  highlight(byId("lines"), latest(acted.map((line) => [line.at, byId("lines").children[line.number - 1]])));
}

function goTo(time) {
  state.moment = Math.min(Math.max(time, BEGIN), END);
  const share = (screen(toY(state.moment)) - TOP) / (height - TOP);
  if (share < 0.05 || share > 0.8) showTime(state.moment, share > 0.8 && share < 1 ? 0.8 : 0.6);
}

function pause() {
  cancelAnimationFrame(playing);
  playing = 0;
  byId("playback").textContent = "Play";
}

/// Playback moves down the diagram at an even pace, so simulated time passes slowly where there are many events.
function togglePlayback() {
  if (playing) return pause();
  let y = toY(state.moment) < knots.whole ? toY(state.moment) : 0;
  let before;
  const advance = (now) =>
    act("moment", () => {
      y += (Math.min(now - (before ?? now), 100) / 1000) * PLAYED_HEIGHT_PER_SECOND;
      before = now;
      goTo(y < knots.whole ? toTime(y) : END);
      if (y < knots.whole) playing = requestAnimationFrame(advance);
      else pause();
    });
  playing = requestAnimationFrame(advance);
  byId("playback").textContent = "Pause";
}

function listenToMoment() {
  byId("playback").addEventListener("click", () => act("moment", togglePlayback));
  byId("back").addEventListener("click", () => act("step", () => step(false)));
  byId("forward").addEventListener("click", () => act("step", () => step(true)));
  byId("slider").addEventListener("input", ({ target }) =>
    act("moment", () => {
      pause();
      goTo(target.value < SLIDER_STEPS ? toTime((target.value / SLIDER_STEPS) * knots.whole) : END);
    }),
  );
  editor.addEventListener("click", () => {
    const number = editor.value.slice(0, editor.selectionStart).split("\n").length;
    const line = data.lines.find((line) => line.number === number && line.at !== null);
    if (line && editor.value === data.scenario)
      act("moment", () => {
        pause();
        goTo(line.at);
      });
  });
}
