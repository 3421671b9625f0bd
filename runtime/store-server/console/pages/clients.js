// `ios top` and `ios clients`.

import { call } from "../api.js";
import { fromBase64, show } from "../bytes.js";
import { h } from "../dom.js";
import { count, duration, latency, rate, size } from "../format.js";
import { badge, card, client, empty, heading, href, loaded, meter, muted, notice, table, tabs } from "../widgets.js";

const ROWS_MAX = 200;

/** The API has rates per minute. */
const perSecond = (row, field) => (row.traffic?.[field] ?? 0) / 60;
const bandwidth = (row, field) => `${size(perSecond(row, field))}/s`;
const keyName = (key) => h("span.key", show(fromBase64(key)));

function trafficColumns([busiest]) {
  const errors = (it) => (perSecond(it, "errors") ? badge(rate(perSecond(it, "errors")), "bad") : muted("0"));
  return [
    ["Requests/s", (it) => h("b", rate(perSecond(it, "requests"))), "number"],
    ["", (it) => meter(perSecond(it, "requests"), perSecond(busiest, "requests")), "bar optional"],
    ["Writes/s", (it) => rate(perSecond(it, "writes")), "number optional"],
    ["Errors/s", errors, "number optional"],
    ["In", (it) => bandwidth(it, "received_bytes"), "number optional"],
    ["Out", (it) => bandwidth(it, "sent_bytes"), "number optional"],
    ["Latency", (it) => latency(it.traffic?.mean_latency_us), "number"],
  ];
}

function traffic({ clients = [], prefixes = [] }) {
  const link = (prefix) => (prefix ? h("a.key", { href: href("keys", { prefix }) }, show(prefix)) : muted("no prefix"));
  const list = (title, rows, ...columns) => {
    const quiet = empty("clients", "All quiet", "There were no such requests in the last seconds.");
    const content = rows.length ? table(rows.slice(0, ROWS_MAX), [...columns, ...trafficColumns(rows)]) : quiet;
    return card(title, muted("last 10 seconds"), content);
  };
  const request = (it) => h("span.client", keyName(it.key), " ", muted(it.operation));
  return [
    list("Busiest clients", clients, ["Client", client], ["Recent request", request, "optional"]),
    list("Busiest prefixes", prefixes, ["Prefix", (it) => link(fromBase64(it.prefix))]),
  ];
}

const shown = (total = 0) => muted(total > ROWS_MAX ? `${ROWS_MAX} of ${count(total)}` : count(total));

function connections({ connections = [], connection_count }) {
  const list = table(connections.slice(0, ROWS_MAX), [
    ["Client", client],
    ["Member", (it) => it.member],
    ["Protocol", (it) => badge(it.protocol), "optional"],
    ["Sessions", (it) => count(it.sessions?.length), "number optional"],
    ["Watches", (it) => count(it.watches), "number optional"],
    ["Unsent", (it) => size(it.unsent_bytes), "number optional"],
    ["Idle", (it) => duration(it.idle_ms), "number optional"],
    ["Age", (it) => duration(it.age_ms), "number"],
  ]);
  return card("Connections", shown(connection_count), list);
}

function watches({ watches = [], watch_count }) {
  const list = table(watches.slice(0, ROWS_MAX), [
    ["Client", client],
    ["Keys", (it) => (it.is_hidden ? muted("hidden") : [keyName(it.key), it.is_range && muted("…")])],
    ["Member", (it) => it.member, "optional"],
    ["Behind", (it) => (it.behind ? badge(count(it.behind), "warn") : badge("up to date", "good")), "number"],
  ]);
  const none = empty("clients", "No watches", "`ios watch KEY` opens one.");
  return card("Watches", shown(watch_count), watches.length ? list : none);
}

export function clients(view, parameters) {
  const drawTab = new Map(Object.entries({ connections, watches })).get(parameters.tab) ?? traffic;
  const usage = view.poll("usage", () => call(drawTab === traffic ? "ios/top" : "ios/clients"));
  const missing = ({ name, reason }) => notice("warn", `The clients of ${name} are missing:`, reason);
  const choices = { "": "Traffic", connections: "Connections", watches: "Watches" };
  return () => [
    heading("Clients", "Who uses the cluster, at all members", tabs("clients", parameters, "tab", choices)),
    loaded(usage, (value) => [value.missing?.map(missing), drawTab(value)]),
  ];
}
