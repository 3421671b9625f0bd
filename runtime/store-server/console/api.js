// Requests to the member that has served the page. docs/reference/openapi.json describes them.
//
// The token is sent in a header and never in a cookie, so no other site can make the browser send it.

import { fromText } from "./bytes.js";

/**
 * Whether `ios ui` has served the page. In that case `ios ui` adds the user's credentials, and the token is a secret of
 * `ios ui` itself.
 */
export const isLocal = "local" in document.body.dataset;
// Not `localStorage`, because a tab that was opened from an earlier server on this port could read the token there.
const storage = sessionStorage;
const STALE = { "Ios-Read": "stale" };
/** A request may take this long, unless the member stops responding to `whoAmI`. */
const TIMEOUT_MAX_MS = 300_000;
/** Twice the longest timeout of a member. */
const WHO_AM_I_MAX_MS = 120_000;

/** A login that has no token yet, because issuing one needs a quorum. It is never stored. */
let login;
let hasLeader = true;
/** True if a request has failed as unavailable, and no linearizable read has succeeded since. */
let isInDoubt = false;
let isRecovering = false;
let whoAmITimeoutMs = 15_000;
let memberGone = new AbortController();

/** Whether calls read the member's local copy of the data, which may be stale. No writes are possible in that state. */
export const isStale = () => !hasLeader || isInDoubt;

/** `kind` is "login", "forbidden", "unavailable", "gone" or "refused". */
class ApiError extends Error {
  constructor(kind, message) {
    super(message.replace(/^etcdserver: /, "").trim());
    this.kind = kind;
  }
}

function kindOf(status, message) {
  // As in etcd, a request without credentials gets the status 400.
  if (status === 401 || message === "etcdserver: user name is empty") return "login";
  if (status === 403 && message.includes("permission denied")) return "forbidden";
  if (status === 502) return "gone";
  return status > 502 ? "unavailable" : "refused";
}

function authorization() {
  if (login) return { Authorization: `Basic ${btoa(fromText(`${login.name}:${login.password}`))}` };
  return storage.token && { Authorization: `Bearer ${storage.token}` };
}

async function request(path, options, timeoutMs = TIMEOUT_MAX_MS) {
  const headers = { ...authorization(), ...options.headers };
  const signal = AbortSignal.any([memberGone.signal, AbortSignal.timeout(timeoutMs)]);
  let response;
  let body;
  try {
    response = await fetch(`../${path}`, { ...options, headers, signal });
    body = await (response.headers.get("Content-Type") === "application/json" ? response.json() : response.text());
  } catch {
    throw new ApiError("gone", "the member does not respond");
  }
  if (response.ok) return body;
  const kind = kindOf(response.status, body.message ?? body);
  // Only members respond in JSON. If they reject the credentials of `ios ui`, a new link does not help.
  throw new ApiError(isLocal && kind === "login" && body.message ? "refused" : kind, body.message ?? body);
}

export const get = (path) => request(path, {});
const post = (method, message, headers, timeoutMs) =>
  request(`v3/${method}`, { method: "POST", body: JSON.stringify(message), headers }, timeoutMs);

/** Calls a method below /v3/. Its revisions and ids are strings, and may be too large for a `Number`. */
export const call = (method, message = {}, headers = {}) =>
  post(method, message, { ...headers, ...(isStale() && STALE) }).catch(async (error) => {
    // The election may be over already.
    if (error.message.endsWith("reads are stale") && (await whoAmI()).leader && !isStale())
      return post(method, message, headers);
    isInDoubt ||= error.kind === "unavailable";
    throw error;
  });

/** Reads the member's own copy, and so never waits for a leader. */
export const callLocally = (method, message) => post(method, message, STALE, whoAmITimeoutMs);

/** The pages of a method that has `more` and `cursor`. */
export async function* pages(method, message, signal) {
  for (let page = { more: true }; page.more; yield page) {
    signal.throwIfAborted();
    page = await call(method, { ...message, cursor: page.cursor });
  }
}

/**
 * Fetches the current user and the state of the member. The response decides whether other requests are sent as stale
 * reads.
 */
export async function whoAmI() {
  try {
    const caller = await post("ios/whoami", {}, isStale() && STALE, whoAmITimeoutMs);
    hasLeader = Boolean(caller.leader);
    whoAmITimeoutMs = 2 * caller.timeout_ms;
    if (!caller.user) login = undefined;
    if (hasLeader && !isRecovering) recover();
    return caller;
  } catch (error) {
    isInDoubt ||= error.kind === "unavailable";
    if (error.kind === "gone") {
      memberGone.abort();
      memberGone = new AbortController();
      whoAmITimeoutMs = Math.min(2 * whoAmITimeoutMs, WHO_AM_I_MAX_MS);
    }
    throw error;
  }
}

/**
 * Runs the steps that need a quorum: confirms that linearizable reads work again, and exchanges the password for a
 * token.
 */
async function recover() {
  isRecovering = true;
  try {
    if (isInDoubt) await post("cluster/member/list", { linearizable: true });
    isInDoubt = false;
    const sent = login;
    const token = sent && (await post("auth/authenticate", sent)).token;
    if (token && login === sent) [storage.token, login] = [token, undefined];
  } catch {
    // The next `whoAmI` tries again.
  }
  isRecovering = false;
}

export async function logIn(name, password) {
  // Basic authentication cannot carry a name with a colon.
  if (name.includes(":")) storage.token = (await post("auth/authenticate", { name, password })).token;
  else login = { name, password };
  await whoAmI().catch((error) => {
    login = undefined;
    throw error.kind === "login" ? new ApiError("login", "authentication failed: wrong user or password") : error;
  });
}

/** Exchanges the code in a link of `ios ui` for its secret. A browser that has the secret may open a used link. */
export async function redeemLink() {
  const code = isLocal && location.hash.match(/^#code=(\w+)$/)?.[1];
  if (!code) return;
  history.replaceState(null, "", "#/");
  const keepOldSecret = () => storage.token ?? "";
  const headers = { Authorization: `Bearer ${code}` };
  storage.token = await request("session", { method: "POST", headers }).catch(keepOldSecret);
}

/** Returns whether there was a token or password. */
export function forgetLogin() {
  const hadLogin = Boolean(authorization());
  storage.removeItem("token");
  login = undefined;
  return hadLogin;
}
