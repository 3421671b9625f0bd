// ---- The overview of explanation/overview.rs. Time runs to the right: outages, a lane for each member, and the
// responses.
const chart = byId("chart");
const brush = chart.getContext("2d");
const CHART_LEFT = 76;
const CHART_RIGHT = 18;
const BAR_WIDTH = 6;
/// In nanoseconds. Zooming in below `RANGE_MIN` opens the message diagram. So does a click, if the visible range is at
/// most `CLICKED_RANGE_MAX`.
const RANGE_MIN = 2e8;
const CLICKED_RANGE_MAX = 3e10;
const HINT = "Click or scroll to zoom in, down to single messages. Hover over a fault for its details.";
const OVERVIEW_KEYS = {
  "+": ["zoom", () => zoomChart(2)],
  "=": ["zoom", () => zoomChart(2)],
  "-": ["zoom", () => zoomChart(1 / 2)],
  0: ["zoom", () => zoomChart(0)],
};
/// The visible time range, the boxes that have a description, and the areas that labels already cover.
let range = [0, 1];
let described = [];
let covered = [];

const isOverview = () => document.body.classList.contains("far");
const plotWidth = () => chart.clientWidth - CHART_LEFT - CHART_RIGHT;
const toX = (time) => CHART_LEFT + ((time - range[0]) / (range[1] - range[0])) * plotWidth();
const timeAtX = (x) => range[0] + Math.min(Math.max((x - CHART_LEFT) / plotWidth(), 0), 1) * (range[1] - range[0]);
const lengthText = (time) => (time < 1e9 ? Math.floor(time / 1e6) + "ms" : Math.floor(time / 1e8) / 10 + "s");

function openOverview() {
  pause();
  document.body.classList.add("far");
}

function closeOverview() {
  document.body.classList.remove("far");
  resize();
}

/// Goes to a point in time in the diagram. If the page lacks its events, the server runs the scenario again.
async function showArrows(time) {
  time = Math.min(time, data.ended);
  if (time < BEGIN || time > endOfMicrosecond(END)) {
    const from = Math.max(Math.floor(time / 1e6) - 10, 1);
    if (!isLive) {
      openOverview();
      byId("pointed").textContent = `This file omits that time. Use sim diagram --from ${from}ms, or sim play.`;
      return;
    }
    if (!(await run(editor.value, time, "", from * 1e6))) return;
  }
  act("moment", () => {
    if (isOverview()) {
      closeOverview();
      showTime(time, 0.2);
    }
    goTo(time);
  });
}

function zoomChart(factor, time = (range[0] + range[1]) / 2) {
  const before = range[1] - range[0];
  const whole = Math.max(data.ended, 1);
  const length = Math.min(before / factor, whole);
  if (factor > 1 && length < RANGE_MIN) return showArrows(time);
  const from = Math.min(Math.max(time - ((time - range[0]) * length) / before, 0), whole - length);
  range = [from, from + length];
}

function setUpOverview() {
  const list = byId("periods");
  range = [0, Math.max(data.ended, 1)];
  byId("pointed").textContent = HINT;
  list.replaceChildren();
  for (const text of data.overview.totals) element("p", text, list);
  for (const { time, is_outage, cluster, clients, listed, unlisted } of data.overview.periods) {
    const type = is_outage && time.start ? "outage" : "";
    sentence(list, time.start, `${cluster}\n${clients}`, "period " + type);
    for (const { at, text } of listed) sentence(list, at, text, type);
    if (unlisted) sentence(list, time.start, unlisted, "summary").className += " " + type;
  }
}

/// Writes a text, unless it needs more than `maxWidth` or would cover another. Returns whether it was written.
function chartText(text, x, y, fill, font = FONT, maxWidth = Infinity) {
  brush.font = font;
  const size = brush.measureText(text).width;
  x = Math.min(x, chart.clientWidth - size - 2);
  const overlaps = ([left, right, top]) => x < right + 5 && x + size + 5 > left && Math.abs(top - y) < 11;
  if (size > maxWidth || covered.some(overlaps)) return false;
  covered.push([x, x + size, y]);
  brush.fillStyle = fill;
  brush.fillText(text, x, y);
  return true;
}

