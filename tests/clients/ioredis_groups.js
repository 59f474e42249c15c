// ioredis works and reports as groups.py describes. Usage: node ioredis_groups.js PORT
const { setTimeout: sleep } = require("timers/promises");
const Redis = require("ioredis");

async function keepWriting(name, r) {
  r.on("error", (error) => console.error(error.message));
  for (let number = 0; ; number++) {
    const key = `${name}:${number}`;
    try {
      await r.set(key, key);
      console.log(key, "written");
      console.log(key, "read", await r.get(key));
    } catch (error) {
      console.log(key, "error", JSON.stringify(error.message));
    }
    await sleep(20);
  }
}

const node = { host: "127.0.0.1", port: Number(process.argv[2]) };
keepWriting("ioredis", new Redis(node));
keepWriting("ioredis-cluster", new Redis.Cluster([node]));
process.stdin.on("end", () => process.exit()).resume();
