const { hostname } = require("node:os");
const { setTimeout: sleep } = require("node:timers/promises");
const { follow, withLock } = require("./coordination");

async function main(command, name, value) {
  if (command === "lock" && value >= 0) {
    await withLock(name, hostname(), async (lock) => {
      for (let step = 0; step < value; step++) {
        lock.check();
        console.log(`token ${lock.token}, step ${step}`);
        await sleep(1000); // Your work. It must not block the event loop.
        await lock.put(`${name}-result`, `token ${lock.token}`);
      }
    });
  } else if (command === "elect" && value) {
    await withLock(name, value, async (leadership) => {
      for (;;) {
        leadership.check();
        console.log(`${value} leads`);
        await sleep(1000); // Your work.
      }
    });
  } else if (command === "leader" && name) {
    for await (const candidates of follow(`${name}/`, { nested: false })) {
      console.log([...candidates.values()][0] ?? "nobody");
    }
  } else if (command === "config" && name) {
    for await (const config of follow(name)) console.log([...config].map((pair) => pair.join("=")).join(" "));
  } else {
    throw new Error("usage: lock NAME STEPS | elect NAME VALUE | leader NAME | config PREFIX");
  }
}

// A connection to a silent member would delay the exit.
main(...process.argv.slice(2)).then(() => process.exit());
