// The diagram. With moment.js, overview.js and play.js, this file is one script.
// The data is described in model.rs. Text in it is only ever set as text, never as markup.
const given = JSON.parse(document.getElementById("data").textContent);
const isLive = !given.verdict;
const byId = (id) => document.getElementById(id);
const canvas = byId("canvas");
const pen = canvas.getContext("2d");
const minimap = byId("minimap");
const tip = byId("tip");
const details = byId("details");
let data;
let BEGIN;
let END;
let messages;
let marks;
let writes;
let operations;
let spans;
let cuts;
let events;
const TOP = 34;
const GUTTER = 96;
const LANE_MIN = 92;
const MARGIN = 60;
const FAMILIES = ["election", "replication", "commit", "read", "snapshot", "client", "link", "heartbeat"];
const NAMED_MAX = 700;
const SLOTS = 6;
const RESTORE_GAP = 2 ** 32;
const FONT = "11px system-ui, sans-serif";
const BOLD = "600 11.5px system-ui, sans-serif";

const state = {
  zoom: 1.3,
  scroll: 0,
  shift: 0,
  even: true,
  families: Object.fromEntries(FAMILIES.map((family) => [family, family !== "heartbeat" && family !== "link"])),
  lanes: [],
  moment: undefined,
  layers: { moments: true, disk: true, detail: false },
  search: "",
  past: null,
  selected: null,
  over: null,
};
let width = 0;
let height = 0;
let colour = {};
let knots = null;
let rows = [];
let visible = [];
let matching = 0;
let drawn = {};
let columns = [];
let glance = null;

// ---- Durations of event handlers. The self-test reads them to check that the page stays responsive.
const timings = {};
// For tests, which click on what is drawn.
window.iosDiagram = { visible: () => visible };
const pending = new Map();
let frame = 0;

function act(name, change) {
  const began = performance.now();
  change();
  pending.set(name, (pending.get(name) || 0) + performance.now() - began);
  if (!frame) frame = requestAnimationFrame(flush);
}

function flush() {
  frame = 0;
  const began = performance.now();
  if (isOverview()) drawOverview();
  else draw();
  const drawing = performance.now() - began;
  for (const [name, spent] of pending) timings[name] = spent + drawing;
  pending.clear();
}

// ---- All events with a time in one list, so that searching, stepping and hit testing work for every kind.
function collectEvents() {
  messages = data.messages.map((message) => ({
    sort: "message",
    record: message,
    at: message.sent,
    until: Math.max(message.sent, ...message.ends.map((end) => end.at)),
    lanes: [message.from, message.to],
    family: familyOf(message),
    dimmed: familyOf(message) + "~",
    y: 0,
    ys: message.ends.map(() => 0),
    hs: message.ends.map(() => 0),
    label: nameOf(message) + labelSuffix(message, familyOf(message) === "election"),
  }));
  marks = data.marks.map((mark) => ({
    sort: "mark",
    record: mark,
    at: mark.at,
    until: mark.at,
    lanes: mark.lane === undefined ? [] : [mark.lane],
    y: 0,
    label:
      mark.what + (mark.index !== undefined || mark.view !== undefined ? labelSuffix(mark, mark.what === "leads") : ""),
  }));
  const cached = new Set(
    data.writes
      .filter((diskWrite) => diskWrite.how === "cached")
      .map((diskWrite) => diskWrite.lane + " " + diskWrite.to),
  );
  for (const item of marks) {
    if (item.record.what === "accepts" && cached.has(item.record.lane + " " + item.at)) item.label += ", no sync";
  }
  const period = (sort, record) => ({
    sort,
    record,
    at: record.from,
    until: record.to,
    lanes: [record.lane],
    y: 0,
    y2: 0,
  });
  writes = data.writes.map((diskWrite) => ({ ...period("write", diskWrite), label: diskWrite.text }));
  operations = data.operations.map((operation) => ({
    ...period("operation", operation),
    slot: 0,
    label: operation.asked,
  }));
  const overlaps = (record) => record.to >= BEGIN && record.from <= END;
  spans = data.spans.filter(overlaps).map((record) => period("span", record));
  cuts = data.cuts.filter(overlaps).map((cut) => ({ ...period("cut", cut), lanes: [], groups: sides(cut.links) }));
  events = [...messages, ...marks, ...writes, ...operations].sort((a, b) => a.at - b.at);
  for (const item of events)
    item.text = (item.label + " " + (item.record.text || item.record.answer || "")).toLowerCase();
  slots();
}

