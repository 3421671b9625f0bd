// Keys and values are bytes. The console holds them as `atob` returns them: a string with one character for each byte.

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const hexOf = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");
const byteOf = (hex) => String.fromCharCode(parseInt(hex, 16));
const escaped = (bytes) => bytes.replace(/./gs, (byte) => `\\x${hexOf(byte)}`);

/** The API omits empty fields. */
export const fromBase64 = (text = "") => atob(text);
export const fromText = (text) =>
  Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

function decode(bytes) {
  if (!/[\x80-\xff]/.test(bytes)) return bytes;
  try {
    return decoder.decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0)));
  } catch {
    return null;
  }
}

/** The text of a value, or null if it is binary. */
export const toText = (bytes) => (/[\0-\x08\x0b\x0c\x0e-\x1f]/.test(bytes) ? null : decode(bytes));

/**
 * Escapes invisible characters as `\xNN`, because those that reverse the text direction could make one name look like
 * another.
 */
export const visible = (text = "") =>
  text.replace(/[\p{Cc}\p{Cf}]|\\(?=x)/gu, (character) => escaped(fromText(character)));

/** Formats arbitrary bytes as one line of text. `parse` is the inverse. */
export function show(bytes) {
  const text = decode(bytes);
  return text === null ? bytes.replace(/[^ -~]|\\(?=x)/g, escaped) : visible(text);
}

export const parse = (text) => fromText(text).replace(/\\x([0-9a-fA-F]{2})/g, (_, hex) => byteOf(hex));

const rowsOf = (bytes) => bytes.match(/.{1,16}/gs) ?? [];
const hexRow = (row) => Array.from(row, hexOf).join(" ");
export const toHex = (bytes) => rowsOf(bytes).map(hexRow).join("\n");

export function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  if (/[^0-9a-f]/i.test(digits) || digits.length % 2)
    throw new Error("Write each byte as two hex digits, as in 00 ff.");
  return digits.replace(/../g, byteOf);
}

export function hexDump(bytes) {
  const offset = (number) => (number * 16).toString(16).padStart(6, "0");
  const line = (row, number) => `${offset(number)}  ${hexRow(row).padEnd(47)}  ${row.replace(/[^ -~]/g, "·")}`;
  return rowsOf(bytes).map(line).join("\n");
}

export const toUrl = (bytes) => bytes.replace(/[^\w/.:-]/g, (byte) => `%${hexOf(byte)}`);
export const fromUrl = (text) => text.replace(/%([0-9a-f]{2})/gi, (_, hex) => byteOf(hex));

/** The `range_end` that selects all keys with this prefix. */
export function prefixEnd(prefix) {
  const stem = prefix.replace(/\xff+$/, "");
  return stem ? stem.slice(0, -1) + String.fromCharCode(stem.charCodeAt(stem.length - 1) + 1) : "\0";
}
