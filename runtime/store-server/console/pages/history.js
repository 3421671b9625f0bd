// Who changed what, and when: the changes of a key or a prefix, by operation.

import { call } from "../api.js";
import { fromBase64, parse, show } from "../bytes.js";
import { field, input } from "../dialog.js";
import { diff } from "../diff.js";
import { h } from "../dom.js";
import { plural, size, timeOfDay } from "../format.js";
import { icon } from "../icons.js";
import { commonPrefix, operationOf, scan, selectionOf } from "../operations.js";
import {
  ago,
  badge,
  breadcrumbs,
  button,
  card,
  client,
  empty,
  filter,
  heading,
  href,
  keyLink,
  loaded,
  muted,
  tabs,
} from "../widgets.js";
import { readableKeys } from "./access.js";
import { revert, undo } from "./undo.js";

const PAGE_OPERATIONS = 20;
/** The rest of a larger revision is skipped, so that it does not hide older ones. */
const REVISION_CHANGES_MAX = 50;
/** The list reads at most this many pages to count the keys of an operation. The undo dialog counts all of them. */
const COUNTED_PAGES_MAX = 100;
const FOLDED_CHANGES = 3;
const LIVE_CHANGES = 7;

export const authorOf = ({ author }) => (author?.lease_expiry ? muted("an expired lease") : client(author));
const kindOf = (change) =>
  change.deleted ? badge("deleted", "bad") : change.created ? badge("created", "good") : badge("changed", "info");

