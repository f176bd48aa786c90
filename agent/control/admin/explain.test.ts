// Tests explaining a recorded denial, and finding it across the data threads.

import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import type { QueriedThread } from "#agent/control/supervisor/thread-queries.ts";
import { DenialLog } from "#agent/observe/logs/denial-log.ts";
import { queriedThread } from "#test/support/base/queried-thread.ts";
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

const timers = new VirtualClock();
const owner = queriedThread(timers, (queried) => denials.find(String(queried)));
const handlerFor = (...all: QueriedThread[]) =>
  new ExplainHandler({
    threads: { all },
    snapshot: () => snapshot("north", { workloads: [serverWorkload(denyAll)] }),
  });

test("a recorded decision is explained, and an unknown or invalid id gives a clear error", async () => {
  const handler = handlerFor(owner);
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

test("a lookup queries all threads and returns the first decision found", async () => {
  const other = queriedThread(timers, () => undefined);
  const found = await handlerFor(other, queriedThread(timers), owner).explain(id);
  expect(found).toMatchObject({ value: { record: { id } } });
  expect((await handlerFor(other, other).explain(id)).ok).toBe(false);
});

test("a lookup waits at most one second for an unresponsive thread", async () => {
  const found = handlerFor(queriedThread(timers)).explain(id);
  timers.pass(1_000);
  expect((await found).ok).toBe(false);
  expect((await handlerFor().explain(id)).ok).toBe(false);
});
