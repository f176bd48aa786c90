// Tests queries to the agents of other servers, through the real routes in virtual time.

import { beforeEach, expect, test } from "bun:test";
import { err, ok } from "#agent/base/result.ts";
import { hostQueryTopics } from "#registry/http/peers.ts";
import { BULK_BYTES_MAX, QUERIES_MAX } from "#registry/peers/other-servers.ts";
import { recordOf } from "#test/support/replay/records.ts";
import { LinkedServers } from "#test/support/server/linked-servers.ts";
import { queryHosts } from "./host-queries.ts";

const REPORT = { running: "1", installed: "2" };
let link: LinkedServers;
/** `SERVER HOST` of each query that reached an agent. */
let received: string[];
beforeEach(() => {
  link = new LinkedServers();
  received = [];
});

/** Starts a server whose agents reply with `results`, by host. */
function serve(name: string, results: Record<string, unknown>, sinceMs = 1) {
  const sessionOf = (host: string) => {
    const query = async () => {
      received.push(`${name} ${host}`);
      return ok(await results[host]);
    };
    return host in results ? ({ sinceMs, query } as never) : undefined;
  };
  const hub = { sessionOf, currentNumberOf: () => undefined };
  link.serve(name, hostQueryTopics(hub));
  return { hub, others: link.othersOf(name) };
}
const to = (...hosts: string[]) => hosts.map((host) => ({ host }));

test("an order reaches a host once, also with two sessions and a server with two URLs", async () => {
  const own = serve("a", { vm1: REPORT });
  for (const alias of ["b", "b2"]) serve(alias, { vm1: REPORT, vm2: REPORT }, 9);
  serve("c", { vm2: REPORT });
  link.listed = [["b", "b2"], ["c"], ["down"]];
  const { replies, missing } = await queryHosts(own, "upgrade", to("vm1", "vm2", "vm3"));
  expect(received).toEqual(["a vm1", "b vm2"]);
  expect(Object.fromEntries(replies)).toEqual({ vm1: ok(REPORT), vm2: ok(REPORT) });
  expect(missing).toEqual([expect.stringContaining("down:15010")]);
  await queryHosts(own, "upgrade", to("vm2", "vm3"));
  expect(received.slice(2)).toEqual(["b vm2"]);
});

test("10,000 hosts of another server need two requests", async () => {
  const hosts = Array.from({ length: 10_000 }, (_, i) => `vm${i}`);
  serve("b", Object.fromEntries(hosts.map((host) => [host, REPORT])));
  const { replies } = await queryHosts(serve("a", {}), "upgrade", to(...hosts));
  expect([replies.size, link.sent.length]).toEqual([10_000, 2]);
});

test("another server's replies are validated, and a hung server is named", async () => {
  serve("b", { vm1: { ...REPORT, running: "../x" } });
  serve("c", { vm2: new Promise(() => undefined) });
  const pending = queryHosts(serve("a", {}), "upgrade", to("vm1", "vm2"));
  await link.pass(5);
  const { replies, missing } = await pending;
  expect(replies.size).toBe(0);
  expect(missing.join()).toMatch(/b:15010 .*malformed.*c:15010 .*in time/);
});

test("a host's invalid or huge reply does not displace the others", async () => {
  const own = serve("a", {});
  // As `1e20`, these numbers fit into a session message.
  serve("b", { bad: Array(200_000).fill(1e20), good: recordOf() });
  const calls = await queryHosts(own, "calls", to("bad", "good"));
  expect(Object.fromEntries(calls.replies)).toEqual({
    bad: err("its agent's reply is malformed"),
    good: ok(recordOf()),
  });
  serve("c", { huge: { lines: ["x".repeat(BULK_BYTES_MAX)] }, small: { lines: [] } });
  const lines = await queryHosts(own, "recall", to("huge", "small"));
  expect(Object.fromEntries(lines.replies)).toEqual({
    huge: err("its agent sent too much"),
    small: ok({ lines: [] }),
  });
});

test("an operator's concurrent forwards are bounded", async () => {
  serve("b", { vm1: REPORT });
  const own = serve("a", {});
  const query = () => queryHosts(own, "upgrade", to("vm1"));
  const all = await Promise.all(Array.from({ length: QUERIES_MAX + 1 }, query));
  expect(all.flatMap(({ missing }) => missing)).toEqual([expect.stringContaining("too many")]);
  expect((await query()).replies.size).toBe(1);
});
