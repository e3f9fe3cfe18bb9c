import assert from "node:assert/strict";
import { test } from "node:test";

import { createClient, createCluster } from "redis";

import { newKey, ports, portsWithOffset, sum, url } from "./cluster.js";

const modes = {
  plain: (port) => createClient({ url: url(port) }),
  cluster: (port) => createCluster({ rootNodes: [{ url: url(port) }] }),
};

async function connect(context, mode, port) {
  const client = modes[mode](port);
  await client.connect();
  context.after(() => client.destroy());
  return client;
}

for (const mode of Object.keys(modes)) {
  test(`${mode}: data types`, async (context) => {
    const [client, key] = [await connect(context, mode, ports[0]), newKey()];
    assert.equal(await client.set(key, "hello"), "OK");
    assert.equal(await client.get(key), "hello");
    await client.hSet(`${key}:hash`, { a: "1" });
    assert.deepEqual({ ...(await client.hGetAll(`${key}:hash`)) }, { a: "1" });
    const scores = [
      { value: "ada", score: 1.5 },
      { value: "bob", score: 2 },
    ];
    await client.zAdd(`${key}:scores`, scores);
    assert.deepEqual(await client.zRangeWithScores(`${key}:scores`, 0, -1), scores);
    await client.pfAdd(`${key}:visitors`, ["ada", "bob"]);
    assert.equal(await client.pfCount(`${key}:visitors`), 2);
  });

  test(`${mode}: transactions and scripts`, async (context) => {
    const [client, key] = [await connect(context, mode, ports[1]), newKey()];
    assert.deepEqual(await client.multi().incr(key).expire(key, 100).get(key).exec(), [1, 1, "1"]);
    assert.equal(await client.eval("return redis.call('INCRBY', KEYS[1], ARGV[1])", { keys: [key], arguments: ["4"] }), 5);
  });

  test(`${mode}: publish and subscribe`, async (context) => {
    const [subscriber, publisher] = [await connect(context, mode, ports[0]), await connect(context, mode, ports[2])];
    for (const [subscribe, publish] of [
      ["subscribe", "publish"],
      ["pSubscribe", "publish"],
      ["sSubscribe", "sPublish"],
    ]) {
      const channel = newKey();
      let listener;
      const received = new Promise((resolve) => (listener = resolve));
      await subscriber[subscribe](channel, listener);
      await publisher[publish](channel, "hello");
      assert.equal(await received, "hello");
    }
  });
}

test("the cluster ports count each key once", async (context) => {
  const [plain, cluster] = [await connect(context, "plain", portsWithOffset[0]), await connect(context, "cluster", portsWithOffset[0])];
  await plain.flushAll();
  await Promise.all(Array.from({ length: 60 }, () => cluster.set(newKey(), "1")));
  const sizes = await Promise.all(cluster.masters.map(async (master) => (await cluster.nodeClient(master)).dbSize()));
  assert.deepEqual([sizes.length, sum(sizes), await plain.dbSize()], [3, 60, 60]);
});
