// Tests a local address that is redirected for one workload only (Sidecar with captureMode NONE).
// For other programs the address behaves as before.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { applyGuarded } from "#agent/redirect/guard/apply.ts";
import { type Actor, AGENT_UID, canRun, eventually, Lab } from "./support/lab.ts";
import {
  BACKENDS_TRIED,
  type Backend,
  inputFor,
  planned,
  REVIEWS_UID,
  UNMANAGED_UID,
} from "./support/redirect-plan.ts";

const PORT = 3_306;
const ADDRESSES = ["127.0.0.1", "::1"];

describe.skipIf(!canRun("own listeners"))("a workload's own listener", () => {
  for (const backend of BACKENDS_TRIED) describe(backend.name, () => suite(backend));
});

function suite(backend: Backend): void {
  let lab: Lab;
  let agent: Actor;
  let reviews: Actor;
  let unmanaged: Actor;

  beforeAll(async () => {
    lab = await Lab.up();
    [agent, reviews, unmanaged] = await Promise.all([
      lab.actor("host", AGENT_UID),
      lab.actor("host", REVIEWS_UID),
      lab.actor("host", UNMANAGED_UID),
    ]);
    for (const address of ADDRESSES)
      await agent.send({ act: "listenRedirected", address, port: 14_481 });
    const [first, ...others] = inputFor(backend).workloads;
    if (first === undefined) throw new Error("the plan has workloads");
    const listensAt = ADDRESSES.map((address) => [address, PORT] as const);
    const plan = planned(backend, { workloads: [{ ...first, listensAt }, ...others] });
    expect((await applyGuarded(plan, undefined, lab.guard, lab.runner)).ok).toBe(true);
  });
  afterAll(() => lab.down());

  const dial = (actor: Actor, address: string): Promise<Record<string, number>> =>
    actor.send({ act: "dial", address, port: PORT, times: 1 });

  for (const address of ADDRESSES)
    test(`${address} is redirected to the agent only for that workload's programs`, async () => {
      expect(await dial(unmanaged, address)).toEqual({ ECONNREFUSED: 1 });
      expect(await dial(reviews, address)).toEqual({ connected: 1 });
      const at = `14481 <- ${address}:${PORT}`;
      const seen = (): Promise<Record<string, number>> => agent.send({ act: "seen" });
      await eventually(async () => (await seen())[at] === 1, 2_000);
      expect((await seen())[at]).toBe(1);
      await unmanaged.send({ act: "listenPlain", address, port: PORT });
      expect(await dial(unmanaged, address)).toEqual({ connected: 1 });
      expect((await seen())[at]).toBe(1);
    });
}
