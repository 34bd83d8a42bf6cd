// Two Socket.IO servers share their sockets through the Redis adapter, which counts them by PUBSUB NUMSUB over all masters.
// usage: node socket_io.mjs plain|cluster PORT
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createAdapter } from "@socket.io/redis-adapter";
import { Cluster, Redis } from "ioredis";
import { Server } from "socket.io";
import { io } from "socket.io-client";

const node = { host: "127.0.0.1", port: Number(process.argv[3]) };
const connect = () => (process.argv[2] === "cluster" ? new Cluster([node]) : new Redis(node));

async function start() {
  const [publisher, subscriber] = [connect(), connect()];
  await Promise.all([once(publisher, "ready"), once(subscriber, "ready")]);
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const server = new Server(http, { adapter: createAdapter(publisher, subscriber) });
  // Its reply follows those to the adapter's subscriptions.
  await subscriber.subscribe("ready");
  const socket = io(`http://127.0.0.1:${http.address().port}`);
  await once(socket, "connect");
  return { server, socket };
}

const [one, other] = [await start(), await start()];
const received = once(other.socket, "news");
one.server.emit("news", "text");
assert.deepEqual(await received, ["text"]);
const sockets = await one.server.fetchSockets();
assert.deepEqual(sockets.map(({ id }) => id).sort(), [one.socket.id, other.socket.id].sort());
console.log("passed");
process.exit(0);