/// Fills a period, and writes the first of `captions` that fits into it.
function chartBox({ from, to, text }, y, h, fill, captions = [], ink = colour.panel) {
  if (to < range[0] || from > range[1]) return;
  const x = toX(Math.max(from, range[0]));
  const w = Math.max(toX(Math.min(to, range[1])) - x, 1.5);
  brush.fillStyle = fill;
  brush.fillRect(x, y, w, h);
  if (w > 12) captions.some((caption) => chartText(caption, x + 3, y + h / 2 + 4, ink, BOLD, w - 5));
  if (text) described.push([x, y, x + w, y + h, clock(from) + (to > from ? ` to ${clock(to)}: ` : ": ") + text]);
}

function drawAxis(bottom) {
  const least = ((range[1] - range[0]) / plotWidth()) * 70;
  const power = 10 ** Math.floor(Math.log10(least));
  const step = [1, 2, 5, 10].find((factor) => factor * power >= least) * power;
  for (let time = Math.ceil(range[0] / step) * step; time <= range[1]; time += step) {
    chartBox({ from: time, to: time }, 22, bottom - 22, colour.grid);
    chartText(time / 1e9 + " s", toX(time) - 8, 16, colour.quiet);
  }
}

/// Draws the incidents of a member above the line `y`. If `member` is null, draws those of the whole cluster.
function drawIncidents(member, y, rowCount) {
  const incidents = data.overview.incidents.filter(
    (incident) => incident.member === member && range[0] <= incident.at && incident.at <= range[1],
  );
  for (const { at, kind, text, weight } of incidents.sort((a, b) => b.weight - a.weight)) {
    const ink = kind === "heal" ? colour.good : weight > 1 ? colour.bad : colour.quiet;
    const row = [0, 1, 2].slice(0, rowCount).findIndex((row) => chartText(kind, toX(at) + 4, y - 6 - row * 12, ink));
    const size = row < 0 ? 4 : 15 + row * 12;
    chartBox({ from: at, to: at, text }, y - size, size, ink + "80");
  }
}

/// Whether a member is on the smaller side of a cut, or, if the sides are equal, on any.
function isCutOff(member, { links }) {
  const count = (lane) => links.filter((link) => link.includes(lane)).length;
  return count(member) > 0 && memberNames().every((name, other) => count(other) <= count(member));
}

function drawMemberLane(member, y, size) {
  const styles = {
    follows: [colour.follower],
    stands: [colour.election, ["candidate"]],
    leads: [colour.replication, ["leader"]],
    paused: [colour.pause, ["paused"]],
    down: [colour.ink, ["down"]],
  };
  const memberSpans = data.spans.filter((period) => period.lane === member);
  for (const [activity, [fill, captions]] of Object.entries(styles)) {
    for (const period of memberSpans.filter(
      (candidate) => candidate.what === activity && candidate.text !== "not started yet",
    )) {
      const hidesLabel = (other) =>
        other.what === "paused" &&
        other !== period &&
        other.to > period.from &&
        toX(other.from) < toX(Math.max(period.from, range[0])) + 60;
      chartBox(period, y, size, fill, captions && !memberSpans.some(hidesLabel) ? captions : []);
    }
  }
  for (const cut of data.cuts.filter((candidate) => isCutOff(member, candidate))) {
    chartBox({ ...cut, to: Math.min(cut.to, data.lanes[member].healed ?? cut.to) }, y + size + 1, 6, colour.cut);
  }
  for (const period of memberSpans) if (period.what === "slow") chartBox(period, y + size + 8, 3, colour.snapshot);
  chartText(laneName(member), 12, y + size / 2 + 4, colour.ink, BOLD);
}

function drawAnswers(top, bottom) {
  const count = Math.max(Math.floor(plotWidth() / BAR_WIDTH), 1);
  const step = (range[1] - range[0]) / count;
  const bars = Array.from({ length: count }, () => [0, 0, 0]);
  const sum = (bar) => bar[0] + bar[1] + bar[2];
  for (const [at, ends] of data.overview.ends) {
    const bar = bars[Math.floor((at - range[0]) / step)];
    if (bar)
      ends.forEach((number, ending) => {
        bar[ending] += number;
      });
  }
  // The scale is a square root, so that one burst does not flatten the rest.
  const most = Math.max(...bars.map(sum), 1);
  bars.forEach((bar, number) => {
    const from = range[0] + number * step;
    const text = `${bar[0]} completed, ${bar[1]} failed, ${bar[2]} with an unknown outcome`;
    let y = bottom;
    [colour.good, colour.bad, colour.pause].forEach((fill, ending) => {
      const size = Math.max((bar[ending] / sum(bar)) * Math.sqrt(sum(bar) / most) * (bottom - top), 2);
      if (bar[ending]) chartBox({ from, to: from + step * 0.85, text }, (y -= size), size, fill);
    });
  });
  chartBox({ from: range[0], to: range[1] }, bottom, 1, colour.lane);
  for (const share of [1, 0.5]) {
    const rate = Number((((most * share ** 2) / step) * 1e9).toPrecision(2));
    chartText(rate + "/s", 12, bottom - share * (bottom - top) + 4, colour.quiet);
  }
  chartText("clients", 12, bottom - 4, colour.ink, BOLD);
  for (const period of data.spans.filter((candidate) => data.lanes[candidate.lane].client)) {
    chartBox({ ...period, text: `${laneName(period.lane)} is paused` }, bottom + 2, 4, colour.hatch);
  }
}

