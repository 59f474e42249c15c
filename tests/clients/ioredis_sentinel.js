// ioredis answers the questions of sentinel.py. Usage: node ioredis_sentinel.js PORT…
const readline = require("readline");
const Redis = require("ioredis");

async function main() {
  const sentinels = process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) }));
  const r = new Redis({ sentinels, name: "mymaster", failoverDetector: true });
  r.on("error", (error) => console.error(error.message));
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
