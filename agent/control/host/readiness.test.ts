// Tests the scheduling of readiness probes and their reports to the server.

import { expect, test } from "bun:test";
import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { namedProbesOf } from "#agent/api/ironmesh/workload-probes.ts";
import type { ReadinessRequest } from "#agent/api/messages/host-requests.ts";
import type { ReadinessProbe } from "#agent/api/schema/probe.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { err, ok } from "#agent/base/result.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { REPEAT_MS, RETRY_MS, Readiness } from "./readiness.ts";

function appWith(probe: ReadinessProbe) {
  const clock = new VirtualClock();
  const reports: Omit<ReadinessRequest, "addresses">[] = [];
  const app = { isReady: true, probes: 0, timeoutMs: 0, role: "/replica" };
  const server = { isReachable: true, isDamping: false, stall: Promise.resolve() };
  const published: object[] = [];
  const gossip = { announcements: 0 };
  const readiness = new Readiness({
    announce: () => void gossip.announcements++,
    publish: (own) => void published.push(own),
    timers: clock,
    log: SILENT_LOG,
    runProbe: async ({ httpGet }, timeoutMs) => {
      app.probes++;
      app.timeoutMs = timeoutMs;
      return app.isReady && (httpGet?.path ?? app.role) === app.role ? undefined : "down";
    },
    report: async (request) => {
      await server.stall;
      if (!server.isReachable) return err({ is: "unreachable", reason: "" });
      if (server.isDamping) return err({ is: "too_soon", reason: "", retryAfterMs: 10_000 });
      reports.push(request);
      return ok({});
    },
  });
  const update = (
    ...specs: (Partial<WorkloadSpec> & { namespace: string; name: string; isDrained?: true })[]
  ) => {
    const workloads = specs.map((spec) => ({
      ...spec,
      probes: namedProbesOf(`${spec.namespace}/${spec.name}`, spec),
    }));
    readiness.activated({ workloads: workloads as unknown as Snapshot["workloads"] });
  };
  /** Advances the clock and lets promises settle in between. */
  const pass = async (seconds: number) => {
    for (let i = 0; i < seconds * 10; i++) {
      clock.pass(100);
      for (let j = 0; j < 10; j++) await Promise.resolve();
    }
  };
  update({ namespace: "default", name: "web", probe });
  return { app, server, reports, update, pass, readiness, published, gossip };
}
const READY = { ready: ["default/web"], unready: [] };
const UNREADY = { ready: [], unready: ["default/web"] };
const tcpSocket = { port: 80 };

test("the probe's thresholds, delay, period and timeout apply", async () => {
  const times = { initialDelaySeconds: 3, periodSeconds: 2, timeoutSeconds: 4 };
  const { app, reports, pass } = appWith({
    tcpSocket,
    ...times,
    successThreshold: 2,
    failureThreshold: 2,
  });
  await pass(2.5);
  expect(app.probes).toBe(0);
  await pass(1);
  expect([app.probes, app.timeoutMs, reports]).toEqual([1, 4_000, []]);
  await pass(2);
  expect(reports).toEqual([READY]);
  app.isReady = false;
  await pass(2);
  expect(reports).toEqual([READY]);
  await pass(2);
  expect(reports).toEqual([READY, UNREADY]);
});

test("by default a probe runs every 10 s, is ready at once, and is unready after three failures", async () => {
  const { app, reports, pass, readiness } = appWith({ tcpSocket });
  await pass(0.5);
  expect([app.probes, app.timeoutMs, reports]).toEqual([1, 1_000, [READY]]);
  app.isReady = false;
  await pass(20);
  expect([reports, readiness.warnings]).toEqual([[READY], []]);
  await pass(10);
  expect(reports).toEqual([READY, UNREADY]);
  expect(readiness.warnings[0]?.message).toBe("the app of default/web is not ready: down");
});

test("readiness reports are retried and repeated, and a removed workload is reported as unready", async () => {
  const { server, reports, pass, update, readiness } = appWith({ tcpSocket, periodSeconds: 3_600 });
  server.isReachable = false;
  await pass(1);
  server.isReachable = true;
  expect(reports).toEqual([]);
  await pass(RETRY_MS / 1_000);
  expect(reports).toEqual([READY]);
  await pass(REPEAT_MS / 1_000);
  expect(reports).toEqual([READY, READY]);
  update();
  await pass(1);
  expect(reports.at(-1)).toEqual(UNREADY);
  readiness.stop();
});

