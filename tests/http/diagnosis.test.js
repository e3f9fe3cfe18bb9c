// Tests the dashboard's sentences about a cluster, without a browser. usage: node diagnosis.test.js

import assert from "node:assert/strict";
import { test } from "node:test";
import { diagnose } from "../../src/api/http/dashboard/diagnosis.js";
import { listed } from "../../src/api/http/dashboard/dom.js";

/** Returns the summary of a cluster that is split into `sides`, which list member indices. Other members are dead. */
function summary(size, ring, ...sides) {
  const names = Array.from({ length: size }, (_, at) => `n${at + 1}`);
  const members = names.map((name, at) => {
    const side = sides.find((side) => side.includes(at));
    const peers = names.map((name, other) => ({ name, up: side?.includes(other), connected: side?.includes(other) }));
    return { name, status: side ? { peers, counters: {}, peer_lag: {}, hints_for: {} } : null };
  });
  return diagnose({ replicas: 3, members }, ring, false).flatMap((finding) => finding.lines).join(" ");
}

/** Returns a ring in which each partition is owned by three consecutive members. */
const ringOf = (size) => Array.from({ length: size }, (_, first) => [0, 1, 2].map((rank) => (first + rank) % size));

test("a side of three nodes has a quorum for all keys or for none", () => {
  const text = summary(3, ringOf(3), [0, 1], [2]);
  assert.match(text, /n1 and n2 can serve quorum requests for all keys\./);
  assert.match(text, /n3 cannot form a quorum of 2, so/);
});

test("a side serves only the keys of which it has a copy", () => {
  const text = summary(5, ringOf(5), [0, 1, 2], [3, 4]);
  assert.match(text, /n1, n2 and n3 can serve quorum requests for all keys; 40 % of the keys need a fallback node/);
  assert.match(text, /n4 and n5 can serve quorum requests for 80 % of the keys; 40 % of the keys need a fallback node/);
});

test("the survivors of an outage get their share too", () => {
  assert.match(summary(8, ringOf(8), [0, 1]), /n1 and n2 can serve quorum requests for 50 % of the keys/);
});

test("a share is never rounded to all keys or to none", () => {
  const ring = [[2, 3, 4], ...Array(999).fill([0, 1, 5])];
  const text = summary(6, ring, [0, 1, 5], [2, 3, 4]);
  assert.match(text, /n1, n2 and n6 can serve quorum requests for over 99 % of the keys\./);
  assert.match(text, /n3, n4 and n5 can serve quorum requests for under 1 % of the keys\./);
});

test("long lists of names are shortened without hiding a gap", () => {
  assert.equal(listed(["n10", "n11", "n13", "n8", "n9"]), "n8–n11 and n13");
  assert.equal(listed(["db-08", "db-09", "db-10", "db-11", "eu-12"]), "db-08–db-11 and eu-12");
  assert.equal(listed([..."abcdef", "n1", "n2", "n3", "n4"]), "a, b, c, d, e and 5 more");
});

test("a cluster with fewer members than replicas is not healthy", () => {
  const status = { peers: [], counters: { copies_missing: 2 }, peer_lag: {}, hints_for: {}, sync: {} };
  const findings = diagnose({ replicas: 3, members: [{ name: "n1", status }] }, [[0]], false);
  const lines = ["Each key is stored on 1 node instead of 3. Add 2 nodes."];
  assert.deepEqual(findings, [{ tone: "bad", title: "Copies are missing", lines }]);
});

test("a long list names its zones, and counts only nodes as the rest", () => {
  const nodes = [1, 3, 5, 7, 9, 11, 13].map((number) => `n${number}`);
  assert.equal(listed([...nodes, "zone z1"]), "zone z1, n1, n3, n5, n7 and 3 more");
});
