// The console's version of `ios top` and `ios clients`.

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
  const errors = (row) => (perSecond(row, "errors") ? badge(rate(perSecond(row, "errors")), "bad") : muted("0"));
  return [
    ["Requests/s", (row) => h("b", rate(perSecond(row, "requests"))), "number"],
    ["", (row) => meter(perSecond(row, "requests"), perSecond(busiest, "requests")), "bar optional"],
    ["Writes/s", (row) => rate(perSecond(row, "writes")), "number optional"],
    ["Errors/s", errors, "number optional"],
    ["In", (row) => bandwidth(row, "received_bytes"), "number optional"],
    ["Out", (row) => bandwidth(row, "sent_bytes"), "number optional"],
    ["Latency", (row) => latency(row.traffic?.mean_latency_us), "number"],
  ];
}

function traffic({ clients = [], prefixes = [] }) {
  const link = (prefix) => (prefix ? h("a.key", { href: href("keys", { prefix }) }, show(prefix)) : muted("no prefix"));
  const list = (title, rows, ...columns) => {
    const quiet = empty("clients", "All quiet", "There were no such requests in the last few seconds.");
    const content = rows.length ? table(rows.slice(0, ROWS_MAX), [...columns, ...trafficColumns(rows)]) : quiet;
    return card(title, muted("last 10 seconds"), content);
  };
  const request = (row) => h("span.client", keyName(row.key), " ", muted(row.operation));
  return [
    list("Busiest clients", clients, ["Client", client], ["Recent request", request, "optional"]),
    list("Busiest prefixes", prefixes, ["Prefix", (row) => link(fromBase64(row.prefix))]),
  ];
}

const shown = (total = 0) => muted(total > ROWS_MAX ? `${ROWS_MAX} of ${count(total)}` : count(total));

function connections({ connections = [], connection_count }) {
  const list = table(connections.slice(0, ROWS_MAX), [
    ["Client", client],
    ["Member", (connection) => connection.member],
    ["Protocol", (connection) => badge(connection.protocol), "optional"],
    ["Sessions", (connection) => count(connection.sessions?.length), "number optional"],
    ["Watches", (connection) => count(connection.watches), "number optional"],
    ["Unsent", (connection) => size(connection.unsent_bytes), "number optional"],
    ["Idle", (connection) => duration(connection.idle_ms), "number optional"],
    ["Age", (connection) => duration(connection.age_ms), "number"],
  ]);
  return card("Connections", shown(connection_count), list);
}

function watches({ watches = [], watch_count }) {
  const list = table(watches.slice(0, ROWS_MAX), [
    ["Client", client],
    ["Keys", (watch) => (watch.is_hidden ? muted("hidden") : [keyName(watch.key), watch.is_range && muted("…")])],
    ["Member", (watch) => watch.member, "optional"],
    ["Behind", (watch) => (watch.behind ? badge(count(watch.behind), "warn") : badge("up to date", "good")), "number"],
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
    heading("Clients", "The clients of all members", tabs("clients", parameters, "tab", choices)),
    loaded(usage, (value) => [value.missing?.map(missing), drawTab(value)]),
  ];
}
