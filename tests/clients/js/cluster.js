// The clusters that `test_node.py` has started.

import { randomUUID } from "node:crypto";
import { env } from "node:process";

export const host = "127.0.0.1";
export const ports = env.PORTS.split(",").map(Number);
export const portsWithOffset = env.PORTS_WITH_OFFSET.split(",").map(Number);

export const url = (port) => `redis://${host}:${port}`;
export const newKey = () => `test:${randomUUID()}`;
export const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
