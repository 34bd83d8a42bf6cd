// Unchanged BullMQ, without hash tags: its scripts build most key names themselves.
// usage: node bullmq.mjs fresh|before-restart|after-restart PORT
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";

const WAIT_MS = 30_000;
const HOUR_MS = 3_600_000;
const [phase, port] = process.argv.slice(2);
const connection = { host: "127.0.0.1", port: Number(port) };
const opened = [];

const range = (count) => [...Array(count).keys()];
const ascending = (numbers) => [...numbers].sort((a, b) => a - b);

// Only the stack: the error's other fields hold a whole Lua script.
function fail(error) {
  console.error(error.stack);
  process.exit(1);
}
process.on("uncaughtException", fail);

function track(client) {
  // BullMQ reports a failed script as an event and carries on.
  client.on("error", fail);
  opened.push(client);
  return client;
}

const work = (queue, processor, options) => track(new Worker(queue.name, processor, { connection, ...options }));
const openQueue = (name) => track(new Queue(name, { connection }));
const addNumbered = (queue, count, options = () => ({})) =>
  queue.addBulk(range(count).map((n) => ({ name: "job", data: { n }, opts: options(n) })));

/** Waits until `read` gives `expected`; the last difference is the failure. */
async function eventually(read, expected) {
  const deadline = Date.now() + WAIT_MS;
  for (;;) {
    const actual = await read();
    try {
      return assert.deepEqual(actual, expected);
    } catch (difference) {
      if (Date.now() > deadline) throw difference;
    }
    await sleep(10);
  }
}

/** Waits until the queue has these jobs by state, and none in any other. */
function reaches(queue, expected) {
  const read = async () => Object.fromEntries(Object.entries(await queue.getJobCounts()).filter(([, n]) => n > 0));
  return eventually(read, expected);
}

/** Processes `count` jobs and returns their numbers in the order they ran. */
async function drain(queue, count, options) {
  const seen = [];
  work(queue, async (job) => void seen.push(job.data.n), options);
  await reaches(queue, { completed: count });
  return seen;
}

// `consume` knows only what `produce` left in the server, so a restart fits between them.
const features = {
  fifo: {
    async produce(queue) {
      await addNumbered(queue, 100);
      await reaches(queue, { waiting: 100 });
    },
    async consume(queue) {
      assert.deepEqual(await drain(queue, 100), range(100));
    },
  },

  competingWorkers: {
    produce: (queue) => addNumbered(queue, 300),
    async consume(queue) {
      const shares = await Promise.all(range(3).map(() => drain(queue, 300, { concurrency: 10 })));
      assert.deepEqual(ascending(shares.flat()), range(300));
    },
  },

  delayed: {
    async produce(queue) {
      await addNumbered(queue, 100, (n) => ({ delay: 100 + n }));
      await queue.add("job", { n: 100 }, { delay: HOUR_MS, jobId: "late" });
      await reaches(queue, { delayed: 101 });
    },
    async consume(queue) {
      const seen = [];
      work(queue, async (job) => void seen.push(job.data.n));
      await reaches(queue, { completed: 100, delayed: 1 });
      await (await queue.getJob("late")).promote();
      await reaches(queue, { completed: 101 });
      assert.deepEqual(ascending(seen), range(101));
    },
  },

  repeating: {
    produce: (queue) => queue.upsertJobScheduler("tick", { every: 100, limit: 3 }, { data: { n: 7 } }),
    async consume(queue) {
      assert.deepEqual(await drain(queue, 3), [7, 7, 7]);
    },
  },

  flows: {
    async produce(queue) {
      const leaf = (n) => ({ name: "leaf", queueName: `${queue.name}-leaves`, data: { n } });
      const sum = (children, opts) => ({ name: "sum", queueName: queue.name, children, opts });
      const tree = sum([sum([1, 2, 3].map(leaf)), sum([4, 5].map(leaf))], { jobId: "root" });
      await track(new FlowProducer({ connection })).add(tree);
      await reaches(queue, { "waiting-children": 3 });
    },
    async consume(queue) {
      const leaves = openQueue(`${queue.name}-leaves`);
      work(queue, async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b));
      work(leaves, async (job) => job.data.n ** 2);
      await reaches(queue, { completed: 3 });
      await reaches(leaves, { completed: 5 });
      assert.equal((await queue.getJob("root")).returnvalue, 55);
    },
  },

  retries: {
    async produce(queue) {
      await queue.add("job", { failures: 2 }, { jobId: "flaky", attempts: 3, backoff: { type: "fixed", delay: 20 } });
      await queue.add("job", { failures: 9 }, { jobId: "broken", attempts: 2 });
    },
    async consume(queue) {
      work(queue, async (job) => {
        if (job.attemptsMade < job.data.failures) throw new Error(`attempt ${job.attemptsMade + 1}`);
        return "done";
      });
      await reaches(queue, { completed: 1, failed: 1 });
      const [flaky, broken] = [await queue.getJob("flaky"), await queue.getJob("broken")];
      assert.deepEqual([flaky.attemptsMade, flaky.returnvalue], [3, "done"]);
      assert.deepEqual([broken.attemptsMade, broken.failedReason], [2, "attempt 2"]);
    },
  },

  priorities: {
    async produce(queue) {
      await addNumbered(queue, 9, (n) => ({ priority: 3 - (n % 3) }));
      await reaches(queue, { prioritized: 9 });
    },
    async consume(queue) {
      assert.deepEqual(await drain(queue, 9), [2, 5, 8, 1, 4, 7, 0, 3, 6]);
    },
  },

  events: {
    produce: (queue) => queue.add("job", {}, { jobId: "watched" }),
    async consume(queue) {
      const names = ["added", "waiting", "active", "progress", "completed"];
      const events = track(new QueueEvents(queue.name, { connection, lastEventId: "0" }));
      const seen = [];
      for (const name of names) events.on(name, ({ jobId }) => seen.push(`${jobId} ${name}`));
      work(queue, (job) => job.updateProgress(50));
      await eventually(() => seen, names.map((name) => `watched ${name}`));
    },
  },

  deduplication: {
    produce: (queue) => queue.add("job", { n: 1 }, { deduplication: { id: "same" } }),
    async consume(queue) {
      await queue.add("job", { n: 2 }, { deduplication: { id: "same" } });
      assert.deepEqual(await drain(queue, 1), [1]);
    },
  },

  obliterate: {
    produce: (queue) => addNumbered(queue, 20, (n) => ({ jobId: `job-${n}`, delay: (n % 2) * HOUR_MS })),
    async consume(queue) {
      await reaches(queue, { waiting: 10, delayed: 10 });
      await queue.obliterate();
      await reaches(queue, {});
      for (const n of range(20)) assert.equal(await queue.getJob(`job-${n}`), undefined);
    },
  },
};

const steps = { fresh: ["produce", "consume"], "before-restart": ["produce"], "after-restart": ["consume"] }[phase];
for (const [name, feature] of Object.entries(features)) {
  console.error(name);
  const queue = openQueue(name);
  for (const step of steps) await feature[step](queue);
  for (const client of opened.splice(0).reverse()) await client.close();
}
console.log("passed");