/** Matches an author as `ios history --author` does. A browser is matched by the name that the list shows. */
function isNamed({ user, address, program = "", lease_expiry }, name) {
  const padWords = (text) => ` ${text.replace(/[@/[\]()]/g, " ")} `;
  const shown = lease_expiry ? "lease expired" : program.replace(/^Mozilla\/5.0 \(.*/, "browser");
  return [user, address].includes(name) || (!user && padWords(shown).includes(padWords(name)));
}

/** The revision below which the list begins. */
async function upperBound({ before, to }) {
  if (!to) return before;
  // The list shows whole seconds, so the bound includes the whole second of `to`.
  const next = BigInt((await call("ios/revision", { time_ms: Number(to) + 999 })).revision ?? 0) + 1n;
  return before && BigInt(before) < next ? before : `${next}`;
}

async function readOperations(filters, state, { signal, progress }) {
  const operations = new Map();
  const author = show(filters.author ?? "");
  const selection = { ...selectionOf(filters), limit: author ? 1000 : REVISION_CHANGES_MAX + 1 };
  const isTooOld = (change) => Number(change.time_ms) < Number(filters.from);
  let position = { before_revision: await upperBound(filters) };
  for (;;) {
    signal.throwIfAborted();
    const page = await call("ios/history", { ...selection, ...position });
    const { changes = [] } = page;
    for (const change of changes) {
      const operation = operationOf(change);
      if (isTooOld(change) || (author && !isNamed(operation.author, author))) continue;
      if (!operations.has(operation.id)) operations.set(operation.id, { ...change, ...operation, changes: [] });
      const entry = Object.assign(operations.get(operation.id), { oldest: change.revision });
      if (entry.changes.length <= REVISION_CHANGES_MAX) entry.changes.push(change);
    }
    const hasOlder = operations.size > state.wanted;
    const list = { revisions: [...operations.values()].slice(0, state.wanted), hasOlder, state, page };
    if (hasOlder || !page.more || changes.some(isTooOld)) return list;
    progress(operations.size ? list : undefined);
    const last = changes.at(-1)?.revision;
    const skips = last && changes.at(-1 - REVISION_CHANGES_MAX)?.revision === last;
    position = skips ? { before_revision: last } : { ...position, cursor: page.cursor };
  }
}

const needsCount = (entry) => entry.isMarked || entry.changes.length > REVISION_CHANGES_MAX;

/** Counts the keys of the large operations, each once. The list does not wait for that. */
async function countKeys(view, scope, entries, totals, { signal, progress }) {
  totals.forEach((_, revision) => entries.some((entry) => entry.revision === revision) || totals.delete(revision));
  for (const entry of entries.filter((candidate) => needsCount(candidate) && !totals.has(candidate.revision))) {
    let total = undefined;
    let pageCount = 0;
    for await (total of scan(scope, entry, `${BigInt(entry.revision) + 1n}`, signal)) {
      progress();
      if (++pageCount === COUNTED_PAGES_MAX) break;
    }
    totals.set(entry.revision, total);
    view.redraw();
  }
}

/** The resource with the newest operations on `key` or `prefix`. `before`, `author`, `from` and `to` narrow it. */
export function revisionsOf(view, filters) {
  const state = { wanted: PAGE_OPERATIONS, unfolded: new Set(), totals: new Map() };
  let entries = [];
  const counter = view.poll("totals", (run) => countKeys(view, filters, entries, state.totals, run));
  return view.poll("revisions", async (run) => {
    const list = await readOperations(filters, state, run);
    const isFirst = !entries.length;
    entries = list.revisions;
    if (isFirst && !run.signal.aborted) counter.refresh();
    return list;
  });
}

function totalOf(total) {
  if (!total?.keys) return muted("Counting the keys…");
  const prefix = total.stretches.map((stretch) => stretch.prefix).reduce(commonPrefix);
  if (total.more || total.isPartial) return h("b", `At least ${plural(total.keys, "key")}`);
  const prefixLabel = prefix && [" with the prefix ", h("span.key", show(prefix.slice(0, 300)))];
  return h("div", h("b", plural(total.keys, "key")), prefixLabel);
}

function changeOf(change, hasDiff) {
  const before = fromBase64(change.prev_value);
  const after = fromBase64(change.value);
  const isCut = change.size > after.length || change.prev_size > before.length;
  return [
    h("div.change", kindOf(change), keyLink(fromBase64(change.key))),
    hasDiff && diff(change.created || change.compacted ? undefined : before, change.deleted ? undefined : after),
    hasDiff && isCut && h("small", `Only the first ${size(Math.max(before.length, after.length))} are compared.`),
    change.compacted && h("small", "The previous value has been compacted."),
  ];
}

function revisionOf(view, scope, { unfolded, totals }, entry) {
  const { revision, time_ms, compacted, changes } = entry;
  const first = totals.get(revision)?.stretches.at(-1)?.first ?? entry.oldest;
  const isFolded = changes.length > FOLDED_CHANGES && !unfolded.has(revision);
  const isCut = changes.length > REVISION_CHANGES_MAX;
  const unfold = () => {
    unfolded.add(revision);
    view.redraw();
  };
  const actions = [
    Boolean(scope.prefix) && button("Revert to before", () => revert(view, scope, entry), "small quiet"),
    button([icon("undo"), "Undo"], () => undo(view, scope, entry), "small"),
  ];
  const total = isCut ? "more keys" : plural(changes.length, "key");
  const title = first === revision ? `Revision ${revision}` : `Revisions ${first}–${revision}`;
  return h(
    "article.revision",
    { id: `revision-${revision}` },
    h("div.when", h("b", title), h("small", time_ms && `${timeOfDay(time_ms)} · `, ago(time_ms))),
    authorOf(entry),
    h("div.actions", !compacted && actions),
    h(
      "div.changes",
      needsCount(entry) && !scope.key && totalOf(totals.get(revision)),
      changes.slice(0, isFolded ? FOLDED_CHANGES : undefined).map((change) => changeOf(change, !isFolded)),
      isFolded
        ? button(`Show ${total}`, unfold, "small")
        : isCut && h("small", "To see the rest, filter by a longer prefix."),
    ),
  );
}

export function revisionList(view, scope, { revisions, hasOlder, state, page }) {
  const compaction = page.oldest_revision > 1 && `The history before revision ${page.oldest_revision} is compacted.`;
  if (!revisions.length) return empty("history", "No changes", compaction || "No change matches the filter.");
  const older = button("Older", () => {
    state.wanted += PAGE_OPERATIONS;
    view.refresh();
  });
  return [
    revisions.map((entry) => revisionOf(view, scope, state, entry)),
    hasOlder ? h("div.more", older) : compaction && h("div.more", muted(compaction)),
  ];
}

/** The card with the latest changes below a prefix. */
export function liveChanges(view, prefix) {
  const latest = view.poll("changes", () =>
    call("ios/history", { key: btoa(prefix), prefix: true, limit: LIVE_CHANGES, value_bytes: 1 }),
  );
  const item = (change) => h("li", kindOf(change), keyLink(fromBase64(change.key), prefix), muted(ago(change.time_ms)));
  const draw = ({ changes }) => h("ul.list", changes?.map(item) ?? h("li", muted("No recent changes")));
  return card("Live changes", h("a", { href: href("history", { prefix }) }, "History"), loaded(latest, draw));
}

/** The URL has times in milliseconds, so that a link means the same in every time zone. */
function filterForm(filters, scope) {
  const onsubmit = (event) => {
    event.preventDefault();
    const { author, from, to } = Object.fromEntries(new FormData(event.target));
    const chosen = { author: parse(author.trim()), from: Date.parse(from), to: Date.parse(to) };
    location.hash = href("history", { ...scope, ...chosen });
  };
  const time = (label, name) => {
    const date = new Date(Number(filters[name]));
    const value = new Date(date - date.getTimezoneOffset() * 60_000).toJSON()?.slice(0, 19);
    const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
    return field(`${label} (${zone})`, input(name, { type: "datetime-local", step: 1, value }));
  };
  return h(
    "form.history-filters",
    { onsubmit },
    field("Author", input("author", { value: show(filters.author ?? ""), placeholder: "Name or address" })),
    time("From", "from"),
    time("To", "to"),
    h("button.button", "Filter"),
    Object.values(filters).some(Boolean) && h("a.button.quiet", { href: href("history", scope) }, "Clear"),
  );
}

export function history(view, { key, prefix = "", before, author, from, to }, caller) {
  const scope = key ? { key } : { prefix };
  const filters = { author, from, to };
  const changes = revisionsOf(view, { ...scope, ...filters, before });
  const draw = (list) => {
    const pause = before ?? `${BigInt(list.page.revision ?? 0) + 1n}`;
    const modes = tabs("history", { ...scope, ...filters, before }, "before", [
      ["", "Live"],
      [pause, "Paused"],
    ]);
    return card(before ? `Before revision ${before}` : "Latest changes", modes, revisionList(view, scope, list));
  };
  return () => [
    heading(
      "History",
      key || prefix ? breadcrumbs("history", key ?? prefix) : "Who changed what, and when",
      filter("Filter by prefix", key ?? prefix, (prefix) => href("history", { prefix, ...filters })),
    ),
    filterForm(filters, scope),
    loaded(changes, draw, () => readableKeys(view, caller, "history")),
  ];
}
