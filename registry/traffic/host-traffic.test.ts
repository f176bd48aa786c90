// Tests that a canary upgrade gets the traffic of all servers, or none.

import { expect, test } from "bun:test";
import { err, ok } from "#agent/base/result.ts";
import { LinkedServers } from "#test/support/server/linked-servers.ts";
import { meshHostTraffic } from "./host-traffic.ts";

test("the rows of all servers are summed, and a missing server fails the request", async () => {
  const link = new LinkedServers();
  const row = { reporter: "source", service: "web", calls: 10, errors: 1, neutral: 3 } as const;
  link.serve("b", { "host-traffic": async () => [row] });
  link.serve("c", { "host-traffic": async () => [row, { ...row, host: "vm1" }] });
  const deps = { edges: { records: [] }, clock: link.clock, others: link.othersOf("a") };
  const read = () => meshHostTraffic(deps, { hosts: ["vm1"], windowSeconds: 5 });
  const rows = [
    {
      ...row,
      calls: 20,
      errors: 2,
      neutral: 6,
      responses: 0,
      faults: 0,
      rejected: 0,
      activeSlots: 0,
    },
    { ...row, host: "vm1" },
  ];
  expect(await read()).toEqual(ok({ windowSeconds: 5, rows, otherServers: 2 }));
  link.handlers.delete("c");
  await link.pass(1);
  expect(await read()).toEqual(err(expect.stringContaining("c:15010")));
});
