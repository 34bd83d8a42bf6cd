// A stock Node client writes through failovers, and prints each key that was acknowledged.
// usage: node writer.mjs ioredis-sentinel|ioredis-cluster|node-redis-sentinel|node-redis5-sentinel|node-redis-cluster PORT...
// It makes one client and keeps it. A write that fails is not repeated.
import { setTimeout as sleep } from "node:timers/promises";
import { Cluster, Redis } from "ioredis";
import { createCluster, createSentinel } from "redis";
import { createSentinel as createSentinel5 } from "redis5";

const WRITES = 10_000;
const PAUSE_MS = 20;
const [name, ...ports] = process.argv.slice(2);
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));

const client = {
  "ioredis-sentinel": () => new Redis({ sentinels: nodes, name: "mymaster" }),
  "ioredis-cluster": () => new Cluster(nodes),
  "node-redis-sentinel": () => createSentinel({ sentinelRootNodes: nodes, name: "mymaster" }),
  "node-redis5-sentinel": () => createSentinel5({ sentinelRootNodes: nodes, name: "mymaster" }),
  "node-redis-cluster": () => createCluster({ rootNodes: nodes.map((socket) => ({ socket })) }),
}[name]();
client.on("error", (error) => console.error(error.message));
if (name.startsWith("node-redis")) await client.connect();

for (let number = 0; number < WRITES; number++) {
  const key = `${name}:${number}`;
  try {
    await client.set(key, "v");
    console.log(key);
  } catch (error) {
    console.error(key, error.message);
  }
  await sleep(PAUSE_MS);
}
process.exit(0);
