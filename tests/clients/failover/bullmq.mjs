// BullMQ on Sentinel: jobs are added and processed while the primary is killed or hands over, and every job that was accepted runs.
// usage: node bullmq.mjs PORT...
// It prints "running" when that may begin. The file `failed-over` in the working directory says that it has ended.
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";

const JOBS_BEFORE = 100;
const JOBS_AFTER = 100;
const STEPS = 3000;
const sentinels = process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const connection = { sentinels, name: "mymaster" };
const report = (error) => console.error(error.message);

const accepted = [];
const processed = new Set();
const queue = new Queue("jobs", { connection }).on("error", report);
// A job that was active during the failover comes back as a stalled one, by default after a minute.
const stalling = { lockDuration: 2000, stalledInterval: 1000, maxStalledCount: 10 };
const work = async (job) => void processed.add(job.data.n);
new Worker("jobs", work, { connection, concurrency: 4, runRetryDelay: 500, ...stalling }).on("error", report);

let [after, refused] = [0, 0];
for (let n = 0; n < STEPS && after < JOBS_AFTER; n++) {
  const isAfter = existsSync("failed-over");
  try {
    await queue.add("job", { n });
    if (accepted.push(n) === JOBS_BEFORE) console.log("running");
    after += isAfter;
  } catch (error) {
    refused++;
    report(error);
  }
  await sleep(10);
}
assert.equal(after, JOBS_AFTER);

const missing = () => accepted.filter((n) => !processed.has(n));
for (let step = 0; step < STEPS && missing().length > 0; step++) await sleep(10);
assert.deepEqual(missing(), []);
console.log(`${accepted.length} jobs, ${refused} refused`);
console.log("passed");
process.exit(0);