/// What a client exchanges only to find a member and to keep its session belongs to the family of links.
const CONNECTING = /^(Hello|Welcome|Members|KeepAlive|Close|Done|HungUp|Status|Membership)/;
function familyOf(message) {
  const { family } = data.kinds[message.kind];
  return family === "client" && CONNECTING.test(message.text) ? "link" : family;
}
/// Requests and responses have many kinds; the first word of a message's text names its kind.
function nameOf(message) {
  const { name, family } = data.kinds[message.kind];
  return family === "client" ? message.text.split(/[ {]/, 1)[0] : name;
}
/// An election message is labelled with its view. Any other message is labelled with its index, if it has one.
function labelSuffix(record, election) {
  if (record.index !== undefined && !(election && record.view !== undefined)) return " " + indexName(record.index);
  return record.view !== undefined ? " " + data.views[record.view] : "";
}

/// Places overlapping operations of a client next to each other.
function slots() {
  const free = data.lanes.map(() => []);
  for (const item of operations) {
    const ends = free[item.record.lane];
    let slot = ends.findIndex((end) => end <= item.at);
    if (slot < 0) slot = ends.length;
    ends[slot] = item.until;
    item.slot = slot % SLOTS;
  }
}

/// Groups the lanes that have no cut link between them.
function sides(links) {
  const cut = new Set(links.map(([a, b]) => a + ">" + b));
  const apart = (a, b) => cut.has(a + ">" + b) || cut.has(b + ">" + a);
  const groups = [];
  for (const lane of [...new Set(links.flat())].sort((a, b) => a - b)) {
    const home = groups.find((group) => !group.some((other) => apart(lane, other)));
    if (home) home.push(lane);
    else groups.push([lane]);
  }
  return groups;
}

// ---- Mapping of time to height. If idle time is shortened, the visible events determine the scale.
function isShown(item) {
  if (item.sort === "message") {
    return state.families[item.family] && state.lanes[item.record.from] && state.lanes[item.record.to];
  }
  if (item.sort === "mark") {
    return (
      state.layers.moments &&
      (item.record.rank < 3 || state.layers.detail) &&
      (item.record.lane === undefined || state.lanes[item.record.lane])
    );
  }
  if (item.sort === "write") return state.layers.disk && state.lanes[item.record.lane];
  return item.lanes.every((lane) => state.lanes[lane]);
}

function rebuild() {
  rows = data.lanes.map((lane, number) => number).filter((number) => state.lanes[number]);
  for (const item of events) item.shown = isShown(item);
  glance = null;
  const times = [BEGIN, END];
  if (state.even) {
    for (const item of events) {
      if (!item.shown || item.record.rank === 3) continue;
      times.push(item.at);
      if (item.until !== item.at) times.push(item.until);
    }
    for (const item of spans)
      if (item.record.what === "down" || item.record.what === "paused") times.push(item.at, item.until);
    for (const item of cuts) times.push(item.at, item.until);
  }
  if (data.verdict.time !== null) times.push(data.verdict.time);
  const sorted = new Float64Array(times).sort();
  const at = [BEGIN];
  const height = [0];
  for (const time of sorted) {
    if (time < BEGIN || time > END) continue;
    const gap = time - at[at.length - 1];
    if (gap < 1000) continue;
    const millis = gap / 1e6;
    const step = state.even ? Math.min(5 + 11 * Math.log2(1 + millis), 64) : millis * 12;
    at.push(time);
    height.push(height[height.length - 1] + step);
  }
  knots = { at, height, whole: Math.max(height[height.length - 1], 1) };
  layOut();
  find();
}

function layOut() {
  for (const item of messages) {
    item.y = toY(item.at);
    item.record.ends.forEach((end, n) => {
      item.ys[n] = toY(end.at);
      item.hs[n] = toY(end.held === undefined ? end.at : end.held);
    });
  }
  for (const item of marks) item.y = toY(item.at);
  for (const list of [writes, operations, spans, cuts]) {
    for (const item of list) {
      item.y = toY(item.at);
      item.y2 = toY(item.until);
    }
  }
}

function segment(list, value) {
  let low = 0;
  let high = list.length - 1;
  while (high - low > 1) {
    const middle = (low + high) >> 1;
    if (list[middle] <= value) low = middle;
    else high = middle;
  }
  return low;
}

function between(from, to, value) {
  if (from.length < 2) return to[0];
  const clamped = Math.min(Math.max(value, from[0]), from[from.length - 1]);
  const low = segment(from, clamped);
  return to[low] + ((to[low + 1] - to[low]) * (clamped - from[low])) / (from[low + 1] - from[low]);
}

const toY = (time) => between(knots.at, knots.height, time);
const toTime = (y) => between(knots.height, knots.at, y);
const screen = (y) => TOP + y * state.zoom - state.scroll;
const laneWidth = () => Math.max((width - GUTTER - MARGIN) / Math.max(rows.length, 1), LANE_MIN);
const laneX = (lane) => columns[lane];
const millis = (time) => Number((time / 1e6).toPrecision(3)) + " ms";
/// Times and indexes are written as in describe/mod.rs.
const clock = (time, digits = 3) => (Math.floor(time / 10 ** (9 - digits)) / 10 ** digits).toFixed(digits) + " s";
const indexName = (index) => (index < RESTORE_GAP ? String(index) : `1:${index - RESTORE_GAP}`);

function clampView() {
  const viewportHeight = height - TOP;
  const most = knots.whole * state.zoom + MARGIN - viewportHeight;
  state.scroll = Math.min(Math.max(state.scroll, -MARGIN / 2), Math.max(most, -MARGIN / 2));
  state.shift = Math.min(Math.max(state.shift, 0), Math.max(laneWidth() * rows.length + GUTTER - width, 0));
}

/// Applies a change that affects heights, and keeps the centre of the viewport in place.
function keepCentre(change) {
  const middle = (height + TOP) / 2;
  const time = knots ? toTime((middle - TOP + state.scroll) / state.zoom) : BEGIN;
  change();
  rebuild();
  state.scroll = toY(time) * state.zoom - middle + TOP;
  clampView();
}

function zoomBy(factor, y = (height + TOP) / 2) {
  const at = (y - TOP + state.scroll) / state.zoom;
  const least = (height - TOP - MARGIN) / knots.whole;
  state.zoom = Math.min(Math.max(state.zoom * factor, Math.min(least, 1)), 400);
  state.scroll = at * state.zoom - y + TOP;
  clampView();
}

function fit() {
  state.zoom = Math.max(height - TOP - MARGIN, 50) / knots.whole;
  state.scroll = -MARGIN / 2;
  clampView();
}

function showTime(time, share = 0.5) {
  state.scroll = toY(time) * state.zoom - (height - TOP) * share;
  clampView();
}

// ---- Search, and the causal past of an event.
function find() {
  const query = state.search.trim().toLowerCase();
  const index = /^#([\d:]+)$/.exec(query);
  matching = 0;
  for (const item of events) {
    const hit =
      !query ||
      (index
        ? indexName(item.record.index) === index[1]
        : item.text.includes(query) || item.lanes.some((lane) => data.lanes[lane].name === query));
    item.dim = !hit || (state.past !== null && !isPast(item));
    if (item.shown && hit && query) matching += 1;
  }
  byId("found").textContent = query ? `${matching} found` : "";
}

/// The causal past: for each lane, everything up to the last message that causally precedes the event, directly or
/// through other lanes. One pass over the arrivals, latest first, is enough, because every message is sent before it
/// arrives.
function pastOf(item) {
  const bound = data.lanes.map(() => -1);
  const lane = item.sort === "message" ? item.record.from : item.lanes[0];
  if (lane === undefined) return null;
  bound[lane] = item.at;
  const arrivals = messages.flatMap((message) =>
    message.record.ends
      .filter((end) => end.how === "taken")
      .map((end) => [end.at, message.record.from, message.record.to, message.record.sent]),
  );
  arrivals.sort((a, b) => b[0] - a[0]);
  for (const [at, from, to, sent] of arrivals) {
    if (at <= bound[to]) bound[from] = Math.max(bound[from], sent);
  }
  return bound;
}

function isPast(item) {
  if (item.sort === "message") return item.at <= state.past[item.record.from];
  return item.lanes.length === 0 ? item.at <= Math.max(...state.past) : item.at <= state.past[item.lanes[0]];
}

// ---- Drawing. Only the visible part is drawn, and lines of one colour are drawn together.
function resize() {
  const ratio = window.devicePixelRatio || 1;
  const box = byId("stage").getBoundingClientRect();
  width = Math.max(box.width, 300);
  height = Math.max(box.height, 150);
  for (const [target, w, h] of [
    [canvas, width, height],
    [minimap, 64, height],
  ]) {
    target.width = Math.round(w * ratio);
    target.height = Math.round(h * ratio);
    target.getContext("2d").setTransform(ratio, 0, 0, ratio, 0, 0);
  }
  const style = getComputedStyle(document.documentElement);
  for (const name of [
    "paper",
    "panel",
    "ink",
    "quiet",
    "rule",
    "lane",
    "grid",
    "hatch",
    "pause",
    "bad",
    "good",
    "cut",
    "select",
    "focus",
    "follower",
    ...FAMILIES,
  ])
    colour[name] = style.getPropertyValue("--" + name).trim();
  glance = null;
  colour.dark = window.matchMedia("(prefers-color-scheme: dark)").matches;
}

// Distinct hues, none close to the red of violations or the magenta of clients.
const HUES = [212, 168, 38, 268, 100, 190, 22, 240, 74, 290];
function viewColour(view, alpha = 1) {
  if (data.views[view] === "0.n0") return `hsl(210 8% 60% / ${alpha})`;
  return `hsl(${HUES[(view + HUES.length - 1) % HUES.length]} ${colour.dark ? "50% 60%" : "58% 45%"} / ${alpha})`;
}

function draw() {
  drawn = {
    lanes: 0,
    arrows: 0,
    crosses: 0,
    downs: 0,
    pauses: 0,
    leaders: 0,
    cuts: 0,
    writes: 0,
    durable: 0,
    marks: 0,
    operations: 0,
    violations: 0,
  };
  visible = [];
  columns = data.lanes.map((lane, number) => GUTTER + (rows.indexOf(number) + 0.42) * laneWidth() - state.shift);
  taken = new Uint8Array(GRID * (Math.ceil(height / 4) + 24));
  pen.clearRect(0, 0, width, height);
  pen.lineCap = "round";
  pen.save();
  pen.beginPath();
  pen.rect(0, TOP, width, height - TOP);
  pen.clip();
  drawCuts();
  drawTimes();
  drawLosses();
  drawLanes();
  drawViolation();
  drawOperations();
  drawMarks(1);
  drawMarks(2);
  drawWrites();
  drawMessages();
  drawMarks(3);
  drawLabels();
  drawSelection();
  drawMoment();
  pen.restore();
  drawHead();
  drawMinimap();
}

/// When zoomed out, arrow heads and dots are too small to see and are skipped.
const isFar = () => state.zoom < 0.3;
const inSight = (from, to) => screen(to) >= TOP - 20 && screen(from) <= height + 20;

// Labels never overlap: each one reserves grid cells, and a label whose cells are taken is not drawn. A
// slanted label also reserves the height `rise` that it spans.
const GRID = 512;
let taken = new Uint8Array(0);
function reserveLabel(x, y, length, rise = 0) {
  const row = Math.round((y - rise / 2) / 4);
  const rowCount = 3 + Math.round(rise / 4);
  const first = Math.max(Math.floor(x / 16), 0);
  const last = Math.min(Math.floor((x + length) / 16), GRID - 1);
  if (row < 0 || (row + rowCount) * GRID > taken.length) return false;
  const cellsOf = (row) => taken.subarray(row * GRID + first, row * GRID + last + 1);
  const cells = Array.from({ length: rowCount }, (_, offset) => cellsOf(row + offset));
  if (cells.some((part) => part.includes(1))) return false;
  for (const part of cells) part.fill(1);
  return true;
}

/// Paths by key, so that everything in one colour is drawn with one call.
function paths() {
  const known = new Map();
  const get = (key) => {
    let path = known.get(key);
    if (!path) known.set(key, (path = new Path2D()));
    return path;
  };
  return { known, get };
}

let currentFont = "";
function write(text, x, y, fill, font = FONT) {
  if (font !== currentFont) pen.font = currentFont = font;
  pen.lineWidth = 3;
  pen.strokeStyle = colour.paper;
  pen.strokeText(text, x, y);
  pen.fillStyle = fill;
  pen.fillText(text, x, y);
}

function hatch(x, y, w, h, stroke, step = 7) {
  const top = Math.max(y, TOP - 10);
  const bottom = Math.min(y + h, height + 10);
  if (bottom <= top) return;
  pen.save();
  pen.beginPath();
  pen.rect(x, top, w, bottom - top);
  pen.clip();
  pen.beginPath();
  const first = Math.floor((top - w) / step) * step;
  for (let at = first; at < bottom; at += step) {
    pen.moveTo(x, at + w);
    pen.lineTo(x + w, at);
  }
  pen.strokeStyle = stroke;
  pen.lineWidth = 1;
  pen.stroke();
  pen.restore();
}

function drawCuts() {
  const tints = ["cut", "replication", "commit", "read"];
  let at = 0;
  for (const item of cuts) {
    at += 1;
    if (!inSight(item.y, item.y2)) continue;
    drawn.cuts += 1;
    const top = screen(item.y);
    const bottom = Math.max(screen(item.y2), top + 2);
    const w = laneWidth();
    item.groups.forEach((group, side) => {
      pen.fillStyle = colour[tints[side % tints.length]];
      pen.globalAlpha = colour.dark ? 0.13 : 0.085;
      for (const lane of group) if (state.lanes[lane]) pen.fillRect(laneX(lane) - w * 0.42, top, w, bottom - top);
    });
    pen.globalAlpha = 1;
    pen.setLineDash([6, 4]);
    pen.strokeStyle = colour.cut;
    pen.lineWidth = 1;
    pen.beginPath();
    for (const y of [top, bottom]) {
      pen.moveTo(GUTTER - 8, y);
      pen.lineTo(width, y);
    }
    pen.stroke();
    pen.setLineDash([]);
    pen.lineWidth = 3;
    pen.beginPath();
    const x = GUTTER - 12 - (at % 3) * 5;
    pen.moveTo(x, top);
    pen.lineTo(x, bottom);
    pen.stroke();
    // A cut is labelled at its beginning with the plan line that caused it.
    const y = Math.min(TOP + 14, bottom - 2);
    if (top < TOP && bottom > TOP + 10 && reserveLabel(GUTTER + 4, y, item.record.text.length * 7.4)) {
      labels.push([item.record.text, GUTTER + 4, y, colour.cut, BOLD]);
    }
    visible.push([item, x - 2, Math.max(top, TOP), x + 2, Math.min(bottom, height)]);
  }
}

function drawTimes() {
  pen.strokeStyle = colour.grid;
  pen.lineWidth = 1;
  pen.textAlign = "right";
  const step = 64;
  const first = Math.floor(state.scroll / step) * step;
  for (let y = first; y < state.scroll + height; y += step) {
    const at = y / state.zoom;
    if (at < 0 || at > knots.whole || Math.abs(screen(at) - screen(toY(state.moment))) < 16) continue;
    pen.beginPath();
    pen.moveTo(GUTTER - 6, screen(at));
    pen.lineTo(width, screen(at));
    pen.stroke();
    pen.font = FONT;
    pen.fillStyle = colour.quiet;
    const digits = knots.whole * state.zoom > (60 * (END - BEGIN)) / 1e6 ? 5 : 4;
    pen.fillText(clock(toTime(at), digits), GUTTER - 30, screen(at) + 4, GUTTER - 32);
  }
  pen.textAlign = "left";
}

function drawLanes() {
  const bottom = Math.min(screen(knots.whole), height);
  const top = Math.max(screen(0), TOP);
  for (const lane of rows) {
    drawn.lanes += 1;
    pen.strokeStyle = colour.lane;
    pen.lineWidth = data.lanes[lane].client ? 1 : 2;
    pen.beginPath();
    pen.moveTo(laneX(lane), top);
    pen.lineTo(laneX(lane), bottom);
    pen.stroke();
  }
  // More important states are drawn later, on top.
  for (const activity of ["slow", "follows", "stands", "leads", "paused", "down"]) {
    for (const item of spans) {
      if (item.record.what !== activity || !state.lanes[item.record.lane] || !inSight(item.y, item.y2)) continue;
      drawSpan(item, laneX(item.record.lane), screen(item.y), Math.max(screen(item.y2) - screen(item.y), 1.5));
    }
  }
}

function drawSpan(item, x, y, h) {
  const { what: activity, view, text } = item.record;
  const from = Math.max(y, TOP - 20);
  const size = Math.min(y + h, height + 20) - from;
  let half = 4;
  if (activity === "follows") {
    pen.fillStyle = viewColour(view, 0.85);
    pen.fillRect(x - 2.5, from, 5, size);
  } else if (activity === "stands") {
    pen.strokeStyle = viewColour(view);
    pen.lineWidth = 1.5;
    pen.setLineDash([3, 3]);
    pen.strokeRect(x - 6, y, 12, h);
    pen.setLineDash([]);
  } else if (activity === "leads") {
    drawn.leaders += 1;
    half = 8;
    pen.fillStyle = viewColour(view, 0.22);
    pen.fillRect(x - 11, from, 22, size);
    pen.fillStyle = viewColour(view);
    pen.fillRect(x - 6, from, 12, size);
    // The label stays visible when the beginning of a long leadership is scrolled out of view.
    if (size > 30 && y < TOP) {
      const at = Math.min(Math.max(y + 14, TOP + 16), y + h - 6);
      const caption = `leader (${data.views[view]})`;
      if (reserveLabel(x + 14, at, caption.length * 6.6)) labels.push([caption, x + 14, at, viewColour(view), BOLD]);
    }
  } else if (activity === "slow") {
    pen.strokeStyle = colour.pause;
    pen.lineWidth = 1.5;
    pen.setLineDash([1, 5]);
    pen.beginPath();
    pen.moveTo(x - 14, from);
    pen.lineTo(x - 14, from + size);
    pen.stroke();
    pen.setLineDash([]);
  } else {
    const down = activity === "down";
    const w = down ? 24 : 22;
    half = w / 2;
    drawn[down ? "downs" : "pauses"] += 1;
    pen.fillStyle = down ? colour.paper : colour.pause;
    pen.globalAlpha = down ? 1 : 0.3;
    pen.fillRect(x - half, from, w, size);
    pen.globalAlpha = 1;
    if (down) hatch(x - half, y, w, h, colour.hatch);
    pen.strokeStyle = down ? colour.hatch : colour.pause;
    pen.lineWidth = 1;
    pen.strokeRect(x - half, y, w, h);
    const at = Math.min(Math.max(y + 14, TOP + 16), y + h - 4);
    const unborn = text === "not started yet" && laneWidth() < 170;
    if (size > 16 && !unborn && (down || y < TOP) && reserveLabel(x + half + 4, at, text.length * 6.2)) {
      labels.push([text, x + half + 4, at, down ? colour.quiet : colour.pause, BOLD]);
    }
  }
  visible.push([item, x - half, from, x + half, from + size]);
}

const labels = [];
function drawLabels() {
  currentFont = "";
  for (const font of [FONT, BOLD]) {
    pen.font = currentFont = font;
    for (const [text, x, y, fill] of labels.filter((label) => label[4] === font)) {
      // The background keeps arrows from crossing out the text.
      pen.fillStyle = colour.paper;
      pen.globalAlpha = 0.85;
      pen.fillRect(x, y - 9, pen.measureText(text).width, 11);
      pen.globalAlpha = 1;
      write(text, x, y, fill, font);
    }
  }
  labels.length = 0;
}

function drawMessages() {
  const strokes = new Map();
  const path = (key) => {
    if (!strokes.has(key)) strokes.set(key, [new Path2D(), new Path2D(), new Path2D(), new Path2D()]);
    return strokes.get(key);
  };
  const named = [];
  for (const item of messages) {
    if (!item.shown) continue;
    const x1 = laneX(item.record.from);
    const x2 = laneX(item.record.to);
    const y1 = screen(item.y);
    const [lines, heads, crosses, waits] = path(item.dim ? item.dimmed : item.family);
    for (let n = 0; n < item.ys.length; n += 1) {
      const end = item.record.ends[n];
      let y2 = screen(item.ys[n]);
      if (y2 < TOP - 20 || y1 > height + 20) continue;
      drawn.arrows += 1;
      const held = screen(item.hs[n]);
      let tox = x2 > x1 ? x2 - 5 : x2 + 5;
      if (end.how === "lost" && end.at === item.at) {
        tox = x1 + (x2 - x1) * 0.4;
        y2 = y1 + 14;
      } else if (end.how === "flying") tox = x1 + (x2 - x1) * 0.8;
      else if (held !== y2) {
        waits.moveTo(tox, held);
        waits.lineTo(tox, y2);
      }
      const toy = end.how === "taken" || end.held !== undefined ? held : y2;
      lines.moveTo(x1, y1);
      lines.lineTo(tox, toy);
      if (end.how === "lost") {
        drawn.crosses += 1;
        crosses.moveTo(tox - 4, toy - 4);
        crosses.lineTo(tox + 4, toy + 4);
        crosses.moveTo(tox + 4, toy - 4);
        crosses.lineTo(tox - 4, toy + 4);
      } else if (end.how === "taken" && !isFar()) {
        head(heads, x1, y1, tox, toy);
      }
      visible.push([item, x1, y1, tox, toy]);
      if (n === 0 && !item.dim) named.push([item, x1, y1, tox, toy]);
    }
  }
  for (const [key, [lines, heads, crosses, waits]] of strokes) {
    const dim = key.endsWith("~");
    const family = dim ? key.slice(0, -1) : key;
    pen.globalAlpha = dim ? 0.1 : family === "heartbeat" || family === "link" ? 0.65 : 0.92;
    pen.strokeStyle = pen.fillStyle = colour[family];
    pen.lineWidth = family === "heartbeat" || family === "link" ? 0.9 : 1.4;
    pen.stroke(lines);
    pen.fill(heads);
    pen.setLineDash([2, 3]);
    pen.stroke(waits);
    pen.setLineDash([]);
    pen.strokeStyle = colour.bad;
    pen.lineWidth = 2;
    pen.stroke(crosses);
  }
  pen.globalAlpha = 1;
  pen.font = currentFont = FONT;
  for (const entry of named.length < NAMED_MAX ? named : []) nameArrow(...entry);
}

function head(path, x1, y1, x2, y2) {
  const length = Math.hypot(x2 - x1, y2 - y1) || 1;
  const ux = (x2 - x1) / length;
  const uy = (y2 - y1) / length;
  path.moveTo(x2, y2);
  path.lineTo(x2 - ux * 8 - uy * 3.4, y2 - uy * 8 + ux * 3.4);
  path.lineTo(x2 - ux * 8 + uy * 3.4, y2 - uy * 8 - ux * 3.4);
  path.closePath();
}

/// Draws the name of an arrow along it, near its head, if it fits.
function nameArrow(item, x1, y1, x2, y2) {
  const length = Math.hypot(x2 - x1, y2 - y1);
  const size = item.label.length * 6 + 4;
  if (length < size + 26 || Math.abs(y2 - y1) > length * 0.8) return;
  const rise = (Math.abs(y2 - y1) / length) * size;
  const nearHead = Math.min(0.5, (size / 2 + (x2 < x1 ? 90 : 22)) / length);
  const pointAt = (share) => [x2 - (x2 - x1) * share, y2 - (y2 - y1) * share];
  const point = [nearHead, 0.5, 0.7].map(pointAt).find(([x, y]) => reserveLabel(x - size / 2, y - 4, size, rise / 2));
  if (!point) return;
  const [x, y] = point;
  pen.save();
  pen.translate(x, y);
  pen.rotate(Math.atan2(y2 - y1, x2 - x1) + (x2 < x1 ? Math.PI : 0));
  pen.textAlign = "center";
  write(item.label, 0, -3, colour[item.family]);
  pen.restore();
}

function drawWrites() {
  const near = !isFar();
  const { known, get } = paths();
  for (const item of writes) {
    if (!item.shown || !inSight(item.y, item.y2)) continue;
    drawn.writes += 1;
    const { how: outcome } = item.record;
    const x = laneX(item.record.lane) - 13;
    const y = screen(item.y);
    const y2 = screen(item.y2);
    const key = (outcome === "failed" || outcome === "doubt" ? "bad" : "ink") + (item.dim ? "~" : "");
    if (outcome === "durable") drawn.durable += 1;
    visible.push([item, x - 1, y, x + 1, y2]);
    const line = get("line " + key);
    line.moveTo(x, y);
    line.lineTo(x, y2);
    if (!near) continue;
    disc(get("open " + key), x, y, 2.6);
    if (outcome === "durable") disc(get("full " + key), x, y2, 3);
    else if (outcome === "cached") disc(get("open " + key), x, y2, 2.6);
    else if (outcome !== "open") {
      line.moveTo(x - 3.5, y2 - 3.5);
      line.lineTo(x + 3.5, y2 + 3.5);
      line.moveTo(x + 3.5, y2 - 3.5);
      line.lineTo(x - 3.5, y2 + 3.5);
    }
  }
  pen.lineWidth = 1.1;
  for (const shape of ["line", "open", "full"]) {
    for (const [key, path] of known) {
      if (!key.startsWith(shape)) continue;
      pen.globalAlpha = key.endsWith("~") ? 0.12 : 1;
      pen.strokeStyle = colour[key.includes("bad") ? "bad" : "ink"];
      pen.fillStyle = shape === "open" ? colour.paper : pen.strokeStyle;
      if (shape !== "line") pen.fill(path);
      if (shape !== "full") pen.stroke(path);
    }
  }
  pen.globalAlpha = 1;
}

function disc(path, x, y, radius) {
  path.moveTo(x + radius, y);
  path.arc(x, y, radius, 0, 7);
}

const MARKS = {
  down: "bad",
  loss: "bad",
  differs: "bad",
  rots: "bad",
  "snapshot lost": "bad",
  crashes: "bad",
  "cut short": "bad",
  unsynced: "bad",
  leads: "election",
  campaigns: "election",
  "steps down": "election",
  promises: "election",
  "pre-vote": "election",
  accepts: "replication",
  proposes: "replication",
  commits: "commit",
  applies: "commit",
  chosen: "good",
  snapshot: "snapshot",
  installs: "snapshot",
  restores: "snapshot",
  starts: "good",
  plan: "cut",
  healed: "good",
  clock: "pause",
  retries: "client",
  "times out": "client",
};

function drawMarks(rank) {
  const { known, get } = paths();
  for (const item of marks) {
    if (item.record.rank !== rank || !item.shown) continue;
    const y = screen(item.y);
    if (y < TOP - 10 || y > height + 10) continue;
    drawn.marks += 1;
    const margin = item.record.lane === undefined;
    const x = margin ? GUTTER - 24 : laneX(item.record.lane);
    const name = MARKS[item.record.what] || "quiet";
    const path = get(name + (item.dim ? "~" : ""));
    visible.push([item, x, y, x, y]);
    if (rank === 1) {
      path.moveTo(x, y - 5);
      path.lineTo(x + 5, y);
      path.lineTo(x, y + 5);
      path.lineTo(x - 5, y);
      path.closePath();
    } else if (isFar()) {
      path.rect(x - 1.5, y - 1, 3, 2);
    } else {
      disc(path, x, y, rank === 2 ? 2.4 : 1.4);
    }
    if (!item.dim && rank < 3) labelMark(item, x, y, margin, colour[name]);
  }
  pen.strokeStyle = colour.paper;
  pen.lineWidth = 2.4;
  for (const [key, path] of known) {
    pen.globalAlpha = key.endsWith("~") ? 0.12 : 1;
    pen.fillStyle = colour[key.replace("~", "")];
    if (rank < 3 && !isFar()) pen.stroke(path);
    pen.fill(path);
  }
  pen.globalAlpha = 1;
}

function labelMark(item, x, y, margin, fill) {
  const { what: kind, rank, text } = item.record;
  const font = rank === 1 ? BOLD : FONT;
  // These events need no label, because the bar of a member that is down shows the same text.
  if (["down", "unsynced", "disk forgets"].includes(kind)) return;
  const caption = kind === "plan" ? text : item.label;
  const short = caption.length > 46 ? caption.slice(0, 45) + "…" : caption;
  const at = x + (margin ? 10 : 12);
  if (kind === "plan") y -= 9;
  if (reserveLabel(at, y, short.length * 5.9)) labels.push([short, at, y + 4, fill, font]);
}

function drawOperations() {
  const paint = { done: "good", refused: "quiet", unknown: "pause", open: "client" };
  for (const item of operations) {
    if (!item.shown || !inSight(item.y, item.y2)) continue;
    drawn.operations += 1;
    const { how: outcome, lane, asked, answer: reply } = item.record;
    const x = laneX(lane) + 7 + item.slot * 7;
    const y = screen(item.y);
    const h = Math.max(screen(item.y2) - y, 3);
    const from = Math.max(y, TOP - 30);
    const size = Math.min(y + h, height + 30) - from;
    pen.globalAlpha = item.dim ? 0.12 : 1;
    pen.strokeStyle = pen.fillStyle = colour[paint[outcome]];
    pen.lineWidth = 1.3;
    pen.beginPath();
    pen.roundRect(x - 2.5, from, 5, size, 2.5);
    if (outcome === "done") pen.fill();
    else {
      if (outcome === "unknown" || outcome === "open") pen.setLineDash([3, 3]);
      pen.stroke();
      pen.setLineDash([]);
    }
    pen.globalAlpha = 1;
    visible.push([item, x, from, x, from + size]);
    if (item.dim) continue;
    const cap = Math.max(Math.floor(Math.min(laneWidth() - 20, width - x - 8) / 6), 10);
    const short = (text) => (text.length > cap ? text.slice(0, cap - 1) + "…" : text);
    const at = x + 8;
    const top = Math.max(y + 8, Math.min(TOP + 12, y + h - 24));
    if (reserveLabel(at, top, short(asked).length * 5.9)) labels.push([short(asked), at, top + 4, colour.ink, BOLD]);
    if (h > 18 && outcome !== "open" && reserveLabel(at, y + h - 4, short(reply).length * 5.9)) {
      labels.push([short(reply), at, y + h - 4, colour[paint[outcome]], FONT]);
    }
  }
}

/// Names the committed batch that the run loses, at each member that loses or replaces it.
function drawLosses() {
  for (const { at, member, batch, lost } of loss ? [...loss.losses, loss.rival].filter(Boolean) : []) {
    const text = `${lost ? "loses" : "commits"} “${batchLabel(batch).slice(0, 20)}”${lost ? "" : " instead"}`;
    const x = laneX(member) + 16;
    const y = screen(toY(at)) + (lost ? 26 : -8);
    if (state.lanes[member] && reserveLabel(x, y, text.length * 6.6)) labels.push([text, x, y + 4, colour.bad, BOLD]);
  }
}

function drawViolation() {
  const { time, oracle } = data.verdict;
  if (time === null || time < BEGIN || time > END) return;
  const y = screen(toY(time));
  if (y < TOP - 20 || y > height + 20) return;
  drawn.violations += 1;
  pen.fillStyle = pen.strokeStyle = colour.bad;
  pen.lineWidth = 2;
  pen.beginPath();
  pen.moveTo(0, y);
  pen.lineTo(width, y);
  pen.stroke();
  const text = "violated: " + oracle;
  const size = text.length * 6.6 + 14;
  labels.push(["", 0, 0, colour.bad, BOLD]);
  pen.fillStyle = "#b00e28";
  pen.beginPath();
  pen.roundRect(width - size - 8, y + 5, size, 18, 4);
  pen.fill();
  pen.font = BOLD;
  pen.fillStyle = "#fff";
  pen.fillText(text, width - size - 1, y + 18);
  reserveLabel(width - size - 8, y + 17, size);
  visible.push([{ sort: "violation", record: data.verdict, at: time, until: time, lanes: [] }, 0, y, width, y]);
}

function drawSelection() {
  for (const [item, x1, y1, x2, y2] of visible) {
    if (item !== state.selected && item !== state.over) continue;
    pen.strokeStyle = colour.focus;
    pen.globalAlpha = item === state.selected ? 0.9 : 0.45;
    pen.lineWidth = 4;
    pen.beginPath();
    if (Math.abs(x1 - x2) + Math.abs(y1 - y2) < 2) pen.arc(x1, y1, 8, 0, 7);
    else if (item.sort === "span") pen.rect(x1 - 2, y1, x2 - x1 + 4, y2 - y1);
    else {
      pen.moveTo(x1, y1);
      pen.lineTo(x2, y2);
    }
    pen.stroke();
    pen.globalAlpha = 1;
  }
}

function drawHead() {
  pen.fillStyle = colour.panel;
  pen.fillRect(0, 0, width, TOP);
  pen.fillStyle = colour.rule;
  pen.fillRect(0, TOP - 1, width, 1);
  pen.textAlign = "center";
  for (const lane of rows) {
    pen.font = "650 13px system-ui, sans-serif";
    pen.fillStyle = data.lanes[lane].client ? colour.client : colour.ink;
    const kind = data.lanes[lane].client ? "client " : "member ";
    pen.fillText((laneWidth() > 100 ? kind : "") + data.lanes[lane].name, laneX(lane), 21);
  }
  pen.textAlign = "left";
  pen.font = FONT;
  pen.fillStyle = colour.panel;
  pen.fillRect(0, 0, GUTTER - 10, TOP - 1);
  pen.fillStyle = colour.quiet;
  pen.fillText("time", 12, 21);
}

/// A map of the whole run: leaders, members that were down, activity, and the position of the viewport.
function drawMinimap() {
  const ink = minimap.getContext("2d");
  const tall = (y) => 6 + (y / knots.whole) * (height - 12);
  if (!glance) drawMinimapBase((glance = glancePicture), tall);
  ink.clearRect(0, 0, 64, height);
  ink.drawImage(glance, 0, 0, 64, height);
  const top = tall(Math.max(state.scroll / state.zoom, 0));
  const bottom = tall(Math.min((state.scroll + height - TOP) / state.zoom, knots.whole));
  ink.strokeStyle = colour.focus;
  ink.lineWidth = 1.5;
  ink.strokeRect(1.5, top, 61, Math.max(bottom - top, 4));
}

/// The part of the minimap that only changes with the filters.
const glancePicture = document.createElement("canvas");
function drawMinimapBase(picture, tall) {
  const ink = picture.getContext("2d");
  if (picture.width !== minimap.width) picture.width = minimap.width;
  if (picture.height !== minimap.height) picture.height = minimap.height;
  ink.setTransform(minimap.width / 64, 0, 0, minimap.height / height, 0, 0);
  ink.clearRect(0, 0, 64, height);
  const members = data.lanes.filter((lane) => !lane.client).length;
  const w = Math.min(30 / members, 8);
  for (const item of spans) {
    const { what: activity, lane, view } = item.record;
    if (lane >= members || !["follows", "leads", "down", "paused"].includes(activity)) continue;
    ink.fillStyle =
      activity === "down"
        ? colour.hatch
        : activity === "paused"
          ? colour.pause
          : viewColour(view, activity === "leads" ? 1 : 0.3);
    ink.fillRect(8 + lane * w, tall(item.y), w - 1, Math.max(tall(item.y2) - tall(item.y), 1));
  }
  const density = new Uint16Array(Math.ceil(height) + 1);
  for (const item of messages) if (item.shown) density[Math.round(tall(item.y))] += 1;
  ink.fillStyle = colour.replication;
  density.forEach((count, y) => {
    if (count) ink.fillRect(41, y, Math.min(2 + count * 1.5, 17), 1);
  });
  ink.strokeStyle = colour.cut;
  for (const item of cuts) ink.strokeRect(4.5, tall(item.y), 1, Math.max(tall(item.y2) - tall(item.y), 1));
  if (data.verdict.time !== null) {
    ink.fillStyle = colour.bad;
    ink.fillRect(0, tall(toY(data.verdict.time)) - 1, 64, 3);
  }
}

// ---- Finding the element under the pointer.
function hit(x, y) {
  let best = null;
  let least = 7;
  for (let n = visible.length - 1; n >= 0; n -= 1) {
    const [item, x1, y1, x2, y2] = visible[n];
    if (item.dim) continue;
    const weight = item.sort === "span" || item.sort === "cut" ? 4 : item.sort === "message" ? 1 : 0;
    const away = (item.sort === "span" ? outside(x, y, x1, y1, x2, y2) : distance(x, y, x1, y1, x2, y2)) + weight;
    if (away < least) [best, least] = [item, away];
  }
  return best;
}

const outside = (x, y, x1, y1, x2, y2) => Math.max(x1 - x, x - x2, y1 - y, y - y2, 0);

function distance(x, y, x1, y1, x2, y2) {
  const dx = x2 - x1;
  const dy = y2 - y1;
  const square = dx * dx + dy * dy;
  const share = square ? Math.min(Math.max(((x - x1) * dx + (y - y1) * dy) / square, 0), 1) : 0;
  return Math.hypot(x - x1 - share * dx, y - y1 - share * dy);
}

const laneName = (lane) => data.lanes[lane].name;
const copy = (end) =>
  ({
    taken: `received at ${clock(end.at, 4)}`,
    flying: "still in flight when the run ended",
    lost: `lost at ${clock(end.at, 4)}: ${end.why}`,
  })[end.how] + (end.held !== undefined ? `, after waiting since ${clock(end.held, 4)}` : "");

/// Describes an element as a title and pairs of label and value.
function describe(item) {
  const { record } = item;
  const about = [];
  if (record.view !== undefined) about.push(["view", data.views[record.view]]);
  if (record.index !== undefined) about.push(["index", indexName(record.index)]);
  const periodRows = (extraRows) => [
    ["from", clock(record.from, 4)],
    ["to", clock(record.to, 4)],
    ["duration", millis(record.to - record.from)],
    ...extraRows,
  ];
  switch (item.sort) {
    case "message":
      return [
        `${data.kinds[record.kind].name}: ${laneName(record.from)} to ${laneName(record.to)}`,
        [
          ["sent", clock(record.sent, 4)],
          ...record.ends.map((end, n) => [n ? "duplicate" : "result", copy(end)]),
          ...record.ends
            .slice(0, 1)
            .filter((end) => end.how === "taken")
            .map((end) => ["took", millis(end.at - record.sent)]),
          ...about,
        ],
        record.text,
      ];
    case "mark":
      return [
        `${record.lane === undefined ? "" : laneName(record.lane) + " "}${record.what}`,
        [["at", clock(record.at, 4)], ...about],
        record.text,
      ];
    case "write":
      return [
        `${laneName(record.lane)}: disk`,
        periodRows([
          [
            "result",
            {
              durable: "durable",
              failed: "failed with an I/O error",
              cached: "reported as done, but not synced",
              doubt: "interrupted by a crash, so it may or may not be durable",
              open: "still in progress when the run ended",
            }[record.how],
          ],
          ...about,
        ]),
        record.text,
      ];
    case "operation":
      return [
        `${laneName(record.lane)}.${record.number}: ${record.asked}`,
        periodRows([["reply", record.answer]]),
        "",
      ];
    case "cut":
      return [
        record.text,
        periodRows([["cut", record.links.map(([a, b]) => laneName(a) + ">" + laneName(b)).join(" ")]]),
        "",
      ];
    case "batch":
      return [
        `The batch at index ${indexName(record.index)}`,
        [
          ["state", record.state],
          ["view", record.accepted ?? "unknown"],
          ["digest", record.batch],
        ],
        requestsOf(record.batch).join("\n"),
      ];
    case "keys":
      return [`The keys of ${laneName(record.number)}`, [["at", clock(state.moment, 4)]], record.pairs.join("\n")];
    case "partition":
      return ["Select the members and clients to cut off from the rest", [], ""];
    case "violation":
      return ["violated: " + record.oracle, [["at", clock(record.time, 4)]], record.text];
    default:
      return [`${laneName(record.lane)}: ${record.text}`, periodRows([]), ""];
  }
}

function element(name, text, parent, type) {
  const created = document.createElement(name);
  if (text) created.textContent = text;
  if (type) created.className = type;
  if (parent) parent.append(created);
  return created;
}

function button(text, parent, name, change) {
  const created = element("button", text, parent);
  created.type = "button";
  created.addEventListener("click", () => act(name, change));
  return created;
}

function select(item) {
  state.selected = item;
  details.replaceChildren();
  details.hidden = !item;
  if (!item) return;
  Object.assign(
    button("✕", details, "select", () => {
      clear();
      select(null);
    }),
    { className: "close", title: "Close" },
  );
  const [title, pairs, raw] = describe(item);
  element("h2", title, details);
  const list = element("dl", "", details);
  for (const [label, value] of pairs) {
    element("dt", label, list);
    element("dd", value, list);
  }
  if (raw) element("p", raw, details, "raw");
  if (isLive && item.sort === "message" && item.record.ends.some((end) => end.how !== "lost")) {
    button("Drop this message", details, "action", () => dropMessage(item.record));
  }
  if (item.record.index !== undefined) {
    const name = indexName(item.record.index);
    button(`Follow index ${name}`, details, "search", () => search("#" + name));
  }
  if (item.lanes.length) {
    button("Show only its causes", details, "past", () => {
      state.past = pastOf(item);
      find();
    });
  }
  if (state.search || state.past) button("Show all events", details, "search", clear);
}

function search(text) {
  state.search = byId("search").value = text;
  find();
  if (state.selected) select(state.selected);
}

function clear() {
  state.past = null;
  search("");
}

function step(forward) {
  const list = events.filter((item) => item.shown && !item.dim && item.record.rank !== 3);
  if (!list.length) return;
  let at = list.indexOf(state.selected);
  if (at < 0 || list[at].at !== state.moment)
    at = list.findLastIndex((item) => item.at <= state.moment) + (forward ? 0 : 1);
  const next = list[Math.min(Math.max(at + (forward ? 1 : -1), 0), list.length - 1)];
  select(next);
  pause();
  goTo(next.at);
}

function toViolation() {
  if (data.verdict.time !== null) goTo(data.verdict.time);
}

// ---- Controls.
function filter(parent, text, on, change, swatch) {
  checkbox(byId(parent), text, on, (on) => act("filter", () => keepCentre(() => change(on))), swatch);
}

function checkbox(parent, text, on, change, swatch) {
  const label = element("label", "", parent);
  const box = element("input", "", label);
  box.type = "checkbox";
  box.checked = on;
  if (swatch) element("i", "", label).style.setProperty("--swatch", `var(--${swatch})`);
  label.append(text);
  box.addEventListener("change", () => change(box.checked));
}

function setUp() {
  const withoutViolation = data.verdict.is_undecided ? "undecided" : "ok";
  document.title = `${given.name}: ${data.verdict.ok ? withoutViolation : "violated " + data.verdict.oracle}`;
  const verdict = byId("verdict");
  verdict.textContent = data.verdict.ok ? data.verdict.text : "violated: " + data.verdict.oracle;
  verdict.className = "chip " + (data.verdict.ok && !data.verdict.is_undecided ? "ok" : "bad");
  const idle = data.is_generated ? 0 : data.lines.filter((line) => line.no_effect).length;
  if (data.verdict.ok && idle) verdict.append(`, but ${idle === 1 ? "a line has" : idle + " lines have"} no effect`);
  const count = (ending) => data.overview.periods.reduce((sum, period) => sum + period.ends[ending], 0);
  const failed = count(1) + count(2);
  byId("facts").textContent = [
    data.verdict.ok && data.verdict.expected,
    failed && `${failed} of ${failed + count(0)} requests did not complete`,
    `digest ${data.verdict.digest}`,
  ]
    .filter(Boolean)
    .join("; ");
  Object.assign(byId("leftout"), {
    hidden: !data.left_out,
    textContent: !isLive
      ? data.left_out
      : `The diagram shows the time from ${clock(BEGIN)} to ${clock(END)}. To see another time, click Overview.`,
  });
  for (const id of ["legend", "keys", "families", "lanes", "layers"]) byId(id).replaceChildren();
  for (const [symbol, meaning] of [
    ["thick bar", "the member is the leader; each view has its own colour"],
    ["thin bar", "the member has voted for the view of this colour"],
    ["dashed box", "the member is a candidate"],
    ["hatched", "the member is down"],
    ["amber", "the process is paused, or slowed down if the line is dotted"],
    ["tinted band", "a network partition, with one tint for each side"],
    ["hollow dot", "a write to the disk that is not durable yet"],
    ["filled dot", "the write is durable"],
    ["red cross", "a lost message, or a disk write that failed or was interrupted"],
    ["dotted line", "a message waits for a paused receiver"],
    ["capsule", "a client's request: filled if it completed, hollow if it failed, dashed if the outcome is unknown"],
    ["diamond", "an important event, such as a crash or an election"],
    ["left margin", "lines of the scenario, and the time at which a quorum has stored a batch"],
  ]) {
    const line = element("div", "", byId("legend"));
    element("b", symbol + " ", line);
    line.append(" " + meaning);
  }
  for (const [key, meaning] of [
    ["+ -", "zoom"],
    ["0", "fit the whole run"],
    ["arrows", "scroll"],
    ["page up, down", "scroll by a page"],
    ["n, p", "next and previous event"],
    ["v", "go to the violation"],
    ["t", "shorten idle time or show it to scale"],
    ["c", "show only the events that can have caused the selected one"],
    ["/", "search"],
    ["o", "open the overview"],
    ["space", "play or pause"],
    ["esc", "show everything"],
  ]) {
    const line = element("div", "", byId("keys"));
    element("b", key + " ", line);
    line.append(" " + meaning);
  }
  const presentFamilies = new Set(messages.map((item) => item.family));
  for (const family of FAMILIES.filter((family) => presentFamilies.has(family))) {
    filter(
      "families",
      family,
      state.families[family],
      (on) => {
        state.families[family] = on;
      },
      family,
    );
  }
  data.lanes.forEach((lane, number) => {
    filter("lanes", lane.name, state.lanes[number], (on) => {
      state.lanes[number] = on;
    });
  });
  for (const [layer, text] of [
    ["moments", "main events"],
    ["disk", "disk writes"],
    ["detail", "minor events"],
  ]) {
    filter("layers", text, state.layers[layer], (on) => {
      state.layers[layer] = on;
    });
  }
}

function toggleEven() {
  keepCentre(() => {
    state.even = !state.even;
  });
  byId("even").setAttribute("aria-pressed", String(state.even));
}

function listen() {
  byId("in").addEventListener("click", () => act("zoom", () => zoomBy(1.5)));
  byId("out").addEventListener("click", () => act("zoom", () => zoomBy(1 / 1.5)));
  byId("fit").addEventListener("click", () => act("zoom", fit));
  byId("even").addEventListener("click", () => act("filter", toggleEven));
  byId("search").addEventListener("input", (event) =>
    act("search", () => {
      state.search = event.target.value;
      find();
    }),
  );
  byId("search").addEventListener("keydown", (event) => {
    if (event.key === "Enter") act("step", () => step(!event.shiftKey));
  });
  canvas.addEventListener(
    "wheel",
    (event) => {
      event.preventDefault();
      const y = event.offsetY;
      if (event.ctrlKey || event.metaKey) act("zoom", () => zoomBy(Math.exp(-event.deltaY / 300), y));
      else
        act("pan", () => {
          const unit = event.deltaMode === 1 ? 16 : 1;
          if (event.shiftKey) state.shift += event.deltaY * unit;
          else state.scroll += event.deltaY * unit;
          state.shift += event.deltaX * unit;
          clampView();
        });
    },
    { passive: false },
  );
  drag();
  minimap.addEventListener("pointerdown", (event) => {
    minimap.setPointerCapture(event.pointerId);
    jump(event);
  });
  minimap.addEventListener("pointermove", (event) => {
    if (event.buttons) jump(event);
  });
  document.addEventListener("keydown", key);
  // A resized canvas is empty, so it is redrawn at once to avoid flicker.
  const fresh = () => {
    act("resize", () => {
      resize();
      clampView();
    });
    cancelAnimationFrame(frame);
    flush();
  };
  new ResizeObserver(() => {
    const box = byId("stage").getBoundingClientRect();
    if (Math.max(box.width, 300) !== width || Math.max(box.height, 150) !== height) fresh();
  }).observe(byId("stage"));
  window.matchMedia("(prefers-color-scheme: dark)").addEventListener("change", fresh);
}

function jump(event) {
  const share = Math.min(Math.max((event.offsetY - 6) / (height - 12), 0), 1);
  act("pan", () => showTime(toTime(share * knots.whole)));
}

function drag() {
  const fingers = new Map();
  let moved = 0;
  canvas.addEventListener("pointerdown", (event) => {
    canvas.setPointerCapture(event.pointerId);
    fingers.set(event.pointerId, [event.offsetX, event.offsetY]);
    moved = 0;
  });
  canvas.addEventListener("pointermove", (event) => {
    const before = fingers.get(event.pointerId);
    if (!before) return point(event);
    const x = event.offsetX;
    const y = event.offsetY;
    moved += Math.abs(x - before[0]) + Math.abs(y - before[1]);
    const other = [...fingers].find(([id]) => id !== event.pointerId);
    act(other ? "zoom" : "pan", () => {
      if (other) zoomBy(spread(y, other[1][1]) / spread(before[1], other[1][1]), (y + other[1][1]) / 2);
      state.scroll -= other ? 0 : y - before[1];
      state.shift -= x - before[0];
      clampView();
      canvas.classList.add("dragging");
    });
    fingers.set(event.pointerId, [x, y]);
  });
  const up = (event) => {
    fingers.delete(event.pointerId);
    canvas.classList.remove("dragging");
    if (event.type === "pointerup" && moved < 6)
      act("select", () => {
        const item = hit(event.offsetX, event.offsetY);
        select(item);
        pause();
        state.moment =
          item && item.at === item.until ? item.at : toTime((event.offsetY - TOP + state.scroll) / state.zoom);
      });
  };
  canvas.addEventListener("pointerup", up);
  canvas.addEventListener("pointercancel", up);
  canvas.addEventListener("pointerleave", () => {
    tip.hidden = true;
  });
}

const spread = (a, b) => Math.max(Math.abs(a - b), 20);

function point(event) {
  const over = hit(event.offsetX, event.offsetY);
  if (over !== state.over)
    act("point", () => {
      state.over = over;
    });
  canvas.classList.toggle("over", state.over !== null);
  tip.hidden = state.over === null;
  if (!state.over) return;
  const [title, pairs, raw] = describe(state.over);
  const first = pairs
    .slice(0, 2)
    .map((pair) => pair.join(" "))
    .join(", ");
  tip.textContent = `${title} — ${first}${raw ? "\n" + raw : ""}`;
  tip.style.left = Math.min(event.offsetX + 14, Math.max(width - 390, 0)) + "px";
  tip.style.top = Math.min(event.offsetY + 16, height - 70) + "px";
}

function key(event) {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.key === "Escape")
    return act("search", () => {
      clear();
      select(null);
      canvas.focus();
    });
  if (event.target.matches("input, textarea, select") || (event.key === " " && event.target.matches("button"))) return;
  const page = (height - TOP) * 0.8;
  const move = (down, right) => [
    "pan",
    () => {
      state.scroll += down;
      state.shift += right;
      clampView();
    },
  ];
  const keys = isOverview()
    ? OVERVIEW_KEYS
    : {
        "+": ["zoom", () => zoomBy(1.3)],
        "=": ["zoom", () => zoomBy(1.3)],
        "-": ["zoom", () => zoomBy(1 / 1.3)],
        0: ["zoom", fit],
        v: ["pan", toViolation],
        t: ["filter", toggleEven],
        o: ["zoom", openOverview],
        n: ["step", () => step(true)],
        p: ["step", () => step(false)],
        " ": ["moment", togglePlayback],
        c: [
          "past",
          () => {
            if (state.selected) {
              state.past = pastOf(state.selected);
              find();
            }
          },
        ],
        ArrowDown: move(60, 0),
        ArrowUp: move(-60, 0),
        ArrowRight: move(0, 60),
        ArrowLeft: move(0, -60),
        PageDown: move(page, 0),
        PageUp: move(-page, 0),
        Home: move(-1e9, 0),
        End: move(1e9, 0),
      };
  if (event.key === "/") {
    event.preventDefault();
    return byId("search").focus();
  }
  const found = keys[event.key];
  if (!found) return;
  event.preventDefault();
  act(...found);
}

