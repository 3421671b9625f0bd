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
        "The holder keeps running until it notices the loss.",
        "Until then, two programs may act as the holder, unless the resource checks the fencing token. ",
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
    ...holders.map((holder) => ({ ...holder, state: badge(kind === "election" ? "leads" : "holds", "good") })),
    ...waiters.slice(0, WAITERS_MAX).map((waiter) => ({ ...waiter, state: badge("waits") })),
  ];
  const value = (row) => h("span.key", show(fromBase64(row.value).slice(0, 80)));
  const list = table(rows, [
    ["State", (row) => row.state, "tight"],
    ["Client", (row) => client(owner(row))],
    ...(kind === "election" ? [["Value", value, "optional"]] : []),
    ["Lease", (row) => row.lease && h("code", leaseId(row.lease)), "number optional"],
    ["Token", (row) => row.token, "number optional"],
    ["Since", (row) => ago(row.time_ms), "number"],
    ["", (row) => row.lease && revokeButton(view, row.lease, owner(row)), "number"],
  ]);
  const taken = kind === "semaphore" ? `${count(holder_count)} of ${plural(permits, "permit")} · ` : "";
  return card(show(fromBase64(name)), [muted(taken, plural(waiter_count, "waiter")), badge(kind, "info")], list);
}

function leaseTable(view, leases) {
  const holder = (lease) => ({ ...lease.author, user: lease.owner ?? lease.author?.user });
  const others = (lease) => lease.key_count > 1 && muted(` and ${count(lease.key_count - 1)} more`);
  return table(leases, [
    ["Lease", (lease) => h("span.key", leaseId(lease.id)), "optional"],
    ["Owner", (lease) => client(holder(lease)), "optional"],
    ["Keys", (lease) => (lease.key_count ? [keyLink(fromBase64(lease.first_key)), others(lease)] : muted("none"))],
    ["Time left", (lease) => [duration(lease.remaining_ms), muted(` of ${duration(lease.ttl_ms)}`)], "number"],
    ["", (lease) => meter(lease.remaining_ms ?? 0, lease.ttl_ms), "bar optional"],
    ["", (lease) => revokeButton(view, lease.id, holder(lease)), "number"],
  ]);
}

export function locks(view, { tab, prefix = "" }, caller) {
  const listName = tab === "leases" ? "leases" : "locks";
  let wanted = PAGE_ROWS;
  const list = view.poll(listName, async ({ signal, progress }) => {
    const rows = [];
    for await (const page of pages(`ios/${listName}`, { prefix: btoa(prefix), limit: PAGE_ROWS + 1 }, signal)) {
      rows.push(...(page[listName] ?? []));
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
    const hint =
      listName === "locks" ? "Take one with `ios lock NAME -- COMMAND`." : "Create one with `ios lease grant 60s`.";
    if (!all.length) return empty("locks", `No ${listName}`, hint);
    const rows = all.slice(0, wanted);
    return [
      listName === "locks" ? rows.map((lock) => queue(view, lock)) : card("Leases", [], leaseTable(view, rows)),
      all.length > wanted && h("div.more", button("Show more", showMore)),
    ];
  };
  const denied = () =>
    listName === "locks"
      ? readableKeys(view, caller, "locks")
      : forbidden("This list needs permission to read all keys.");
  return () => [
    heading(
      "Locks",
      "Locks, elections and leases, with their holders and waiters",
      listName === "locks" && filter("Filter by prefix", prefix, (prefix) => href("locks", { prefix })),
      tabs("locks", { tab }, "tab", { "": "Locks", leases: "Leases" }),
    ),
    loaded(list, draw, denied),
  ];
}
