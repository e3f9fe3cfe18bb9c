// A web server that reads its users' own writes at level one, through any pooled connection to any node.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";

import { createClientPool } from "redis";

import { host, newKey, ports, url } from "./cluster.js";

// Runs a command in the session of the request's cookie. An error leaves the old cookie in place.
async function inSession(pool, request, response, command) {
  const token = request.headers.cookie?.match(/(?:^|; )tidewater=([^;]+)/)?.[1] ?? "new";
  const options = ["READ", "one", "WRITE", "one", "SESSION", token];
  const [reply, next] = await pool.sendCommand(["TW.WITH", ...options, "--", ...command]);
  response.setHeader("Set-Cookie", `tidewater=${next}; HttpOnly; SameSite=Lax`);
  return reply;
}

test("a cookie carries a session across pools", async (context) => {
  const pools = ports.map((port) => createClientPool({ url: url(port) }));
  await Promise.all(pools.map((pool) => pool.connect()));
  context.after(() => pools.forEach((pool) => pool.destroy()));
  const key = newKey();
  let requests = 0;
  const server = createServer((request, response) => {
    const command = request.method === "PUT" ? ["SET", key, request.url] : ["GET", key];
    inSession(pools[requests++ % pools.length], request, response, command).then(
      (reply) => response.end(reply),
      (error) => response.writeHead(503).end(error.message),
    );
  });
  await once(server.listen(0, host), "listening");
  context.after(() => server.close());

  let cookie = "";
  const browse = async (method, path) => {
    const response = await globalThis.fetch(`http://${host}:${server.address().port}${path}`, { method, headers: { cookie } });
    cookie = response.headers.get("set-cookie")?.split(";")[0] ?? cookie;
    return response.text();
  };
  for (let edit = 0; edit < 50; edit++) {
    assert.equal(await browse("PUT", `/${edit}`), "OK");
    assert.equal(await browse("GET", "/"), `/${edit}`);
  }
  assert.match(cookie, /^tidewater=[\w.~-]+$/);
});
