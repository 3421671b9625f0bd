// Who changed what, and when: the changes of a key or a prefix, by revision.

import { call } from "../api.js";
import { fromBase64 } from "../bytes.js";
import { diff } from "../diff.js";
import { h } from "../dom.js";
import { plural, size, timeOfDay } from "../format.js";
import { icon } from "../icons.js";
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

const PAGE_REVISIONS = 20;
/** The rest of a larger revision is skipped, so that it does not hide older ones. */
const REVISION_CHANGES_MAX = 50;
const FOLDED_CHANGES = 3;
const LIVE_CHANGES = 7;

export const authorOf = ({ author }) => (author?.lease_expiry ? muted("the end of a lease") : client(author));
const kindOf = (it) =>
  it.deleted ? badge("deleted", "bad") : it.created ? badge("created", "good") : badge("changed", "info");

/** The resource with the newest revisions of `key` or `prefix`, below `before` if that is set. */
export function revisionsOf(view, { key, prefix, before }) {
  const unfolded = new Set();
  const selection = { key: btoa(key ?? prefix), prefix: key === undefined, limit: REVISION_CHANGES_MAX + 1 };
  return view.poll("revisions", async ({ signal, progress }) => {
    const revisions = [];
    let position = { before_revision: before };
    for (;;) {
      signal.throwIfAborted();
      const page = await call("ios/history", { ...selection, ...position });
      for (const change of page.changes ?? []) {
        if (revisions.at(-1)?.revision !== change.revision) revisions.push({ ...change, changes: [] });
        revisions.at(-1).changes.push(change);
      }
      const hasOlder = revisions.length > PAGE_REVISIONS;
      const list = { revisions: revisions.slice(0, PAGE_REVISIONS), hasOlder, unfolded, page };
      if (hasOlder || !page.more) return list;
      progress(revisions.length ? list : undefined);
      const last = revisions.at(-1);
      const skips = last?.changes.length > REVISION_CHANGES_MAX && position.before_revision !== last.revision;
      position = skips ? { before_revision: last.revision } : { ...position, cursor: page.cursor };
    }
  });
}

function changeOf(change, hasDiff) {
  const [before, after] = [fromBase64(change.prev_value), fromBase64(change.value)];
  const isCut = change.size > after.length || change.prev_size > before.length;
  return [
    h("div.change", kindOf(change), keyLink(fromBase64(change.key))),
    hasDiff && diff(change.created || change.compacted ? undefined : before, change.deleted ? undefined : after),
    hasDiff && isCut && h("small", `Only the first ${size(Math.max(before.length, after.length))} are compared.`),
    change.compacted && h("small", "The value before is compacted."),
  ];
}

function revisionOf(view, scope, unfolded, entry) {
  const { revision, time_ms, compacted, changes } = entry;
  const isFolded = changes.length > FOLDED_CHANGES && !unfolded.has(revision);
  const isCut = changes.length > REVISION_CHANGES_MAX;
  const unfold = () => {
    unfolded.add(revision);
    view.redraw();
  };
  const actions = [
    Boolean(scope.prefix) && button("Revert to before", () => revert(view, scope.prefix, revision), "small quiet"),
    button([icon("undo"), "Undo"], () => undo(view, scope, revision), "small"),
  ];
  const total = isCut ? `more than ${REVISION_CHANGES_MAX} keys` : plural(changes.length, "key");
  return h(
    "article.revision",
    { id: `revision-${revision}` },
    h("div.when", h("b", `Revision ${revision}`), h("small", time_ms && `${timeOfDay(time_ms)} · `, ago(time_ms))),
    authorOf(entry),
    h("div.actions", !compacted && actions),
    h(
      "div.changes",
      changes.slice(0, isFolded ? FOLDED_CHANGES : undefined).map((change) => changeOf(change, !isFolded)),
      isFolded
        ? button(`Show ${total}`, unfold, "small")
        : isCut && h("small", "Filter by a longer prefix for the rest."),
    ),
  );
}

export function revisionList(view, scope, { revisions, hasOlder, unfolded, page }) {
  const compaction = page.oldest_revision > 1 && `The history before revision ${page.oldest_revision} is compacted.`;
  if (!revisions.length) return empty("history", "No changes", compaction || "Nothing has been written here.");
  const older = h(
    "a.button.small",
    { href: href("history", { ...scope, before: revisions.at(-1).revision }) },
    "Older",
  );
  return [
    revisions.map((entry) => revisionOf(view, scope, unfolded, entry)),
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

export function history(view, { key, prefix = "", before }, caller) {
  const scope = key ? { key } : { prefix };
  const changes = revisionsOf(view, { ...scope, before });
  const draw = (list) => {
    const pause = before ?? `${BigInt(list.page.revision ?? 0) + 1n}`;
    const modes = tabs("history", { ...scope, before }, "before", [
      ["", "Live"],
      [pause, "Paused"],
    ]);
    return card(before ? `Before revision ${before}` : "Latest changes", modes, revisionList(view, scope, list));
  };
  return () => [
    heading(
      "History",
      key || prefix ? breadcrumbs("history", key ?? prefix) : "Who changed what, and when",
      filter("Filter by prefix", key ?? prefix, (prefix) => href("history", { prefix })),
    ),
    loaded(changes, draw, () => readableKeys(view, caller, "history")),
  ];
}
