// The parts that several pages share.

import { parse, show, toUrl, visible } from "./bytes.js";
import { h } from "./dom.js";
import { age, dateAndTime, sentence } from "./format.js";
import { icon } from "./icons.js";

/** The URL of a view. The parameters are bytes. */
export function href(page, parameters = {}) {
  const pairs = Object.entries(parameters).filter(([, value]) => value);
  const query = pairs.map(([name, value]) => `${name}=${toUrl(String(value))}`).join("&");
  return `#/${page}${query && "?"}${query}`;
}

export const badge = (text, tone) => h("span.badge", { class: tone }, text);
export const muted = (...content) => h("span.muted", content);
export const button = (content, onclick, tone) => h("button.button", { type: "button", class: tone, onclick }, content);
export const iconButton = (name, label, onclick) =>
  h("button.icon-button", { type: "button", title: label, "aria-label": label, onclick }, icon(name));
export const keyLink = (key, prefix = "") =>
  h("a.key", { href: href("key", { key }) }, show((key.slice(prefix.length) || key).slice(0, 300)));
export const meter = (part, whole) => h("span.meter", h("span", { style: `width: ${(100 * part) / (whole || 1)}%` }));
export const ago = (ms) => (ms ? h("time", { title: dateAndTime(ms) }, `${age(ms)} ago`) : muted("time unknown"));

/** Renders the commands that members put between backticks in their messages as code. */
export const prose = (text) => text.split("`").map((part, position) => (position % 2 ? h("code", part) : part));

export const heading = (title, subtitle, ...actions) =>
  h("header.heading", h("div", h("h1", title), h("div.subtitle", subtitle)), h("div.actions", actions));

export const card = (title, aside, ...content) =>
  h("section.card", { "aria-label": title }, h("header", h("h2", title), h("div.actions", aside)), content);

export function notice(tone, title, ...content) {
  const symbol = icon({ good: "check", info: "info" }[tone] ?? "alert");
  const role = tone === "bad" && "alert";
  return h("div.notice", { class: tone, role }, symbol, h("div", h("strong", title), " ", content));
}

export const empty = (symbol, title, text, ...actions) =>
  h("div.empty", icon(symbol), h("h3", title), h("p", prose(text)), actions);

/** Draws a resource in each of its states. `whenForbidden` says which permission is missing. */
export function loaded({ value, error }, draw, whenForbidden = () => forbidden("Your roles do not allow this.")) {
  if (error?.kind === "forbidden") return whenForbidden();
  if (value !== undefined) {
    const warning = error && h("p.stale-note", `Not up to date: ${error.message}.`);
    return h("div.loaded", { class: error && "stale" }, draw(value), warning);
  }
  if (error) return empty("alert", "This cannot be loaded", `${sentence(error.message)}. Retrying.`);
  return h("div.skeleton", { role: "progressbar", "aria-label": "Loading" }, h("span"), h("span"), h("span"));
}

export const forbidden = (text, ...actions) => empty("forbidden", "Permission denied", text, actions);

/** A column is `[title, draw, classes]`. The class `number` aligns it right, and `optional` hides it on a phone. */
export function table(rows, columns) {
  const head = columns.map(([title, , classes]) => h("th", { class: classes, scope: "col" }, title));
  const cells = (row) => columns.map(([, draw, classes]) => h("td", { class: classes }, draw(row)));
  const body = rows.map((row) => h("tr", cells(row)));
  return h("div.scroll", h("table", h("thead", h("tr", head)), h("tbody", body)));
}

/** Links that set the parameter `name` to each key of `choices`, an object or a list of pairs. */
export function tabs(page, parameters, name, choices) {
  const tab = ([value, label]) => {
    const isCurrent = (parameters[name] ?? "") === value;
    return h("a", { href: href(page, { ...parameters, [name]: value }), "aria-current": isCurrent && "true" }, label);
  };
  return h("div.tabs", (Array.isArray(choices) ? choices : Object.entries(choices)).map(tab));
}

/** A filter field. Pressing Enter navigates to the URL `target(bytes)`. */
export function filter(label, bytes, target) {
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = target(parse(event.target.elements.filter.value));
  };
  const input = { name: "filter", value: show(bytes), placeholder: label, "aria-label": label, autocomplete: "off" };
  return h("form.filter", { role: "search", onsubmit }, icon("search"), h("input", input));
}

/** Links to all prefixes of `key` that end with a slash. */
export function breadcrumbs(page, key) {
  const crumb = ({ 0: part, index }) => {
    const prefix = key.slice(0, index + part.length);
    return [icon("chevron"), h("a", { href: prefix !== key && href(page, { prefix }) }, show(part))];
  };
  const crumbs = [...key.slice(0, 1000).matchAll(/[^/]*\/|[^/]+$/g)].map(crumb);
  return h("div.breadcrumbs", h("a", { href: href(page) }, "All keys"), crumbs);
}

/** Shows a client. Only the user name is verified, because a client reports the name of its program itself. */
export function client({ user, program, address } = {}) {
  const shortProgram = program?.startsWith("Mozilla/5.0 (") ? "browser" : program;
  const [name, ...details] = [user, shortProgram, address].filter(Boolean).map(visible);
  if (!name) return muted("unknown");
  if (!user && program) details.push("unverified");
  return h("span.client", { title: program }, h("b", name), " ", muted(details.join(" · ")));
}

export function toast(text) {
  const message = h("div", icon("check"), text);
  document.getElementById("toast").replaceChildren(message);
  setTimeout(() => message.remove(), 5000);
}

export function command(text) {
  const copy = () => navigator.clipboard.writeText(text).then(() => toast("Copied"));
  // Browsers offer the clipboard only with TLS or on loopback.
  return h("div.command", h("code", text), navigator.clipboard && iconButton("copy", "Copy the command", copy));
}
