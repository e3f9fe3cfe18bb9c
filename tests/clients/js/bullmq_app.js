// A BullMQ application. `../queues.py` describes its protocol. The option `--prefix` replaces BullMQ's default prefix,
// `--prioritized` gives every job a priority, and `--concurrency` sets the number of jobs that a worker runs at once.

import console from "node:console";
import { appendFileSync, readFileSync } from "node:fs";
import process from "node:process";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { URL } from "node:url";
import { parseArgs } from "node:util";

import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";

const QUEUE = "jobs";
const PRIORITIES = 5;
const WAIT_MS = 60_000;
const { REDIS_URL, JOB_LOG, JOB_SECONDS } = process.env;
const { values, positionals } = parseArgs({
  options: { prefix: { type: "string" }, prioritized: { type: "boolean" }, concurrency: { type: "string" } },
  allowPositionals: true,
});
const { prioritized, concurrency = "1", ...naming } = values;
const address = new URL(REDIS_URL);
const options = { connection: { host: address.hostname, port: Number(address.port) }, ...naming };

async function perform(job) {
  if (job.name === "square") return job.data.number ** 2;
  if (job.name === "sum") return Object.values(await job.getChildrenValues()).reduce((sum, value) => sum + value);
  if (Number(JOB_SECONDS) > 0) await sleep(1000 * JOB_SECONDS);
  appendFileSync(JOB_LOG, `${job.name} ${REDIS_URL}\n`);
  if (job.name === "flaky" && readFileSync(JOB_LOG, "utf8").match(/flaky/g).length === 1) {
    throw new Error("the first attempt fails");
  }
}

function work() {
  const worker = new Worker(QUEUE, perform, { ...options, concurrency: Number(concurrency) });
  worker.on("error", console.error);
  process.once("SIGTERM", () => worker.close().then(() => process.exit()));
}

async function produce() {
  const queue = new Queue(QUEUE, options).on("error", console.error);
  let added = 0;
  for await (const name of createInterface({ input: process.stdin })) {
    const priority = prioritized ? { priority: 1 + (added++ % PRIORITIES) } : {};
    try {
      await queue.add(name, {}, { ...priority, ...{ flaky: { attempts: 2 }, delayed: { delay: 1000 } }[name] });
      console.log("ok");
    } catch (error) {
      console.error(error);
      console.log("failed");
    }
  }
  await queue.close();
}

async function report() {
  const [queue, idle, flows] = [new Queue(QUEUE, options), new Queue("idle", options), new FlowProducer(options)];
  // With the default, `$`, a job could finish before the first read of the events.
  const events = new QueueEvents(QUEUE, { ...options, lastEventId: "0" });
  const children = [1, 2, 3].map((number) => ({ name: "square", queueName: QUEUE, data: { number } }));
  const flow = await flows.add({ name: "sum", queueName: QUEUE, children });
  const urgent = await queue.add("square", { number: 9 }, { priority: 1 });
  const added = await idle.addBulk(["a", "b", "c", "a"].map((name) => ({ name, opts: { jobId: name } })));
  await idle.pause();
  await added[1].remove();
  await idle.resume();
  const results = {
    flow: await flow.job.waitUntilFinished(events, WAIT_MS),
    priority: await urgent.waitUntilFinished(events, WAIT_MS),
    after_delete: (await idle.getWaiting()).map((job) => job.name),
  };
  await idle.obliterate();
  console.log(JSON.stringify({ ...results, waiting: (await queue.count()) + (await idle.count()) }));
  await Promise.all([queue, idle, flows, events].map((client) => client.close()));
}

await { work, produce, report }[positionals[0]]();