// ---- Self-test: whether the page draws all of its data, and how long its handlers take.
function selfTest() {
  closeOverview();
  const everything = (on) => {
    for (const family of FAMILIES) state.families[family] = on || (family !== "heartbeat" && family !== "link");
    state.layers.detail = on;
  };
  const settle = (name, change) => {
    act(name, change);
    cancelAnimationFrame(frame);
    flush();
    return timings[name];
  };
  const fitted = [];
  for (const even of [true, false]) {
    settle("filter", () =>
      keepCentre(() => {
        everything(true);
        state.even = even;
      }),
    );
    settle("zoom", fit);
    fitted.push({ ...drawn });
  }
  const median = (list) => list.sort((a, b) => a - b)[list.length >> 1];
  const times = (name, change) => median(Array.from({ length: 15 }, (_, n) => settle(name, () => change(n))));
  const measured = {};
  state.even = true;
  settle("filter", () => keepCentre(() => {}));
  settle("zoom", fit);
  measured.zoom = times("zoom", (n) => zoomBy(n % 2 ? 1.3 : 1 / 1.3, height / 2));
  measured.filter = times("filter", (n) =>
    keepCentre(() => {
      state.families.heartbeat = n % 2 === 0;
    }),
  );
  measured.search = times("search", (n) => search(n % 2 ? "accept" : "#3"));
  clear();
  measured.pan = times("pan", (n) => {
    state.scroll += n % 2 ? 90 : -90;
    clampView();
  });
  measured.point = times("point", (n) => {
    state.over = hit(GUTTER + n * 31, TOP + n * 17);
  });
  everything(false);
  const result = element("pre", "", document.body);
  result.id = "selftest";
  result.textContent = JSON.stringify({ even: fitted[0], linear: fitted[1], measured, events: events.length });
}

