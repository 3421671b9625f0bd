// Locks, elections and watches on the keys of `ios lock` and `ios elect`. Copy this file into your program.
const { readFileSync } = require("node:fs");
const { isIP } = require("node:net");
const tls = require("node:tls");
const { setTimeout: sleep } = require("node:timers/promises");
const { isDeepStrictEqual } = require("node:util");
const { Etcd3, GRPCUnavailableError, Range, castGrpcError, isRecoverableError } = require("etcd3");

const TTL = 10_000; // Milliseconds until the lock of a dead holder is free.
const MARGIN = 2000; // Milliseconds for which a lock is safe after `check`.
const TIMEOUT = 2000; // Milliseconds until a request goes to the next member.

// grpc-js gives an IP address as the server's name, which Node 26 refuses. Without a name, `host` is verified.
const connectTls = tls.connect;
tls.connect = (to, ...rest) => connectTls(isIP(to.servername) ? { ...to, servername: undefined } : to, ...rest);

function connect(endpoint) {
  const { IOS_CACERT, IOS_CERT, IOS_CERT_KEY, IOS_USER, IOS_PASSWORD } = process.env;
  const read = (file) => (file ? readFileSync(file) : undefined);
  const once = { execute: async (request) => request() }; // `retry` replaces the retries of the library.
  return new Etcd3({
    hosts: endpoint,
    credentials: IOS_CACERT && { rootCertificate: read(IOS_CACERT), certChain: read(IOS_CERT), privateKey: read(IOS_CERT_KEY) },
    auth: IOS_USER && { username: IOS_USER, password: IOS_PASSWORD },
    defaultCallOptions: () => ({ deadline: Date.now() + TIMEOUT }),
    grpcOptions: { "grpc.max_reconnect_backoff_ms": 1000, "grpc.max_receive_message_length": -1 },
    faultHandling: { global: once, host: () => once },
  });
}

const members = (process.env.IOS_ENDPOINTS ?? "127.0.0.1:8080,127.0.0.1:8081,127.0.0.1:8082").split(",").map(connect);

// Calls `request(etcd)` with one member after another. So the request may take effect twice.
async function retry(request, signal) {
  for (;;) {
    const etcd = members[0];
    try {
      return await request(etcd);
    } catch (error) {
      if (!isRecoverableError(error)) throw error;
      console.error(`trying again: ${error.message}`);
    }
    if (members[0] === etcd) members.push(members.shift());
    await sleep(200, null, { signal });
  }
}

// Sends a request on a stream, and returns the first answer that does not just confirm a watch.
function ask(stream, request) {
  return new Promise((resolve, reject) => {
    stream.on("data", (answer) => answer.created || resolve(answer));
    stream.on("error", (error) => reject(castGrpcError(error)));
    stream.on("end", () => reject(new GRPCUnavailableError("the stream has ended")));
    stream.write(request);
  }).finally(() => stream.end().cancel());
}

// Yields a Map of all keys with the prefix, the oldest first: now, and after changes.
// With `nested: false`, keys with a slash after the prefix are left out.
async function* follow(prefix, { nested = true } = {}) {
  const { start: key, end: range_end } = Range.prefix(prefix);
  for (let previous; ; await sleep(100)) {
    const { kvs: all, header } = await retry((etcd) => etcd.kv.range({ key, range_end }));
    const kvs = all.filter((pair) => nested || !pair.key.includes("/", key.length));
    kvs.sort((a, b) => Number(BigInt(a.create_revision) - BigInt(b.create_revision)));
    if (!isDeepStrictEqual(kvs, previous)) yield new Map(kvs.map((pair) => [`${pair.key}`, `${pair.value}`]));
    previous = kvs;
    // A change, a compaction, an error and a long silence all lead to a new read.
    const create_request = { key, range_end, start_revision: `${BigInt(header.revision) + 1n}` };
    const watch = members[0].watchClient.watch({ deadline: Date.now() + 10_000 });
    await watch.then((stream) => ask(stream, { create_request })).catch(() => {});
  }
}

// The monotonic clock stands still while the machine is suspended, and the time of day can be set back.
const readClocks = () => [performance.now(), Date.now()];

class LockLost extends Error {}

// Waits for its turn, and calls `work(lock)`: the oldest key `name/ID` holds the lock.
async function withLock(name, value, work) {
  const { ID } = await retry((etcd) => etcd.leaseClient.leaseGrant({ TTL: TTL / 1000 }));
  const key = `${name}/${BigInt(ID).toString(16)}`;
  const released = new AbortController();
  const { signal } = released;
  const createRevision = async () => (await retry((etcd) => etcd.get(key).exec(), signal)).kvs[0]?.create_revision;
  let token, expires;

  async function refresh() {
    const ends = await retry(async (etcd) => {
      const sent = readClocks(); // The time counts from the request, because the response may be late.
      await etcd.get(key); // The library renews an expired login for this call, but not for a stream.
      const refreshed = await ask(await etcd.leaseClient.leaseKeepAlive(), { ID });
      return sent.map((start) => start + 1000 * refreshed.TTL);
    }, signal);
    expires = (await createRevision()) === token ? ends : [-Infinity, -Infinity];
  }

  async function keepAlive() {
    for (;;) await sleep(TTL / 10, null, { signal }).then(refresh);
  }

  // Throws LockLost unless the lease lasts for MARGIN more milliseconds. Sends no request.
  function check() {
    const mayExpire = readClocks().some((now, clock) => now + MARGIN > expires[clock]);
    if (signal.aborted || mayExpire) throw new LockLost("the lock may be lost");
  }

  // Writes only if the lock is still held when the write arrives.
  async function put(target, text) {
    // A restore can bring the key back, with another lease.
    const ifHeld = (etcd) => etcd.if(key, "Create", "==", token).and(key, "Lease", "==", ID);
    const write = (etcd) => ifHeld(etcd).then(etcd.put(target).value(text)).commit();
    if (!(await retry(write)).succeeded) throw new LockLost("the write is refused: the lock is lost");
  }

  try {
    await retry((etcd) => etcd.put(key).value(value).lease(ID).exec());
    token = await createRevision();
    keepAlive().catch((error) => signal.aborted || console.error(error));
    for await (const queue of follow(`${name}/`, { nested: false })) {
      if (!token || !queue.has(key)) throw new LockLost("the place in the queue is lost");
      if (queue.keys().next().value === key) break;
    }
    await refresh();
    check();
    return await work({ key, token: BigInt(token), check, put });
  } finally {
    released.abort();
    // If this fails, the lease expires.
    await retry((etcd) => etcd.leaseClient.leaseRevoke({ ID }), AbortSignal.timeout(2 * TIMEOUT)).catch(() => {});
  }
}

module.exports = { LockLost, follow, retry, withLock };
