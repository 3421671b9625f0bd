// One key: its value, its history, and the editor. Each write is a compare-and-set on the revision that the user has
// seen.

import { call } from "../api.js";
import { fromBase64, fromHex, fromText, hexDump, parse, show, toHex, toText } from "../bytes.js";
import { field, input, openDialog, select } from "../dialog.js";
import { JSON_TOKEN, diff, indentJson } from "../diff.js";
import { h } from "../dom.js";
import { count, leaseId, size } from "../format.js";
import { ago, breadcrumbs, button, card, empty, heading, href, loaded, muted, notice, tabs } from "../widgets.js";
import { readableKeys } from "./access.js";
import { authorOf, revisionList, revisionsOf } from "./history.js";

/** The layout of a longer text would stall the browser. */
const SHOWN_MAX = 64_000;

/** Executes `operation` if the key is still as in `seen`. Otherwise `current` is the key as it is now. */
async function compareAndSet(name, seen, operation, fields) {
  const key = btoa(name);
  const { succeeded, responses, header } = await call("kv/txn", {
    compare: [{ key, target: "MOD", mod_revision: seen?.mod_revision ?? 0 }],
    success: [{ [operation]: { key, ...fields } }],
    failure: [{ request_range: { key } }],
  });
  return { succeeded, revision: header.revision, current: responses[0].response_range?.kvs?.[0] };
}

function conflictNotice({ current, value }) {
  if (!current) return notice("warn", "Conflict: somebody has deleted this key.", "Nothing was saved.");
  const title = `Conflict: somebody has written this key in revision ${current.mod_revision}.`;
  return [
    notice("warn", title, "Nothing was saved. Your value would change theirs like this:"),
    diff(fromBase64(current.value), value),
  ];
}

/**
 * A checkbox that prevents a double click on Save from overwriting another change. Its id differs for each conflict, so
 * that the user has to confirm each one.
 */
function consent({ current }) {
  const box = input("consent", { type: "checkbox", required: true, id: `consent-${current?.mod_revision ?? 0}` });
  return h("label.consent", box, "Replace their change with my value");
}

/**
 * Returns the syntax error if `value` should be JSON but is not. It should be JSON if it replaces JSON, or if it is new
 * and begins like JSON.
 */