/// The time at which a failing run goes wrong: when the last copy of a committed write is lost, or else the time of the
/// violation. Undefined if the run passes, or if the page has no events for that time.
function failureTime() {
  if (data.verdict.ok) return undefined;
  return [loss?.lostAt, data.verdict.time].find((time) => BEGIN <= time && time <= END);
}

/// Shows a run at `moment`, which keeps its position on the screen. By default, the run opens at the time in the URL
/// (#612.5ms), or else at its failure, or else at its first fault or request. A long run that passes opens on its
/// overview.
function show(diagram, moment) {
  const isFirst = !data;
  let share = moment === undefined ? 0.12 : (screen(toY(moment)) - TOP) / (height - TOP);
  data = diagram;
  [BEGIN, END] = data.shown;
  if (state.lanes.length !== data.lanes.length) state.lanes = data.lanes.map(() => true);
  state.past = null;
  document.body.classList.remove("empty");
  pause();
  select(null);
  setUpMoment();
  setUpOverview();
  collectEvents();
  setUp();
  if (isLive) setUpActions();
  resize();
  rebuild();
  if (isFirst) {
    listen();
    listenToMoment();
    listenToOverview();
    if (knots.whole * state.zoom < height - TOP - MARGIN) fit();
  }
  const named = /^#(\d+\.?\d*)ms$/.exec(location.hash);
  // At time zero no member has started, so there is nothing to see or to break.
  const first = events.find((item) => item.at > 0 && (item.sort === "operation" || item.record.what === "plan"));
  const failure = failureTime();
  if (moment === undefined && !named && failure !== undefined) {
    moment = failure;
    // Most of the screen shows the events that lead up to the failure.
    share = 0.76;
  }
  moment ??= named ? Number(named[1]) * 1e6 : (first?.at ?? BEGIN);
  showTime(moment, share);
  goTo(moment);
  if (isFirst && !named && data.opens_on_overview) openOverview();
  flush();
}
