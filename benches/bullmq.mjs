#!/usr/bin/env node
// Jobs per second of unchanged BullMQ on kevy and on redis-server, across a restart (benches/README.md).
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { createConnection, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";

const USAGE = "usage: bullmq.mjs KEVY REDIS_SERVER [--jobs 100000] [--concurrency 50] [--rounds 1] [--floor RATIO]";
const HOST = "127.0.0.1";
const BULK_JOBS = 1000;
const STUCK_MS = 60_000;

function fail(reason, code = 1) {
  // Only the stack: an error's other fields hold a whole Lua script.
  console.error(reason.stack ?? reason);
  process.exit(code);
}

function readOptions() {
  const defaults = { jobs: "100000", concurrency: "50", rounds: "1", floor: "0" };
  const options = Object.fromEntries(Object.keys(defaults).map((name) => [name, { type: "string" }]));
  try {
    const { values, positionals } = parseArgs({ options, allowPositionals: true });
    assert(positionals.length === 2, "expected two binaries");
    const numbers = Object.entries({ ...defaults, ...values }).map(([name, text]) => {
      assert((name === "floor" ? /^\d*\.?\d+$/ : /^[1-9]\d*$/).test(text), `invalid --${name}: ${text}`);
      return [name, Number(text)];
    });
    const [kevy, redis] = positionals.map((path) => (path.includes("/") ? resolve(path) : path));
    return { kevy, redis, ...Object.fromEntries(numbers) };
  } catch (error) {
    return fail(`${error.message}\n${USAGE}`, 2);
  }
}

function loadBullmq() {
  try {
    return createRequire(new URL("../tests/clients/", import.meta.url))("bullmq");
  } catch (error) {
    return fail(`${error.message}\nrun tests/clients/install`, 2);
  }
}

async function freePort() {
  const probe = createServer().listen(0, HOST);
  await once(probe, "listening");
  const { port } = probe.address();
  await once(probe.close(), "close");
  return port;
}

/** Whether the server listens and has loaded its data. */
function isReady(port) {
  return new Promise((answer) => {
    const socket = createConnection(port, HOST, () => socket.write("DBSIZE\r\n"));
    socket.on("data", (reply) => {
      answer(reply.toString().startsWith(":"));
      socket.destroy();
    });
    for (const event of ["error", "close"]) socket.on(event, () => answer(false));
  });
}

class Server {
  constructor([binary, ...flags], port) {
    Object.assign(this, { binary, flags, port, directory: mkdtempSync(join(tmpdir(), "bullmq-")) });
    process.on("exit", this.discard);
  }

  async start() {
    const flags = ["--port", this.port, "--dir", this.directory, ...this.flags];
    let log = "";
    this.child = spawn(this.binary, flags, { cwd: this.directory });
    for (const output of [this.child.stdout, this.child.stderr]) output.on("data", (text) => (log += text));
    this.child.on("error", (error) => fail(error.message));
    this.child.on("close", (code, signal) => {
      if (code !== 0 || !this.child.killed) fail(`${this.binary} ended with ${code ?? signal}\n${log}`);
    });
    while (!(await isReady(this.port))) await sleep(5);
  }

  async stop() {
    this.child.kill("SIGTERM");
    await once(this.child, "close");
  }

  discard = () => {
    process.off("exit", this.discard);
    this.child?.kill("SIGKILL");
    rmSync(this.directory, { recursive: true, force: true, maxRetries: 3 });
  };
}

async function seconds(action) {
  const start = performance.now();
  await action();
  return (performance.now() - start) / 1000;
}

async function inBulks(action) {
  for (let first = 0; first < options.jobs; first += BULK_JOBS) {
    await action(Array.from({ length: Math.min(BULK_JOBS, options.jobs - first) }, (_, n) => first + n));
    watchdog.refresh();
  }
}

async function withQueue(connection, action) {
  const queue = new Queue("bench", { connection }).on("error", fail);
  await action(queue);
  await queue.close();
}

const enqueue = (queue) => inBulks((numbers) => queue.addBulk(numbers.map((n) => ({ name: "job", data: { n } }))));

/** Runs a worker until `target` jobs are complete, then lets it finish those it has taken. */
async function work(connection, progress, target) {
  if (progress.completed >= target) return;
  const processor = async ({ data: { n } }) => {
    progress.runs[n] += 1;
    return 2 * n;
  };
  const worker = new Worker("bench", processor, { connection, concurrency: options.concurrency });
  worker.on("error", fail);
  await new Promise((reached) => {
    worker.on("completed", () => {
      watchdog.refresh();
      if (++progress.completed >= target) reached();
    });
  });
  await worker.close();
}

/** Every job ran once, and the server holds its result. */
async function verify(queue, runs) {
  const wrong = runs.findIndex((count) => count !== 1);
  assert.equal(wrong, -1, `job ${wrong} ran ${runs[wrong]} times`);
  const counts = Object.entries(await queue.getJobCounts()).filter(([, count]) => count > 0);
  assert.deepEqual(counts, [["completed", options.jobs]]);
  await inBulks(async (numbers) => {
    for (const job of await Promise.all(numbers.map((n) => queue.getJob(String(n + 1))))) {
      assert.equal(job.returnvalue, 2 * job.data.n);
    }
  });
}

async function measure(name, command) {
  const server = new Server(command, await freePort());
  const connection = { host: HOST, port: server.port };
  const progress = { completed: 0, runs: new Uint32Array(options.jobs) };
  await server.start();
  const adding = await seconds(() => withQueue(connection, enqueue));
  let working = await seconds(() => work(connection, progress, options.jobs / 2));
  // No worker runs meanwhile: BullMQ's reconnect and stalled-job timers would decide the rate.
  const restarting = await seconds(() => server.stop().then(() => server.start()));
  working += await seconds(() => work(connection, progress, options.jobs));
  await withQueue(connection, (queue) => verify(queue, progress.runs));
  await server.stop();
  server.discard();
  const rate = options.jobs / (adding + working);
  console.log(
    `${name.padEnd(5)} ${rate.toFixed(0).padStart(6)} jobs/s  add ${adding.toFixed(2)} s, ` +
      `process ${working.toFixed(2)} s, restart ${restarting.toFixed(2)} s; ${options.jobs} jobs, none lost`,
  );
  return rate;
}

function median(numbers) {
  const sorted = [...numbers].sort((a, b) => a - b);
  return (sorted[(sorted.length - 1) >> 1] + sorted[sorted.length >> 1]) / 2;
}

const options = readOptions();
const { Queue, Worker } = loadBullmq();
const watchdog = setTimeout(() => fail(`no progress for ${STUCK_MS / 1000} s: jobs are lost or stuck`), STUCK_MS);
process.on("uncaughtException", (error) => fail(error));
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => fail("interrupted"));

const servers = [
  ["kevy", [options.kevy]],
  // As durable as kevy's defaults: an append-only file, synced every second.
  ["redis", [options.redis, "--bind", HOST, "--appendonly", "yes", "--save", ""]],
];
const ratios = [];
for (let round = 0; round < options.rounds; round++) {
  const rates = {};
  for (const [name, command] of servers) rates[name] = await measure(name, command);
  ratios.push(rates.kevy / rates.redis);
  servers.reverse();
}
clearTimeout(watchdog);
console.log(`ratio ${median(ratios).toFixed(2)}`);
if (median(ratios) < options.floor) fail(`below the floor of ${options.floor}`);
