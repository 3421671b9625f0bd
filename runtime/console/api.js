// Requests to the member that has served the page. docs/reference/openapi.json describes them.
//
// The token travels in a header and never in a cookie, so no other site can make the browser send it.

/** Longer than the 7 s after which a member gives up, so that its own error arrives first. */
const TIMEOUT_MS = 15_000;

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
  return status >= 502 ? "unavailable" : "refused";
}

async function request(path, options) {
  const token = sessionStorage.getItem("token");
  const headers = token ? { Authorization: `Bearer ${token}` } : {};
  let response, body;
  try {
    response = await fetch(`../${path}`, { ...options, headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
    body = await (response.headers.get("Content-Type") === "application/json" ? response.json() : response.text());
  } catch {
    throw new ApiError("gone", "the member does not answer");
  }
  if (response.ok) return body;
  throw new ApiError(kindOf(response.status, body.message ?? body), body.message ?? body);
}

export const get = (path) => request(path, {});

/** Calls a method below /v3/. Its revisions and ids are strings, and may be too large for a `Number`. */
export const call = (method, message = {}) =>
  request(`v3/${method}`, { method: "POST", body: JSON.stringify(message) });

/** The pages of a method that has `more` and `cursor`. */
export async function* pages(method, message, signal) {
  for (let page = { more: true }; page.more; yield page) {
    signal.throwIfAborted();
    page = await call(method, { ...message, cursor: page.cursor });
  }
}

export async function logIn(name, password) {
  sessionStorage.setItem("token", (await call("auth/authenticate", { name, password })).token);
}

/** Returns whether there was a token. */
export function forgetToken() {
  const hadToken = sessionStorage.getItem("token") !== null;
  sessionStorage.removeItem("token");
  return hadToken;
}
