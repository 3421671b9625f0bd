// The tree of keys with their counts and sizes, and the search. Members add the sizes up, so no value is transferred.

import { pages } from "../api.js";
import { fromBase64, show } from "../bytes.js";
import { h } from "../dom.js";
import { count, plural, size } from "../format.js";
import { icon } from "../icons.js";
import {
  breadcrumbs,
  button,
  card,
  empty,
  filter,
  heading,
  href,
  keyLink,
  loaded,
  meter,
  muted,
  table,
  tabs,
} from "../widgets.js";
import { readableKeys } from "./access.js";
import { liveChanges } from "./history.js";
import { edit } from "./key.js";

const PAGE_ROWS = 100;
/** One level of the tree is read and sorted up to this many rows, or further if more rows are shown. */
const SCANNED_ROWS_MIN = 999;
const LARGEST_MAX = 5;

const bySize = (a, b) => b.bytes - a.bytes;
const byName = (a, b) => b.isPrefix - a.isPrefix || (a.key < b.key ? -1 : 1);
const sum = (rows, field) => rows.reduce((total, row) => total + row[field], 0);

function rowOf({ key, is_prefix = false, count = 0, bytes = 0 }) {
  return { key: fromBase64(key), isPrefix: is_prefix, count: Number(count), bytes: Number(bytes) };
}

/** Reads one level, or the results of a search. A prefix may have a row in several pages. */
async function scan({ prefix, search, order }, wanted, { signal, progress }) {
  const message = { prefix: btoa(prefix), text: btoa(search), history: order === "history" };
  const found = new Map();
  let level = { largest: [] };
  for await (const page of pages(search ? "ios/search" : "ios/du", message, signal)) {
    for (const row of (page.rows ?? []).map(rowOf)) {
      const { count = 0, bytes = 0 } = found.get(row.key) ?? {};
      found.set(row.key, { ...row, count: row.count + count, bytes: row.bytes + bytes });
    }
    const largest = [...level.largest, ...(page.largest ?? []).map(rowOf)].sort(bySize).slice(0, LARGEST_MAX);
    level = { rows: [...found.values()].sort(order ? bySize : byName), largest, more: page.more };
    progress(found.size ? level : undefined);
    if (found.size > Math.max(wanted, SCANNED_ROWS_MIN)) break;
  }
  return level;
}

class Tree {
  /** The number of rows to show for each prefix that is open. */
  #open = new Map();

  constructor(view, parameters) {
    Object.assign(this, { view, parameters });
    this.#open.set(parameters.prefix, PAGE_ROWS);
  }

  level(prefix) {
    return this.view.poll(`level ${prefix}`, (run) =>
      scan({ ...this.parameters, prefix }, this.#open.get(prefix), run),
    );
  }

  #toggle(prefix) {
    const closing = [...this.#open.keys()].filter((open) => open.startsWith(prefix));
    for (const open of closing) {
      this.#open.delete(open);
      this.view.drop(`level ${open}`);
    }
    if (!closing.length) this.#open.set(prefix, PAGE_ROWS);
    this.view.redraw();
  }

  #showMore(prefix) {
    this.#open.set(prefix, 2 * this.#open.get(prefix));
    this.level(prefix).refresh();
    this.view.redraw();
  }

  #label({ key, isPrefix }, parent) {
    if (!isPrefix) return [h("span.toggle"), icon("file"), keyLink(key, parent)];
    if (key === parent) return [h("span.toggle"), icon("file"), muted("keys at this level")];
    const state = { "aria-expanded": `${this.#open.has(key)}`, "aria-label": `Expand ${show(key)}` };
    const target = href("keys", { ...this.parameters, prefix: key });
    return [
      h("button.icon-button.toggle", { ...state, onclick: () => this.#toggle(key) }, icon("chevron")),
      h("span.directory", icon("directory")),
      h("a.key", { href: target }, show(key.slice(parent.length, parent.length + 300))),
    ];
  }

  /** The visible rows below a prefix, those of open prefixes included. */
  rows(prefix, depth = 0) {
    const { value, error } = this.level(prefix);
    const wanted = this.#open.get(prefix);
    const extra = (content) => [{ depth, label: [h("span.toggle"), content] }];
    if (!value) return extra(muted(error?.message ?? "Loading…"));
    const below = ({ key }) => (key !== prefix && this.#open.has(key) ? this.rows(key, depth + 1) : []);
    const rows = value.rows
      .slice(0, wanted)
      .flatMap((row) => [{ ...row, depth, label: this.#label(row, prefix) }, ...below(row)]);
    return value.rows.length > wanted
      ? rows.concat(extra(button("Show more", () => this.#showMore(prefix), "small")))
      : rows;
  }
}

function largestCard({ largest, rows, more }, prefix) {
  const items = largest.map((row) => h("li", keyLink(row.key, prefix), muted(size(row.bytes))));
  const scope = more && muted(`of the first ${count(sum(rows, "count"))}`);
  return items.length > 0 && card("Largest keys", scope, h("ul.list", items));
}

export function keys(view, { prefix = "", search = "", order }, caller) {
  const tree = new Tree(view, { prefix, search, order });
  const top = tree.level(prefix);
  const isHistory = order === "history" && !search;
  const orders = { "": "By name", size: "By size", ...(!search && { history: "By history" }) };

  const draw = (level) => {
    const bytes = sum(level.rows, "bytes");
    const list = table(tree.rows(prefix), [
      ["Name", (row) => h("div.node", { style: `--depth: ${row.depth}` }, row.label)],
      [isHistory ? "Changes" : "Keys", (row) => row.isPrefix && count(row.count), "number"],
      ["Size", (row) => "bytes" in row && size(row.bytes), "number"],
      ["", (row) => "bytes" in row && meter(row.bytes, bytes), "bar optional"],
    ]);
    const none = search
      ? empty("search", "Nothing found", "No key here has that text in its name.")
      : empty("keys", "No keys here", "Create one, or look for deleted keys in the history.");
    const total = `${plural(sum(level.rows, "count"), isHistory ? "change" : "key")} · ${size(bytes)}`;
    const title = level.more ? `${top.isLoading ? "Counting:" : "The first"} ${total}` : total;
    return h(
      "div.columns",
      card(title, tabs("keys", tree.parameters, "order", orders), level.rows.length ? list : none),
      h("div.stack", liveChanges(view, prefix), largestCard(level, prefix)),
    );
  };
  return () => [
    heading(
      "Keys",
      prefix || search ? breadcrumbs("keys", prefix) : "The stored keys, and the space that they use",
      filter("Search in names", search, (search) => href("keys", { prefix, search })),
      button([icon("plus"), "New key"], () => edit(view, prefix), "primary"),
    ),
    loaded(top, draw, () => readableKeys(view, caller, "keys")),
  ];
}
