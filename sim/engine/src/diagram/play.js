// ---- `sim play`. Each action changes the text of the scenario, and the server runs that text from its beginning.
const UNDO_MAX = 200;
const TYPING_PAUSE_MS = 500;
const earlier = [];
let submitted = null;
let lastPost = 0;
let typing = 0;

function say(text, type = "") {
  Object.assign(byId("status"), { textContent: text, className: type });
  if (type && text.includes('the line "unsafe"'))
    element("button", "Add “unsafe” and run", byId("status")).onclick = () => {
      run(withDirective(editor.value, "unsafe"), state.moment, "Added “unsafe”.");
    };
}

/// Returns the server's response. Returns null after showing an error, or if the text has changed in the meantime.
async function post(action, doing) {
  const number = ++lastPost;
  say(doing);
  document.body.ariaBusy = "true";
  const reply = await fetch(action, { method: "POST", body: editor.value })
    .then(async (response) => (response.ok ? response.json() : { error: await response.text() }))
    .catch(() => ({ error: "The server does not respond. Copy your scenario, and start `sim play` again." }));
  if (number !== lastPost) return null;
  document.body.ariaBusy = "false";
  const isRun = action.startsWith("run");
  if (isRun) document.body.classList.toggle("outdated", Boolean(reply.error));
  if (!reply.error) return reply;
  say((reply.line ? `Line ${reply.line}: ` : "") + reply.error, "error");
  if (earlier.length && isRun) element("button", "Undo", byId("status")).onclick = undo;
  if (reply.line) showLines([[reply.line, ": " + reply.error]], "error");
  reveal(byId("lines").querySelector(".error"));
  return null;
}

/// Runs a scenario text, and shows the run at `moment`. Arrows begin at `from`. Returns whether it succeeded.
async function run(text, moment, done, from = moment !== undefined && data?.verdict.ok ? BEGIN : 0) {
  clearTimeout(typing);
  if (editor.value !== text) editor.value = text;
  if (submitted !== null && submitted !== editor.value) earlier.push(submitted);
  earlier.splice(0, earlier.length - UNDO_MAX);
  submitted = editor.value;
  history.replaceState(submitted, "");
  byId("undo").disabled = earlier.length === 0;
  showLines();
  let diagram = await post(from ? `run/${from}` : "run", "Running…");
  // The new text may end before that time.
  if (diagram && from && diagram.ended <= from) diagram = await post("run", "Running…");
  if (!diagram) return false;
  show(diagram, moment);
  say(done ?? "");
  return true;
}

const directive = (name) => new RegExp(`^[ \\t]*${name}([ \\t].*)?$`, "m");

/// Replaces the line of the directive with which `line` begins, or else appends `line`.
function withDirective(text, line, name = line.split(" ")[0]) {
  const old = directive(name);
  return old.test(text) ? text.replace(old, () => line) : `${text.trimEnd()}\n${line}\n`;
}

/// Appends a line, and reports the result. Returns whether it had an effect.
async function add(line, moment, text = editor.value) {
  text = `${text.trimEnd()}\n${line}\n`;
  if (!(await run(text, moment, `Added “${line}”.`))) return false;
  const number = text.split("\n").length - 1;
  const reason = data.lines.find((parsedLine) => parsedLine.number === number)?.no_effect;
  reveal(byId("lines").children[number - 1]);
  if (reason) say(`“${line}” has no effect: ${reason}.`, "warning");
  return !reason;
}

function addAtMoment(action) {
  pause();
  // Rounds up to a whole millisecond, which is easier to read, if no event happens before that time.
  const whole = Math.ceil(state.moment / 1e6) * 1e6;
  const isBetween = (time) => state.moment < time && time <= whole;
  const isQuiet = !events.some((item) => isBetween(item.at) || isBetween(item.until));
  const at = isQuiet ? whole : Math.ceil(state.moment / 1000) * 1000;
  state.moment = at;
  const text =
    at < data.plan_ends ? editor.value : editor.value.replace(directive("run"), `run ${Math.ceil(at / 1e9) + 2}s`);
  add(`at ${isQuiet ? at / 1e6 + "ms" : at / 1000 + "us"} ${action}`, at, text);
}

function heal() {
  if (data.cuts.some((cut) => cut.from <= state.moment && state.moment <= cut.to)) addAtMoment("heal");
  else say("There is no partition at the selected time.", "warning");
}

