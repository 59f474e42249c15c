// ioredis answers the questions of sentinel.py. Usage: node ioredis_sentinel.js PORT…
const readline = require("readline");
const Redis = require("ioredis");

async function main() {
  const sentinels = process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) }));
  const r = new Redis({ sentinels, name: "mymaster", failoverDetector: true });
  r.on("error", (error) => console.error(error.message));
  // ioredis gives up for good if +switch-master arrives while it asks a Sentinel for the master.
  r.on("end", () => r.connect().catch(() => {}));
  for await (const question of readline.createInterface({ input: process.stdin })) {
    try {
      await r.set(...question.split(" "));
      console.log(/tcp_port:(\d+)/.exec(await r.info("server"))[1]);
    } catch (error) {
      console.log(JSON.stringify(error.message));
    }
  }
}

main().then(() => process.exit());
