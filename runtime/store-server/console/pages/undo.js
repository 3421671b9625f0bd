// The dialog of `ios undo` and `ios revert`. It shows a dry run, asks for confirmation, and then shows what was done.

import { call } from "../api.js";
import { fromBase64, show } from "../bytes.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { count, plural, sentence } from "../format.js";
import { newOperation, scan, selectionOf } from "../operations.js";
import { badge, loaded, muted, notice, prose, table } from "../widgets.js";

const STEPS_MAX = 100;
const COMPACTED =
  "Its first changes have been compacted. For the rest, use `ios revert PREFIX --to TIME --archive TARGET`.";
const isWrite = (step) => ["restore", "delete"].includes(step.action);

/** Sends each message until no keys remain, and reports the sums after each call. */
async function run(method, messages, { signal, headers }, report) {
  const total = { restored: 0, deleted: 0, skipped: 0, steps: [], more: true };
  const rest = [...messages];
  while (total.more && !signal?.aborted) {
    const page = await call(method, rest[0], headers);
    rest[0] = { ...rest[0], cursor: page.cursor, last_revision: page.last_revision };
    if (!page.more) rest.shift();
    total.restored += Number(page.restored ?? 0);
    total.deleted += Number(page.deleted ?? 0);
    total.skipped += Number(page.conflicts ?? 0) + Number(page.leased ?? 0) + Number(page.too_large ?? 0);
    // The skipped keys come first, because they need attention.
    total.steps = [...total.steps, ...(page.steps ?? [])].sort((a, b) => isWrite(a) - isWrite(b)).slice(0, STEPS_MAX);
    report(Object.assign(total, { more: rest.length > 0, last_revision: page.last_revision }));
  }
}

function summary({ restored, deleted, skipped, steps, more }, isDryRun, isPartial) {
  const parts = [
    restored > 0 && `${plural(restored, "key")} ${isDryRun ? "to restore" : "restored"}`,
    deleted > 0 && `${plural(deleted, "key")} ${isDryRun ? "to delete" : "deleted"}`,
    skipped > 0 && `${plural(skipped, "key")} left alone`,
  ];
  const title = `${more ? "So far: " : ""}${parts.filter(Boolean).join(", ") || "Nothing to change"}.`;
  const list = table(steps, [
    ["Action", (step) => badge(step.action, { restore: "good", delete: "bad" }[step.action] ?? "warn"), "tight"],
    ["Key", (step) => h("span.client", h("span.key", show(fromBase64(step.key).slice(0, 300))), " ", muted(step.why))],
    ["Earlier value", (step) => h("span.key.muted", show(fromBase64(step.value).slice(0, 60))), "optional"],
  ]);
  const rest = restored + deleted + skipped - steps.length;
  const tone = isDryRun || more ? "info" : skipped > 0 || isPartial ? "warn" : "good";
  return [
    notice(tone, title, isDryRun && "Nothing has been written yet."),
    isPartial && notice("warn", "This is only a part of the operation.", prose(COMPACTED)),
    steps.length > 0 && h("div.card.steps", list, rest > 0 && h("div.more", muted(`and ${count(rest)} more`))),
  ];
}

/** `prepare` finds the `messages` for `method`, and whether the undo `isPartial`. */
function takeBack(view, scope, title, method, prepare) {
  let messages;
  let isPartial;
  let headers;
  let plan;
  let done;
  let error;
  const body = () => {
    if (error) return notice("bad", "This cannot be undone.", prose(sentence(error.message)));
    return plan ? summary(done ?? plan, !done, isPartial) : loaded({});
  };
  const draw = () => {
    const writes = plan && !plan.more && (!done || done.more) ? plan.restored + plan.deleted : 0;
    return { title, body: body(), action: writes > 0 && `Change ${plural(writes, "key")}` };
  };
  const submit = async () => {
    if (plan.restored + plan.deleted > 1) headers ??= await newOperation(scope);
    // Passes the last revision of the dry run, so that no change is overwritten which the dry run has not seen.
    const writes = messages.map((message) => ({ last_revision: plan.last_revision, ...message }));
    await run(method, writes, { headers }, (total) => {
      done = total;
      dialog.redraw();
    });
  };
  const dialog = openDialog(view, draw, submit);
  const showPlan = async () => {
    ({ messages, isPartial } = await prepare(dialog.signal));
    const reads = messages.map((message) => ({ ...message, dry_run: true }));
    await run(method, reads, dialog, (total) => {
      plan = total;
      dialog.redraw();
    });
  };
  showPlan().catch((caught) => {
    error = caught;
    dialog.redraw();
  });
}

/** Undoes what an operation did to one key, or to the keys of a prefix. */
export function undo(view, scope, operation) {
  const name = scope.key ?? scope.prefix;
  // A plan visits all keys in its range, so each stretch gets a narrow one.
  const messageOf = ({ first, last, prefix, lowest }) => ({
    ...selectionOf({ ...scope, prefix }),
    cursor: btoa(lowest),
    revision: first,
    last_revision: last,
  });
  takeBack(view, scope, `Undo this operation${name && ` for ${show(name)}`}`, "ios/undo", async (signal) => {
    // The list may show only the beginning of the operation, so the scan starts at the current revision.
    let whole;
    for await (const found of scan(scope, operation, undefined, signal)) whole = found;
    if (!whole.keys) throw new Error("its changes are compacted");
    // Separate plans would restore a value from the middle of the operation.
    if (whole.isOverwritten) throw new Error("it changed a key twice, and others wrote in between; revert instead");
    return { messages: whole.stretches.toReversed().map(messageOf), isPartial: whole.isPartial };
  });
}

/** Undoes an operation and all later ones. */
export function revert(view, { prefix }, { start }) {
  const messages = [{ prefix: btoa(prefix), to_revision: `${start - 1n}` }];
  takeBack(view, { prefix }, `Revert ${show(prefix)} to before revision ${start}`, "ios/revert", () => ({ messages }));
}