function jsonError(old, value) {
  if (!(old ? indentJson(toText(old)) : /^\s*[{[]/.test(value))) return;
  try {
    JSON.parse(toText(value) ?? "");
  } catch (error) {
    return error.message;
  }
}

const jsonNotice = (reason) => [
  notice("warn", "This is not valid JSON.", "Nothing was saved.", h("p", reason)),
  h("label.consent", input("anyway", { type: "checkbox", id: "anyway" }), "Save it anyway"),
];

/** Opens the editor for the key `pair`, or for a new key whose name begins with `name`. */
export function edit(view, name, pair) {
  const original = fromBase64(pair?.value);
  // A text area would drop carriage returns.
  const text = original.includes("\r") ? null : toText(original);
  const encodings = Object.entries({ text: "Text in UTF-8", hex: "Bytes in hex" });
  let conflict;
  let syntaxError;

  const draw = () => ({
    title: pair ? "Edit the key" : "New key",
    body: [
      field("Key", input("key", { value: show(name), required: true, readonly: Boolean(pair), class: "key" })),
      field(
        "Value",
        h(
          "textarea",
          { name: "value", rows: 8, spellcheck: "false", autofocus: Boolean(pair) },
          text ?? toHex(original),
        ),
      ),
      field("Written as", select("encoding", text === null ? encodings.toReversed() : encodings)),
      syntaxError && jsonNotice(syntaxError),
      conflict && [conflictNotice(conflict), consent(conflict)],
    ],
    action: conflict ? "Overwrite" : "Save",
    tone: conflict ? "danger" : "primary",
  });
  openDialog(view, draw, async (fields) => {
    const key = pair ? name : parse(fields.key);
    const value = fields.encoding === "hex" ? fromHex(fields.value) : fromText(fields.value);
    const seen = conflict?.key === key ? conflict.current : pair;
    syntaxError = jsonError(fromBase64(seen?.value), value);
    if (syntaxError && !fields.anyway) return;
    const put = { value: btoa(value), ignore_lease: Boolean(seen?.lease) };
    const { succeeded, revision, current } = await compareAndSet(key, seen, "request_put", put);
    conflict = !succeeded && { key, current, value };
    if (succeeded && !pair) location.hash = href("key", { key });
    return succeeded && `Saved in revision ${revision}`;
  });
}

function remove(view, name, pair) {
  const hint = () =>
    pair.lease
      ? notice("warn", "This key has a lease.", "If it is a lock, its holder keeps running until it notices the loss.")
      : h("p.muted", "You can undo this until the history is compacted.");
  const draw = () => ({
    title: "Delete this key?",
    body: [h("p.key", show(name)), hint()],
    action: "Delete key",
    tone: "danger",
  });
  openDialog(view, draw, async () => {
    const { succeeded, revision } = await compareAndSet(name, pair, "request_delete_range");
    if (!succeeded) throw new Error("Somebody has changed this key in the meantime. Review the new value first.");
    return `Deleted in revision ${revision}`;
  });
}

function highlight(json) {
  let end = 0;
  return [...json.matchAll(JSON_TOKEN)].map(({ 0: token, index }) => {
    const space = json.slice(end, index);
    end = index + token.length;
    const kind = token[0] === '"' ? (json[end] === ":" ? "name" : "string") : /\w/.test(token) && "literal";
    return kind ? [space, h(`span.json-${kind}`, token)] : space + token;
  });
}

function valueCard(key, value, chosen) {
  const text = toText(value);
  const json = indentJson(text);
  const forms = { text: "Text", ...(json && { json: "JSON" }), hex: "Hex" };
  const as = Object.hasOwn(forms, chosen) ? chosen : json ? "json" : text === null ? "hex" : "text";
  const start = value.slice(0, SHOWN_MAX + 1);
  const whole = as === "hex" ? hexDump(start) : as === "json" ? json : (text ?? show(start));
  const shown = whole.slice(0, SHOWN_MAX);
  return card(
    "Value",
    tabs("key", { key, as }, "as", forms),
    h("pre.value", { class: as, tabindex: 0 }, as === "json" ? highlight(shown) : shown || muted("empty")),
    whole !== shown && h("div.more", muted("This is the beginning of the value. Click Edit to see all of it.")),
  );
}

function details(pair, value, last) {
  const facts = {
    "Changed by": last ? authorOf(last) : "–",
    Changed: last ? ago(last.time_ms) : "–",
    Revision: pair.mod_revision,
    "Created in": pair.create_revision,
    Version: count(pair.version),
    Size: size(value.length),
    Lease: pair.lease ? h("span.key", leaseId(pair.lease)) : "none",
  };
  const items = Object.entries(facts).map(([label, fact]) => h("li", muted(label), h("span", fact)));
  return card("Details", [], h("ul.list.facts", items));
}

export function key(view, { key = "", as }, caller) {
  let known;
  const state = view.poll("key", async () => {
    const read = async (keys_only) => (await call("kv/range", { key: btoa(key), keys_only })).kvs?.[0] ?? null;
    // The value may be large, so it is read again only after a change.
    if (!known || (await read(true))?.mod_revision !== known.mod_revision) known = await read(false);
    return known;
  });
  const changes = revisionsOf(view, { key });
  const draw = (pair) => {
    const value = fromBase64(pair?.value);
    const last = changes.value?.revisions.find((entry) => entry.revision === pair?.mod_revision);
    return [
      pair
        ? h("div.columns", valueCard(key, value, as), details(pair, value, last))
        : empty("keys", "This key does not exist", "If it was deleted, you can restore it from its history."),
      card(
        "History",
        [],
        loaded(changes, (list) => revisionList(view, { key }, list)),
      ),
    ];
  };
  const actions = (pair) => [
    pair && button("Delete", () => remove(view, key, pair)),
    pair !== undefined && button(pair ? "Edit" : "Create", () => edit(view, key, pair), "primary"),
  ];
  const title = show((key.split("/").at(-1) || key).slice(0, 200));
  return () => [
    heading(title, breadcrumbs("keys", key), actions(state.value)),
    loaded(state, draw, () => readableKeys(view, caller, "keys")),
  ];
}
