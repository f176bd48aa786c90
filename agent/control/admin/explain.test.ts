// Tests explaining a recorded denial, and finding it across the data threads.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { DecisionSearch } from "#agent/control/supervisor/decision-search.ts";
import { type Decision, DenialLog } from "#agent/observe/logs/denial-log.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { serverWorkload, snapshot } from "#test/support/mesh/mesh-fixture.ts";
import { ExplainHandler } from "./explain.ts";

const denyAll = {
  authorization: { deny: [], allow: [{ policy: "default/nobody", rules: [] }] },
};
const denials = new DenialLog({ nonce: 1, hashSeed: 1 }, { wallMs: () => 1_000, log: SILENT_LOG });
denials.update("north", { epoch: 1, version: 1 });
const id = denials.record({
  cause: "authorization",
  by: "default/nobody",
  caller: { identity: "spiffe://mesh/ns/default/sa/client", address: "10.0.0.1" },
  workload: serverWorkload(denyAll),
  service: undefined,
  destination: { address: "10.0.0.2", port: 8080 },
  request: undefined,
});

test("a recorded decision is explained, and an unknown or invalid id gives a clear error", async () => {
  const handler = new ExplainHandler({
    find: async (queried) => denials.find(queried),
    snapshot: () => snapshot("north", { workloads: [serverWorkload(denyAll)] }),
  });
  expect(await handler.explain(id)).toMatchObject({
    ok: true,
    value: { host: "north", record: { id }, explanation: { verdict: "denied" } },
  });
  const gone = await handler.explain(`${id}0`);
  expect(gone).toEqual({
    ok: false,
    error: expect.stringContaining("does not know that decision"),
  });
  for (const text of ["", "x", "../status", `${id}/..`, "a".repeat(100)])
    expect(await handler.explain(text)).toEqual({
      ok: false,
      error: expect.stringContaining("not a valid decision id"),
    });
});

class Threads {
  readonly clock = new VirtualClock();
  readonly search = new DecisionSearch(this.clock);
  readonly queried: number[] = [];
  readonly all = [0, 1].map(() => ({
    send: ({ requestId }: { requestId: number }) => void this.queried.push(requestId),
  }));
}

test("a lookup queries all threads and returns the first decision found", async () => {
  const { search, all, queried } = new Threads();
  const found = search.find(all, id);
  const none = search.find(all, id);
  expect(queried).toEqual([1, 1, 2, 2]);
  const decision = denials.find(id) as Decision;
  search.onReply(1, undefined);
  search.onReply(1, decision);
  search.onReply(1, undefined); // Arrives too late.
  search.onReply(2, undefined);
  search.onReply(2, undefined);
  expect(await found).toBe(decision);
  expect(await none).toBeUndefined();
});

test("a lookup waits at most one second for an unresponsive thread", async () => {
  const { search, all, clock } = new Threads();
  const found = search.find(all, id);
  clock.pass(1_000);
  expect(await found).toBeUndefined();
  expect(await search.find([], id)).toBeUndefined();
});
