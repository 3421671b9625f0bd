// The dialog of `ios undo` and `ios revert`. It shows a dry run, asks, and then shows what was done.

import { call } from "../api.js";
import { fromBase64, show } from "../bytes.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { count, plural, sentence } from "../format.js";
import { badge, loaded, muted, notice, prose, table } from "../widgets.js";

const STEPS_MAX = 100;
const isWrite = (step) => ["restore", "delete"].includes(step.action);

/** Calls `method` until no keys remain, and reports the sums after each call. */
async function run(method, message, signal, report) {
  const total = { restored: 0, deleted: 0, skipped: 0, steps: [], more: true };
  while (total.more && !signal?.aborted) {
    const page = await call(method, message);
    message = { ...message, cursor: page.cursor, last_revision: page.last_revision };
    total.restored += Number(page.restored ?? 0);
    total.deleted += Number(page.deleted ?? 0);
    total.skipped += Number(page.conflicts ?? 0) + Number(page.leased ?? 0) + Number(page.too_large ?? 0);
    // The keys that are left alone come first, because they need attention.
    total.steps = [...total.steps, ...(page.steps ?? [])].sort((a, b) => isWrite(a) - isWrite(b)).slice(0, STEPS_MAX);
    report(Object.assign(total, { more: page.more, last_revision: page.last_revision }));
  }
}

function summary({ restored, deleted, skipped, steps, more }, isDryRun) {
  const parts = [
    restored > 0 && `${plural(restored, "key")} ${isDryRun ? "to restore" : "restored"}`,
    deleted > 0 && `${plural(deleted, "key")} ${isDryRun ? "to delete" : "deleted"}`,
    skipped > 0 && `${plural(skipped, "key")} left alone`,
  ];
  const title = `${more ? "So far: " : ""}${parts.filter(Boolean).join(", ") || "Nothing to change"}.`;
  const list = table(steps, [
    ["Action", (it) => badge(it.action, { restore: "good", delete: "bad" }[it.action] ?? "warn"), "tight"],
    ["Key", (it) => h("span.client", h("span.key", show(fromBase64(it.key).slice(0, 300))), " ", muted(it.why))],
    ["Earlier value", (it) => h("span.key.muted", show(fromBase64(it.value).slice(0, 60))), "optional"],
  ]);
  const rest = restored + deleted + skipped - steps.length;
  return [
    notice(isDryRun || more ? "info" : "good", title, isDryRun && "Nothing is written yet."),
    steps.length > 0 && h("div.card.steps", list, rest > 0 && h("div.more", muted(`and ${count(rest)} more`))),
  ];
}

function takeBack(view, title, method, message) {
  let plan, done, error;
  const body = () => {
    if (error) return notice("bad", "This cannot be taken back.", prose(sentence(error.message)));
    return plan ? summary(done ?? plan, !done) : loaded({});
  };
  const draw = () => {
    const writes = plan && !plan.more && (!done || done.more) ? plan.restored + plan.deleted : 0;
    return { title, body: body(), action: writes > 0 && `Change ${plural(writes, "key")}` };
  };
  // With the last revision of the dry run, nothing is overwritten that it has not seen.
  const submit = () =>
    run(method, { ...message, last_revision: plan.last_revision }, null, (total) => {
      done = total;
      dialog.redraw();
    });
  const dialog = openDialog(view, draw, submit);
  const showPlan = (total) => {
    plan = total;
    dialog.redraw();
  };
  run(method, { ...message, dry_run: true }, dialog.signal, showPlan).catch((caught) => {
    error = caught;
    dialog.redraw();
  });
}

/** Takes back what a revision did to one key, or to the keys of a prefix. */
export function undo(view, { key, prefix }, revision) {
  const scope = key ?? prefix;
  const title = `Undo revision ${revision}${scope && ` for ${show(scope)}`}`;
  takeBack(view, title, "ios/undo", { revision, key: btoa(scope), prefix: key === undefined });
}

/** Takes back a revision and all later ones. */
export function revert(view, prefix, revision) {
  const message = { prefix: btoa(prefix), to_revision: `${BigInt(revision) - 1n}` };
  takeBack(view, `Revert ${show(prefix)} to before revision ${revision}`, "ios/revert", message);
}