function drawChartLegend(y, entries) {
  let x = CHART_LEFT;
  for (const [text, fill] of Object.entries(entries)) {
    brush.fillStyle = fill;
    brush.fillRect(x, y - 9, 10, 10);
    chartText(text, x + 14, y, colour.quiet);
    x += brush.measureText(text).width + 30;
  }
}

function drawOverview() {
  const ratio = window.devicePixelRatio || 1;
  const members = memberNames();
  const bottom = chart.clientHeight - 30;
  chart.width = chart.clientWidth * ratio;
  chart.height = chart.clientHeight * ratio;
  brush.scale(ratio, ratio);
  described = [];
  covered = [];
  drawAxis(bottom);
  chartText("outages", 12, 40, colour.ink, BOLD);
  for (const { start: from, end: to } of data.overview.outages) {
    const fill = from ? colour.bad : colour.quiet;
    const text = from ? "outage" : "startup";
    const length = lengthText(to - from);
    chartBox({ from, to }, 26, bottom - 26, fill + "14");
    chartBox({ from, to, text }, 26, 20, fill, [`${text} ${length}`, length]);
  }
  const top = 96;
  const pitch = Math.min(((bottom - top) * 0.72) / members.length, 120);
  const size = Math.min(pitch * 0.32, 30);
  chartText("cluster", 12, top - 10, colour.ink, BOLD);
  drawIncidents(null, top - 4, 3);
  chartBox({ from: range[0], to: range[1] }, top - 4, 1, colour.lane);
  members.forEach((name, member) => {
    const y = top + (member + 1) * pitch - size - 12;
    drawMemberLane(member, y, size);
    drawIncidents(member, y, Math.max(Math.floor((pitch - size - 16) / 12), 0));
  });
  const below = top + members.length * pitch + 16;
  const { time, text } = data.verdict;
  drawChartLegend(below, {
    leader: colour.replication,
    follower: colour.follower,
    candidate: colour.election,
    down: colour.ink,
    paused: colour.pause,
    "links cut": colour.cut,
    slow: colour.snapshot,
  });
  drawAnswers(below + 20, bottom);
  drawChartLegend(bottom + 20, {
    completed: colour.good,
    failed: colour.bad,
    "unknown outcome": colour.pause,
    "a client is paused": colour.hatch,
  });
  if (time !== null) chartBox({ from: time, to: time, text }, 22, bottom - 22, colour.bad);
}

function listenToOverview() {
  const clicks = {
    above: ["zoom", openOverview],
    closer: OVERVIEW_KEYS["+"],
    wider: OVERVIEW_KEYS["-"],
    whole: OVERVIEW_KEYS["0"],
  };
  for (const [id, action] of Object.entries(clicks)) byId(id).addEventListener("click", () => act(...action));
  chart.addEventListener("click", ({ offsetX }) =>
    act("zoom", () => {
      zoomChart(range[1] - range[0] > CLICKED_RANGE_MAX ? 12 : Infinity, timeAtX(offsetX));
    }),
  );
  chart.addEventListener(
    "wheel",
    (event) => {
      event.preventDefault();
      if (document.body.ariaBusy === "true") return;
      act("zoom", () => zoomChart(Math.exp(-event.deltaY / 300), timeAtX(event.offsetX)));
    },
    { passive: false },
  );
  chart.addEventListener("pointermove", ({ offsetX, offsetY }) => {
    byId("pointed").textContent = described.findLast((box) => outside(offsetX, offsetY, ...box) < 3)?.[4] ?? HINT;
  });
  new ResizeObserver(() => act("resize", () => {})).observe(chart);
}
