// Formats numbers and times for display. Each function takes a field of the API: a number, a string, or nothing for
// zero.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
let clockOffsetMs = 0;

export const count = (number = 0) => whole.format(number);
export const plural = (number = 0, noun) => `${count(number)} ${noun}${Number(number) === 1 ? "" : "s"}`;
export const rate = (number) => (number < 100 ? short.format(number.toFixed(1)) : count(number));
export const sentence = (text) => (/^n\d/.test(text) ? text : text.charAt(0).toUpperCase() + text.slice(1));

/** In hex, as `ios` and `etcdctl` write it. */
export const leaseId = (id) => BigInt.asUintN(64, BigInt(id)).toString(16);

function scaled(number, step, [unit, ...larger]) {
  return number < step || !larger.length ? `${short.format(number)} ${unit}` : scaled(number / step, step, larger);
}

export const size = (bytes = 0) => scaled(Math.round(bytes), 1000, ["B", "kB", "MB", "GB", "TB"]);
export const latency = (micros = 0) => scaled(Number(micros), 1000, ["µs", "ms", "s"]);

export function duration(ms = 0) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 2 * 3600) return `${Math.floor(seconds / 60)} min`;
  return seconds < 48 * 3600 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86400)} days`;
}

/** Ages are computed with the member's clock, because the browser's clock may be wrong. */
export function setClock(memberMs) {
  clockOffsetMs = memberMs - Date.now();
}

export const now = () => Date.now() + clockOffsetMs;
export const age = (timeMs) => duration(now() - timeMs);
export const timeOfDay = (timeMs) => new Date(Number(timeMs)).toTimeString().slice(0, 8);
export const dateAndTime = (timeMs) => `${new Date(Number(timeMs)).toDateString().slice(4)}, ${timeOfDay(timeMs)}`;
