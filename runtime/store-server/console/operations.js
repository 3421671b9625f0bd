// An operation is the set of changes that one command has written. `cli/ios/src/kv_commands/operations.rs` explains the
// marker in the author's name that identifies it.

import { call, pages } from "./api.js";
import { fromBase64 } from "./bytes.js";

/** This many bytes of a program's name are recorded even after the longest marker. */
const COMPARED_BYTES = 42;

export const selectionOf = ({ key, prefix }) => ({ key: btoa(key ?? prefix), prefix: key === undefined });

/**
 * The operation of a change: its `id`, the revision `start` at which it begins, and its `author` without the marker.
 */
export function operationOf({ revision, author }) {
  const [, first, name] = /^#(\d+) (.*)/.exec(author?.program) ?? [];
  const isMarked = first !== undefined && BigInt(first) <= BigInt(revision);
  const [start, program] = isMarked ? [first, name] : [revision, author?.program];
  const id = JSON.stringify([start, author?.user, program?.slice(0, COMPARED_BYTES)]);
  return { id, start: BigInt(start), isMarked, author: { ...author, program } };
}

/** The headers that group the following writes into one operation. */
export async function newOperation(scope) {
  const { revision } = await call("ios/history", { ...selectionOf(scope), before_revision: 1 });
  return { "X-User-Agent": `#${BigInt(revision) + 1n} browser` };
}

export function commonPrefix(first, other) {
  let length = 0;
  while (length < first.length && first[length] === other[length]) length += 1;
  return first.slice(0, length);
}

/**
 * Reads an operation backwards, and yields what is known after each page. Its `stretches` are revisions with no other
 * change between them, newest first. It `isOverwritten` if two of them change the same key.
 */
export async function* scan(scope, { id, start }, before_revision, signal) {
  const found = { stretches: [], keys: 0 };
  const stretchOfKey = new Map();
  let stretch;
  const message = { ...selectionOf(scope), before_revision, limit: 1000, value_bytes: 1 };
  for await (const { changes = [], more, oldest_revision = 0 } of pages("ios/history", message, signal)) {
    for (const change of changes) {
      if (operationOf(change).id !== id) {
        stretch = undefined;
        continue;
      }
      const key = fromBase64(change.key);
      if (!stretch) found.stretches.push((stretch = { last: change.revision, prefix: key, lowest: key }));
      Object.assign(stretch, { first: change.revision, prefix: commonPrefix(stretch.prefix, key) });
      if (key < stretch.lowest) stretch.lowest = key;
      found.isOverwritten ||= (stretchOfKey.get(key) ?? stretch) !== stretch;
      stretchOfKey.set(key, stretch);
      found.keys += 1;
    }
    found.more = more && BigInt(changes.at(-1)?.revision ?? start) >= start;
    found.isPartial = scope.key === undefined && start < BigInt(oldest_revision);
    yield found;
    if (!found.more) return;
  }
}
