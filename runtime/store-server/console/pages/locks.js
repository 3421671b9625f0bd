// Locks, elections and semaphores with their queues, and leases.

import { call, pages } from "../api.js";
import { fromBase64, show } from "../bytes.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { count, duration, leaseId, plural } from "../format.js";
import {
  ago,
  badge,
  button,
  card,
  client,
  empty,
  filter,
  forbidden,
  heading,
  href,
  keyLink,
  loaded,
  meter,
  muted,
  notice,
  table,
  tabs,
} from "../widgets.js";
import { readableKeys } from "./access.js";

const PAGE_ROWS = 100;
const WAITERS_MAX = 10;

function revokeButton(view, id, owner) {
  const draw = () => ({
    title: `Revoke lease ${leaseId(id)}?`,
    body: [
      h("p", client(owner)),
      h("p", "All keys of this lease are deleted. Each of its locks goes to the next waiter."),
      notice(
        "warn",
        "The holder runs on until it notices.",
        "Meanwhile two programs may act as the holder, unless their resource checks the fencing token. ",
        "Stop the holder first if you can.",
      ),
    ],
    action: "Revoke lease",
    tone: "danger",
  });
  const revoke = () => call("lease/revoke", { ID: id }).then(() => "The lease is revoked");
  return button("Revoke", () => openDialog(view, draw, revoke), "small");
}

function owner({ user, host, process, program, author }) {
  return { ...author, user: user ?? author?.user, ...(host && { program, address: `${host}, pid ${process}` }) };
}

function queue(view, { name, kind, permits, holders = [], waiters = [], holder_count = 0, waiter_count = 0 }) {
  const rows = [
    ...holders.map((it) => ({ ...it, state: badge(kind === "election" ? "leads" : "holds", "good") })),
    ...waiters.slice(0, WAITERS_MAX).map((it) => ({ ...it, state: badge("waits") })),
  ];
  const value = (it) => h("span.key", show(fromBase64(it.value).slice(0, 80)));
  const list = table(rows, [
    ["State", (it) => it.state, "tight"],
    ["Client", (it) => client(owner(it))],
    ...(kind === "election" ? [["Value", value, "optional"]] : []),
    ["Lease", (it) => it.lease && h("code", leaseId(it.lease)), "number optional"],
    ["Token", (it) => it.token, "number optional"],
    ["Since", (it) => ago(it.time_ms), "number"],
    ["", (it) => it.lease && revokeButton(view, it.lease, owner(it)), "number"],
  ]);
  const taken = kind === "semaphore" ? `${count(holder_count)} of ${plural(permits, "permit")} · ` : "";
  return card(show(fromBase64(name)), [muted(taken, plural(waiter_count, "waiter")), badge(kind, "info")], list);
}

function leaseTable(view, leases) {
  const holder = (it) => ({ ...it.author, user: it.owner ?? it.author?.user });
  const others = (it) => it.key_count > 1 && muted(` and ${count(it.key_count - 1)} more`);
  return table(leases, [
    ["Lease", (it) => h("span.key", leaseId(it.id)), "optional"],
    ["Owner", (it) => client(holder(it)), "optional"],
    ["Keys", (it) => (it.key_count ? [keyLink(fromBase64(it.first_key)), others(it)] : muted("none"))],
    ["Time left", (it) => [duration(it.remaining_ms), muted(` of ${duration(it.ttl_ms)}`)], "number"],
    ["", (it) => meter(it.remaining_ms ?? 0, it.ttl_ms), "bar optional"],
    ["", (it) => revokeButton(view, it.id, holder(it)), "number"],
  ]);
}

export function locks(view, { tab, prefix = "" }, caller) {
  const subject = tab === "leases" ? "leases" : "locks";
  let wanted = PAGE_ROWS;
  const list = view.poll(subject, async ({ signal, progress }) => {
    const rows = [];
    for await (const page of pages(`ios/${subject}`, { prefix: btoa(prefix), limit: PAGE_ROWS + 1 }, signal)) {
      rows.push(...(page[subject] ?? []));
      progress(rows.length ? rows : undefined);
      if (rows.length > wanted) break;
    }
    return rows;
  });
  const showMore = () => {
    wanted += PAGE_ROWS;
    list.refresh();
  };
  const draw = (all) => {
    const hint = subject === "locks" ? "`ios lock NAME -- COMMAND` takes one." : "`ios lease grant 60s` makes one.";
    if (!all.length) return empty("locks", `No ${subject}`, hint);
    const rows = all.slice(0, wanted);
    return [
      subject === "locks" ? rows.map((it) => queue(view, it)) : card("Leases", [], leaseTable(view, rows)),
      all.length > wanted && h("div.more", button("Show more", showMore)),
    ];
  };
  const denied = () =>
    subject === "locks"
      ? readableKeys(view, caller, "locks")
      : forbidden("This list needs the right to read all keys.");
  return () => [
    heading(
      "Locks",
      "Who holds what, and who waits",
      subject === "locks" && filter("Filter by prefix", prefix, (prefix) => href("locks", { prefix })),
      tabs("locks", { tab }, "tab", { "": "Locks", leases: "Leases" }),
    ),
    loaded(list, draw, denied),
  ];
}
