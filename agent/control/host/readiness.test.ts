import { expect, test } from "bun:test";
import { VirtualClock } from "../../../test/support/base/virtual-clock.ts";
import type { ReadinessProbe } from "../../api/schema/probe.ts";
import type { ReadinessRequest } from "../../api/session/session.ts";
import { SILENT_LOG } from "../../base/log.ts";
import { err, ok } from "../../base/result.ts";
import type { Snapshot } from "../../policy/snapshot.ts";
import { REPEAT_MS, RETRY_MS, Readiness } from "./readiness.ts";

function appWith(probe: ReadinessProbe) {
  const clock = new VirtualClock();
  const told: ReadinessRequest[] = [];
  const app = { isReady: true, asked: 0, timeoutMs: 0 };
  const server = { isThere: true };
  const readiness = new Readiness({
    timers: clock,
    log: SILENT_LOG,
    ask: async (_, timeoutMs) => {
      app.asked++;
      app.timeoutMs = timeoutMs;
      return app.isReady ? undefined : "down";
    },
    tell: async (request) => {
      if (!server.isThere) return err({ is: "unreachable", reason: "" });
      told.push(request);
      return ok({});
    },
  });
  const follow = (...workloads: object[]) =>
    readiness.follow({ workloads: workloads as unknown as Snapshot["workloads"] });
  /** Lets promises settle between the seconds. */
  const pass = async (seconds: number) => {
    for (let i = 0; i < seconds * 10; i++) {
      clock.pass(100);
      for (let j = 0; j < 10; j++) await Promise.resolve();
    }
  };
  follow({ namespace: "default", name: "web", probe });
  return { app, server, told, follow, pass, readiness };
}
const READY = { ready: ["default/web"], unready: [] };
const UNREADY = { ready: [], unready: ["default/web"] };
const tcpSocket = { port: 80 };

test("thresholds, delay, period and time-out are those of the probe", async () => {
  const times = { initialDelaySeconds: 3, periodSeconds: 2, timeoutSeconds: 4 };
  const { app, told, pass } = appWith({
    tcpSocket,
    ...times,
    successThreshold: 2,
    failureThreshold: 2,
  });
  await pass(2.5);
  expect(app.asked).toBe(0);
  await pass(1);
  expect([app.asked, app.timeoutMs, told]).toEqual([1, 4_000, []]);
  await pass(2);
  expect(told).toEqual([READY]);
  app.isReady = false;
  await pass(2);
  expect(told).toEqual([READY]);
  await pass(2);
  expect(told).toEqual([READY, UNREADY]);
});

test("without numbers it is asked every 10 s, ready at once and not ready after three failures", async () => {
  const { app, told, pass, readiness } = appWith({ tcpSocket });
  await pass(0.5);
  expect([app.asked, app.timeoutMs, told]).toEqual([1, 1_000, [READY]]);
  app.isReady = false;
  await pass(20);
  expect([told, readiness.troubles]).toEqual([[READY], []]);
  await pass(10);
  expect(told).toEqual([READY, UNREADY]);
  expect(readiness.troubles[0]?.found).toBe("the app of default/web is not ready: down");
});

test("what a server did not hear, or lost, is told again; so is that a workload is gone", async () => {
  const { server, told, pass, follow, readiness } = appWith({ tcpSocket, periodSeconds: 3_600 });
  server.isThere = false;
  await pass(1);
  server.isThere = true;
  expect(told).toEqual([]);
  await pass(RETRY_MS / 1_000);
  expect(told).toEqual([READY]);
  await pass(REPEAT_MS / 1_000);
  expect(told).toEqual([READY, READY]);
  follow();
  await pass(1);
  expect(told.at(-1)).toEqual(UNREADY);
  readiness.stop();
});
