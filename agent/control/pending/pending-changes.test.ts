// Tests how a host reverts overdue adoption steps, and which address it probes.
import { expect, test } from "bun:test";
import type { PendingStep } from "#agent/api/session/adoption.ts";
import { err, ok } from "#agent/base/result.ts";
import type { Listening } from "#agent/os/host/listening.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { appAddressesOf } from "./app-addresses.ts";
import { PendingRunner } from "./pending-changes.ts";
import type { StepDeps } from "./step-run.ts";

const STEP = {
  id: "1",
  host: "db",
  phase: "watching",
  withinMs: 60_000,
  probes: [],
  content: { services: [] },
} as unknown as PendingStep;

/**
 * Creates a caller's host. `leftMs` is the server's response; undefined means that the server is
 * unreachable.
 */
function caller(leftMs: number | undefined) {
  const clock = new VirtualClock();
  const beganMs = clock.nowMs();
  const fallBacksAtMs: number[] = [];
  const steps = new PendingRunner({
    host: "web",
    clock,
    timers: clock,
    log: { warn() {} },
    client: { post: async () => (leftMs === undefined ? err({}) : ok({ leftMs })) },
    fallBack: async () => fallBacksAtMs.push(clock.nowMs() - beganMs) > 0,
  } as unknown as StepDeps);
  const pass = async (ms: number): Promise<void> => {
    await new Promise((resolve) => setImmediate(resolve));
    clock.pass(ms);
  };
  return { steps, pass, fallBacksAtMs };
}

test("another host's overdue step stays undone although the server sends it again", async () => {
  const { steps, pass, fallBacksAtMs } = caller(55_000);
  expect(steps.evaluate([STEP])).toBe("pending");
  steps.update([STEP]);
  await pass(120_000);
  expect(fallBacksAtMs).toEqual([55_000]);
  expect(steps.evaluate([STEP])).toEqual({ refusal: expect.stringContaining("overdue") });
  expect(steps.evaluate([{ ...STEP, id: "2" }])).toBe("pending");
});

test("a caller that receives a step late undoes it at the server's deadline", async () => {
  const { steps, pass, fallBacksAtMs } = caller(7_000);
  steps.update([STEP]);
  await pass(120_000);
  expect(fallBacksAtMs).toEqual([7_000]);
});

test("a late caller that loses the server before it responds undoes the step after 5 s", async () => {
  const { steps, pass, fallBacksAtMs } = caller(undefined);
  steps.update([STEP]);
  await pass(120_000);
  expect(fallBacksAtMs).toEqual([5_000]);
  expect(steps.evaluate([STEP])).toBe("pending");
});

test("without a response, a caller counts the deadline from the step's preparation", async () => {
  const { steps, pass, fallBacksAtMs } = caller(undefined);
  steps.update([{ ...STEP, phase: "preparing" }]);
  await pass(20_000);
  steps.update([STEP]);
  await pass(120_000);
  expect(fallBacksAtMs).toEqual([55_000]);
});

test("a step keeps its own deadline when another one begins and ends", async () => {
  const { steps, pass, fallBacksAtMs } = caller(30_000);
  const second = { ...STEP, id: "2" };
  steps.update([STEP]);
  await pass(10_000);
  steps.update([STEP, second]);
  await pass(10_000);
  steps.update([second]);
  await pass(120_000);
  expect(fallBacksAtMs).toEqual([40_000]);
  expect(steps.evaluate([{ ...STEP, id: "3" }, second])).toHaveProperty("refusal");
});

test("a probe targets the step's own app, not another program on the same port number", () => {
  const [FIRST, SECOND, APP, OTHER] = ["10.0.0.1", "10.0.0.2", 1_001, 1_002];
  const at = (address: string, uid: number): Listening => ({
    isUdp: false,
    address,
    port: 80,
    uid,
    cgroup: undefined,
  });
  const probed = (...sockets: readonly Listening[]) =>
    appAddressesOf(
      {
        address: FIRST,
        ports: [{ port: 80, service: "app", kind: "http" }],
        content: { app: { process: { user: "app" } }, services: [] },
      },
      { sockets, addresses: [FIRST, SECOND], owners: { uidOf: () => APP } },
    ).get(80);
  expect(probed(at(FIRST, OTHER), at(SECOND, APP))).toEqual([SECOND, "127.0.0.1"]);
  expect(probed(at(FIRST, APP), at(SECOND, OTHER))).toEqual([FIRST, "127.0.0.1"]);
  expect(probed(at(SECOND, 0))?.[0]).toBe(SECOND);
  expect(probed(at("0.0.0.0", APP))?.[0]).toBe(FIRST);
});
