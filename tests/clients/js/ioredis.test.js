import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { Cluster, Redis } from "ioredis";

import { host, newKey, ports, portsWithOffset, sum } from "./cluster.js";

const modes = {
  plain: (port) => new Redis(port, host),
  cluster: (port) => new Cluster([{ host, port }]),
};

async function connect(context, mode, port) {
  const client = modes[mode](port);
  context.after(() => client.disconnect());
  await once(client, "ready");
  return client;
}

for (const mode of Object.keys(modes)) {
  test(`${mode}: data types`, async (context) => {
    const [client, key] = [await connect(context, mode, ports[0]), newKey()];
    assert.equal(await client.set(key, "hello", "EX", 100), "OK");
    assert.equal(await client.get(key), "hello");
    await client.hset(`${key}:hash`, { a: "1" });
    assert.deepEqual(await client.hgetall(`${key}:hash`), { a: "1" });
    await client.zadd(`${key}:scores`, 2, "bob", 1.5, "ada");
    assert.deepEqual(await client.zrange(`${key}:scores`, 0, -1, "WITHSCORES"), ["ada", "1.5", "bob", "2"]);
  });

  test(`${mode}: transactions and scripts`, async (context) => {
    const [client, key] = [await connect(context, mode, ports[1]), newKey()];
    const replies = await client.multi().incr(key).expire(key, 100).get(key).exec();
    assert.deepEqual(replies, [1, 1, "1"].map((reply) => [null, reply]));
    client.defineCommand("add", { numberOfKeys: 1, lua: "return redis.call('INCRBY', KEYS[1], ARGV[1])" });
    assert.deepEqual([await client.add(key, 4), await client.add(key, 5)], [5, 10]);
  });

  test(`${mode}: publish and subscribe`, async (context) => {
    const [subscriber, publisher] = [await connect(context, mode, ports[0]), await connect(context, mode, ports[2])];
    const channel = newKey();
    await subscriber.psubscribe(`${channel}*`);
    const received = once(subscriber, "pmessage");
    await publisher.publish(channel, "hello");
    assert.deepEqual(await received, [`${channel}*`, channel, "hello"]);
  });
}

test("the cluster ports count each key once", async (context) => {
  const [plain, cluster] = [await connect(context, "plain", portsWithOffset[0]), await connect(context, "cluster", portsWithOffset[0])];
  await plain.flushall();
  await Promise.all(Array.from({ length: 60 }, () => cluster.set(newKey(), "1")));
  const sizes = await Promise.all(cluster.nodes("master").map((master) => master.dbsize()));
  assert.deepEqual([sizes.length, sum(sizes), await plain.dbsize()], [3, 60, 60]);
});
