// ioredis follows the changes of the key `list` on the primary, which it finds as through Sentinels, and prints each effect.
// usage: node changes.mjs CURSOR PORT...
import { setTimeout as sleep } from "node:timers/promises";
import { Redis } from "ioredis";

const CALLS = 10_000;
let [cursor, ...ports] = process.argv.slice(2);
const sentinels = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const client = new Redis({ sentinels, name: "mymaster" });
client.on("error", (error) => console.error(error.message));

for (let call = 0; call < CALLS; call++) {
  try {
    const [next, events] = await client.call("CHANGES", cursor, "PREFIX", "list", "BLOCK", 500);
    for (const event of events) console.log(JSON.stringify({ effect: event[event.indexOf("effect") + 1] }));
    cursor = next;
  } catch (error) {
    console.error(error.message);
    await sleep(100);
  }
}
client.disconnect();