function turnOffSync() {
  const disk =
    /^[ \t]*(disk[ \t][^#\n]*)/m
      .exec(editor.value)?.[1]
      .replace(/\ssync=\S*/, "")
      .trimEnd() ?? "disk";
  run(
    withDirective(withDirective(editor.value, "unsafe"), disk + " sync=off"),
    state.moment,
    "Disk syncs are now off for the whole run, so a power loss erases the logs.",
  );
}

const addFault = (fault) => addAtMoment(fault + byId("duration").value);

async function dropMessage({ from, to, kind, index, nth, sent }) {
  const which = `${data.kinds[kind].name}${index === undefined ? "" : " index=" + index} nth=${nth}`;
  const isDropped = (message) =>
    message.from === from && message.to === to && message.sent === sent && message.ends[0].how === "lost";
  if ((await add(`set drop ${laneName(from)}>${laneName(to)} ${which}`, sent)) && !data.messages.some(isDropped)) {
    say("The new line drops a different message of this kind. Change its nth=, or click Undo.", "warning");
  }
}

function choosePartition() {
  select({ sort: "partition", record: {}, lanes: [] });
  const choices = element("div", "", details, "filters");
  const side = new Set();
  const names = data.lanes.map((lane) => lane.name);
  for (const name of names) checkbox(choices, name, false, (on) => side[on ? "add" : "delete"](name));
  button("Cut them off", details, "action", () => {
    const rest = names.filter((name) => !side.has(name));
    if (side.size && rest.length) addFault(`partition ${[...side].join(" ")} | ${rest.join(" ")}`);
    else say("A partition needs at least one member or client on each side.", "warning");
  });
}

function setUpActions() {
  for (const { row } of memberRows) {
    const action = (text, title, className, change) => {
      Object.assign(button(text, row, "action", change), { title, className });
    };
    action("Crash", "Kill the process. Written data stays", "ifup", () => addFault(`crash ${row.id} process`));
    action("Cut power", "Unsynced data may be lost", "ifup", () => addFault(`crash ${row.id} power`));
    action("Restart", "Start the member again from its disk", "ifdown", () => addAtMoment(`restart ${row.id}`));
    action("Wipe", "Erase the member's disk", "", () => addAtMoment(`wipe ${row.id}`));
  }
  const client = byId("client");
  const chosen = client.value;
  client.replaceChildren();
  for (const { name } of data.lanes.filter((lane) => lane.client))
    element("option", name, client).selected = name === chosen;
  byId("shrink").disabled = data.verdict.ok;
}

async function shrink() {
  clearTimeout(typing);
  const small = await post("shrink", "Shrinking: searching for the smallest scenario with this failure…");
  if (!small) return;
  const more = small.is_finished ? "" : " Click Shrink again to continue.";
  const [before, after] = small.lines;
  run(
    small.scenario,
    undefined,
    (after < before ? `Shrunk from ${before} to ${after} lines.` : "No line could be removed.") + more,
  );
}

/// The saved file expects the verdict that the page shows, so that `sim replay` accepts it.
async function save() {
  if (editor.value !== data?.scenario && !(await run(editor.value, state.moment))) return;
  const expect = data.verdict.ok ? "expect ok" : `expect violation ${data.verdict.oracle}`;
  const text = withDirective(editor.value, expect, "expect[ \\t]+(ok|violation)");
  if (data.verdict.expected && !(await run(text, state.moment))) return;
  const saved = await post("save", "Saving…");
  const warning =
    data.verdict.ok && !data.is_generated && data.lines.some((line) => line.no_effect)
      ? ". The replay will fail, because a line has no effect."
      : "";
  if (saved) say(`Saved with the line “${expect}”. To repeat this run: sim replay ${saved.file}${warning}`);
}

function undo() {
  const text = editor.value === submitted ? earlier.pop() : submitted;
  submitted = null;
  run(text, state.moment, "Undone.");
}

function play() {
  document.body.classList.add("live");
  const clicks = {
    undo,
    shrink,
    save,
    partition: choosePartition,
    heal,
    nosync: turnOffSync,
    blackout: () => addFault("crash all power"),
  };
  for (const [id, click] of Object.entries(clicks)) byId(id).addEventListener("click", click);
  byId("actions").addEventListener("submit", (event) => {
    event.preventDefault();
    addAtMoment(`${byId("client").value || "c0"} ${byId("request").value.trim()}`);
  });
  editor.readOnly = false;
  editor.addEventListener("input", () => {
    lastPost += 1;
    showLines();
    clearTimeout(typing);
    typing = setTimeout(() => run(editor.value, state.moment), TYPING_PAUSE_MS);
  });
  // The browser's history keeps the text across a reload.
  const hint = "Click the diagram or the timeline to select a time. Then add a fault with the buttons above.";
  run(history.state ?? given.scenario, undefined, hint);
}

byId("name").textContent = given.name;
if (isLive) {
  play();
} else {
  editor.value = given.scenario;
  show({ ...given, scenario: editor.value });
  if (location.hash === "#selftest") selfTest();
}
