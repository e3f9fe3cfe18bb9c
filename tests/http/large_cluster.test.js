// Shows the dashboard for large clusters, whose replies are mocked. usage: node large_cluster.test.js SCREENSHOT_DIRECTORY

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { basename, extname, join } from "node:path";
import { test } from "node:test";
import { browser } from "./browser.js";

const FILES = new URL("../../src/api/http/dashboard/", import.meta.url);
const TYPES = { ".html": "text/html", ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml" };

/** Returns the reply of `/v1/cluster`. `sideOf` gives the side of a node's number, or null if that node is dead. */
function clusterOf(size, prefix, sideOf) {
  const numbers = Array.from({ length: size }, (_, at) => at + 1).sort();
  const members = numbers.map((own) => {
    const peers = numbers.filter((other) => other !== own).map((other) => {
      const up = sideOf(other) === sideOf(own);
      return { name: prefix + other, up, connected: up };
    });
    const lost = peers.filter(({ up }) => !up);
    const backlog = Object.fromEntries(lost.map(({ name }, at) => [name, 1200 + 37 * at]));
    const status = {
      peers, peer_lag: backlog, hints_for: backlog, hints: lost.length, behind: 0, unheard: 0, uptime_ms: 1,
      faults: { network: lost.map(({ name }) => ({ name, fault: "Cut" })) },
      scrub: { partitions: 0, findings: 0 }, sync: { under_way: 0, waiting: 0 },
      requests: { answers: {}, took: [] }, counters: { background_budget_percent: 20 },
    };
    return { name: prefix + own, zone: `z${((own - 1) % 3) + 1}`, status: sideOf(own) === null ? null : status };
  });
  const ring = Array.from({ length: 1024 }, (_, at) => [0, 1, 2].map((rank) => numbers.indexOf(((7 * at + rank) % size) + 1)));
  return { node: `${prefix}1`, cluster: "large", layout: 1, replicas: 3, partitions: 1024, data_api: true, members, ring };
}

/** Serves the dashboard's files and the mocked replies on a free loopback port. */
async function serve(cluster) {
  const server = createServer(async (request, response) => {
    const { pathname, searchParams } = new URL(request.url, "http://127.0.0.1");
    if (pathname === "/v1/cluster") return response.end(JSON.stringify(cluster));
    if (pathname.startsWith("/v1/replica/")) {
      const owner = cluster.ring[0].some((at) => cluster.members[at].name === searchParams.get("via"));
      const entries = owner ? [{ kind: "member", name: "bread", value: null }] : [];
      return response.end(JSON.stringify({ partition: 0, owner, entries, digest: "0", hints: {} }));
    }
    const file = basename(pathname) || "index.html";
    response.setHeader("content-type", TYPES[extname(file)]).end(await readFile(new URL(file, FILES)));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return server;
}

for (const [name, cluster, summary, opinions, copies] of [
  ["9-healthy", clusterOf(9, "n", () => 0), /^Healthy/, 1, 3],
  ["9-partition", clusterOf(9, "n", (number) => number > 6), /^Network partition: n1–n6 \| n7, n8, n9/, 2, 3],
  ["30-partition", clusterOf(30, "n", (number) => (number === 30 ? null : number > 20)), /n1–n20 can serve quorum requests for 73 %/, 3, 4],
  ["30-zone", clusterOf(30, "store-eu-", (number) => number % 3 === 0), /^Network partition: zone z1, zone z2 \| zone z3/, 2, 3],
  ["100-one-dead", clusterOf(100, "n", (number) => (number === 77 ? null : 0)), /zone z2 \(without n77\) and zone z3 can serve/, 2, 4],
]) {
  test(`${name} fits the page`, async (context) => {
    const server = await serve(cluster);
    const page = await browser.newPage({ viewport: { width: 1280, height: 900 } });
    context.after(() => page.close().then(() => server.close()));
    await page.goto(`http://127.0.0.1:${server.address().port}/`);
    await page.locator(".replica").first().waitFor();
    await page.screenshot({ path: join(process.argv[2], `${name}.png`), fullPage: true });
    assert.match(await page.textContent("#summary"), summary);
    assert.equal(await page.locator("#liveness tbody tr").count(), opinions);
    assert.equal(await page.locator(".replica").count(), copies);
    const named = cluster.members.filter(({ status }) => cluster.members.length <= 32 || !status);
    assert.equal(await page.locator(".member text").count(), named.length);
    assert.ok((await page.locator("#summary").boundingBox()).height < 300, "the summary fills the screen");
    const tooWide = (selector) => page.$$eval(selector, (all) => all.filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.id));
    assert.deepEqual(await tooWide("html, .scroll"), []);
    await page.setViewportSize({ width: 375, height: 740 });
    assert.deepEqual(await tooWide("html, #liveness"), []);
  });
}
