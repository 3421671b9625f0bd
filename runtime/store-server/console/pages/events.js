// `ios events`: what has happened to the members.

import { call } from "../api.js";
import { visible } from "../bytes.js";
import { h } from "../dom.js";
import { plural, sentence, timeOfDay } from "../format.js";
import {
  ago,
  badge,
  button,
  card,
  empty,
  forbidden,
  heading,
  loaded,
  muted,
  notice,
  prose,
  table,
  tabs,
} from "../widgets.js";

const PAGE_ROWS = 200;
/** An event that follows a gap of this length starts a new card. */
const QUIET_MS = 60_000;
const TONES = { error: "bad", warning: "warn", ok: "good" };

/** Splits events into bursts. The events of a burst are in chronological order, and the latest burst comes first. */
function bursts(events) {
  const all = [];
  for (const event of events) {
    if (event.time_ms - all.at(-1)?.at(-1).time_ms < QUIET_MS) all.at(-1).push(event);
    else all.push([event]);
  }
  return all.reverse();
}

function burstCard(events) {
  const start = events[0].time_ms;
  const list = table(events, [
    ["Time", (event) => h("time.muted", timeOfDay(event.time_ms)), "tight"],
    ["At", (event) => h("b", event.member), "member"],
    ["Kind", (event) => badge(event.kind, TONES[event.level]), "kind"],
    ["Event", (event) => h(event.level === "error" ? "b" : "span", prose(sentence(visible(event.text))))],
  ]);
  const title = new Date(Number(start)).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "long" });
  return card(title, muted(plural(events.length, "event"), " · ", ago(start)), h("div.events", list));
}

export function events(view, { only }) {
  const recent = view.poll("events", () => call("ios/events"));
  let wanted = PAGE_ROWS;
  const showOlder = () => {
    wanted += PAGE_ROWS;
    view.redraw();
  };
  const draw = ({ events = [], missing = [] }) => {
    const chosen = events.filter((event) => !only || event.level !== "info");
    return [
      missing.map(({ name, reason }) => notice("warn", `The events of ${name} are missing:`, reason)),
      bursts(chosen.slice(-wanted)).map(burstCard),
      !chosen.length && empty("events", "No such events", "The reachable members have recorded none."),
      chosen.length > wanted && h("div.more", button("Show older", showOlder)),
    ];
  };
  const choices = tabs("events", { only }, "only", { "": "All", problems: "Problems" });
  return () => [
    heading("Events", "Elections, restarts and problems, as each member saw them", choices),
    loaded(recent, draw, () => forbidden("The events need the role `ios:monitor`.")),
  ];
}
