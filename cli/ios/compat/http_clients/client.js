// Sends one request with fetch, and prints the response as `curl -i` does: METHOD URL BODY CA [CERTIFICATE KEY]
const fs = require("fs"), tls = require("tls");
const [method, url, body, ...files] = process.argv.slice(2);
const [ca, cert, key] = files.map((file) => fs.readFileSync(file));

// Without an extra package, fetch has no option for certificates.
const connect = tls.connect;
tls.connect = (options) => connect({ ...options, ca, cert, key });

fetch(url, { method, body: body || undefined }).then(async (response) => {
  const headers = [...response.headers].map(([name, value]) => `${name}: ${value}\r\n`);
  fs.writeSync(1, `HTTP/1.1 ${response.status}\r\n${headers.join("")}\r\n`);
  for await (const part of response.body ?? []) fs.writeSync(1, part);
  process.exit();
});