test("a report that fails across a failed upgrade is repeated", async () => {
  const { server, reports, pass, readiness } = appWith({ tcpSocket });
  const stall = Promise.withResolvers<void>();
  Object.assign(server, { isReachable: false, stall: stall.promise });
  await pass(1);
  readiness.pause();
  readiness.resume();
  await pass(1);
  stall.resolve();
  await pass(1);
  server.isReachable = true;
  await pass(30);
  expect(reports).toEqual([READY]);
});

test("a workload that only loses its probe is not reported as unready", async () => {
  const { reports, pass, update } = appWith({ tcpSocket });
  await pass(1);
  update({ namespace: "default", name: "web" });
  await pass(1);
  expect(reports).toEqual([READY]);
});

test("an unsent removal is dropped when the workload returns without a probe", async () => {
  const { server, reports, pass, update } = appWith({ tcpSocket });
  server.isReachable = false;
  update();
  await pass(1);
  update({ namespace: "default", name: "web" });
  server.isReachable = true;
  await pass(RETRY_MS / 1_000);
  expect(reports).toEqual([{ ready: [], unready: [] }]);
});

test("a result is unreported until a server accepts it", async () => {
  const { server, pass, readiness } = appWith({ tcpSocket });
  server.isReachable = false;
  await pass(1);
  expect([readiness.isUnreported, readiness.resultOf("default/web")]).toEqual([true, true]);
  server.isReachable = true;
  await pass(RETRY_MS / 1_000);
  expect(readiness.isUnreported).toBe(false);
});

test("a drained workload does not tell clients that it is ready", async () => {
  const { update, pass, readiness } = appWith({ tcpSocket });
  update({ namespace: "default", name: "web", probe: { tcpSocket }, isDrained: true });
  await pass(1);
  expect(readiness.resultOf("default/web")).toBeUndefined();
});

const roleOf = (name: string, more = {}) => ({
  name,
  ports: [],
  probe: { httpGet: { port: 8008, path: `/${name}` }, periodSeconds: 1, ...more },
  closeConnectionsWhenUnready: name === "primary",
});

test("each service has its own result, and only an app without a role gets a warning", async () => {
  const { app, reports, update, pass, readiness, gossip } = appWith({ tcpSocket });
  update({ namespace: "default", name: "web", services: [roleOf("primary"), roleOf("replica")] });
  await pass(4);
  expect(reports.at(-1)).toEqual({
    ready: ["default/web/replica"],
    unready: ["default/web/primary"],
  });
  expect([readiness.warnings, gossip.announcements]).toEqual([[], 2]);
  app.isReady = false;
  await pass(4);
  expect(readiness.warnings).toHaveLength(2);
});

test("a probe that closes connections admits them from its first success, and closes them at its threshold", async () => {
  const { app, update, pass, published } = appWith({ tcpSocket });
  const services = [roleOf("primary", { successThreshold: 5 }), roleOf("replica")];
  update({ namespace: "default", name: "web", services });
  const result = () => Reflect.get(published.at(-1) ?? {}, "default/web/primary");
  await pass(1.5);
  expect(result()).toBeUndefined();
  app.role = "/primary";
  await pass(1);
  expect(result()).toBe(true);
  await pass(5);
  app.role = "/replica";
  await pass(2);
  expect(result()).toBe(true);
  await pass(1);
  expect(result()).toBe(false);
});

test("a flapping app delays no announcement of another workload's failover", async () => {
  const flapping = { httpGet: { port: 80 }, periodSeconds: 1, failureThreshold: 1 };
  const { app, server, update, pass, gossip } = appWith(flapping);
  const primary = { ...flapping, httpGet: { port: 8008, path: "/primary" } };
  update(
    { namespace: "default", name: "web", probe: flapping },
    { namespace: "data", name: "db", probe: primary },
  );
  await pass(1.5);
  server.isDamping = true;
  const flap = async () => {
    app.isReady = !app.isReady;
    await pass(1);
  };
  await flap();
  gossip.announcements = 0;
  for (let count = 0; count < 5; count++) await flap();
  expect([app.isReady, gossip.announcements]).toEqual([true, 0]);
  app.role = "/primary";
  await pass(1);
  expect(gossip.announcements).toBe(1);
});

test("an edited probe admits connections by its last result, until it has its own", async () => {
  const { update, pass, published } = appWith({ tcpSocket });
  const result = () => Reflect.get(published.at(-1) ?? {}, "default/web/replica");
  update({ namespace: "default", name: "web", services: [roleOf("replica")] });
  await pass(1.5);
  update({
    namespace: "default",
    name: "web",
    services: [roleOf("replica", { periodSeconds: 5 })],
  });
  expect(result()).toBe(true);
});
