// An ioredis client that is given one Sentinel. For each line of input, it counts a visit and prints the count and its port.

import { argv, stderr, stdin, stdout } from "node:process";
import { createInterface } from "node:readline";
import Redis from "ioredis";

const client = new Redis({ name: "mymaster", sentinels: [{ host: "127.0.0.1", port: Number(argv[2]) }] });
client.on("error", (error) => stderr.write(`${error}\n`));
for await (const key of createInterface({ input: stdin })) {
  const count = await client.incr(key);
  stdout.write(`${count} ${client.stream.remotePort}\n`);
}
client.disconnect();
