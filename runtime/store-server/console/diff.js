// Shows values, and the difference between two of them.

import { toHex, toText } from "./bytes.js";
import { h } from "./dom.js";
import { plural } from "./format.js";

const CONTEXT_LINES = 2;
/** The comparison takes quadratic time, so it covers this many lines after the first difference. */
const COMPARED_LINES_MAX = 400;
const INDENT_MAX = 32;
export const JSON_TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g;

/** Indents a JSON object or array, or returns null. It works on the text, because parsing would round large numbers. */
export function indentJson(text) {
  try {
    if (!(JSON.parse(text) instanceof Object)) return null;
  } catch {
    return null;
  }
  let depth = 0;
  const newline = (change) => "\n" + "  ".repeat(Math.min((depth += change), INDENT_MAX));
  const laidOut = (token) => {
    if (token === "{" || token === "[") return token + newline(1);
    if (token === "}" || token === "]") return newline(-1) + token;
    if (token === ",") return token + newline(0);
    return token === ":" ? ": " : token;
  };
  return text.match(JSON_TOKEN).map(laidOut).join("");
}

/** Both values as lines, in the most readable form in which they differ. */
function linesOf(values) {
  const forms = [(value) => indentJson(toText(value)), toText, toHex];
  const candidates = forms.values().map((form) => values.map((value) => (value === undefined ? value : form(value))));
  const texts = candidates.find(([a, b]) => a !== null && b !== null && (a !== b || values[0] === values[1]));
  return texts.map((text) => text?.split("\n") ?? []);
}

/** Compares two lists of lines by their longest common subsequence. Returns each line with its HTML tag. */
function compare(old, next) {
  const common = Array.from({ length: old.length + 1 }, () => new Uint16Array(next.length + 1));
  for (let i = old.length - 1; i >= 0; i--) {
    for (let j = next.length - 1; j >= 0; j--) {
      common[i][j] = old[i] === next[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  const lines = [];
  for (let i = 0, j = 0; i < old.length || j < next.length;) {
    const isRemoved = i < old.length && (j === next.length || common[i + 1][j] >= common[i][j + 1]);
    const tag = old[i] === next[j] ? "span" : isRemoved ? "del" : "ins";
    lines.push({ tag, text: tag === "ins" ? next[j] : old[i] });
    if (tag !== "ins") i++;
    if (tag !== "del") j++;
  }
  return lines;
}

/** A value is undefined if the key does not exist. */
export function diff(before, after) {
  if (before === after) return h("div.diff", h("span.gap", "no difference"));
  const [old, next] = linesOf([before, after]);
  let start = 0;
  while (start < old.length && old[start] === next[start]) start++;
  start = Math.max(0, start - CONTEXT_LINES - 1);
  const end = start + COMPARED_LINES_MAX;
  const lines = compare(old.slice(start, end), next.slice(start, end));
  const isShown = (at) =>
    lines.slice(Math.max(0, at - CONTEXT_LINES), at + CONTEXT_LINES + 1).some(({ tag }) => tag !== "span");
  const line = ({ tag, text }, at) => (isShown(at) ? h(tag, text) : (!at || isShown(at - 1)) && h("span.gap", "⋯"));
  const rest = Math.max(old.length, next.length) - end;
  return h("div.diff", lines.map(line), rest > 0 && h("span.gap", `${plural(rest, "more line")} not compared`));
}
