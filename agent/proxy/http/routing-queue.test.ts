// Tests that requests with expensive routes or policies cannot exceed a time slice by much (ADR 102).

import { expect, spyOn, test } from "bun:test";
import { SLICE_MS } from "#agent/base/scheduler.ts";
import { matchingSteps } from "#agent/policy/match/matching-steps.ts";
import type { HttpRoute } from "#agent/policy/routing.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { enterGateway, GATEWAY } from "#test/support/gateway/gateway-fixture.ts";
import { app, dial, GET, ok, responding } from "#test/support/http/http-conversation.ts";
import { Http2End } from "#test/support/http/http2-end.ts";
import {
  forwardRoute,
  MeshFixture,
  serverWith,
  service,
  VIP,
} from "#test/support/mesh/mesh-fixture.ts";

/** Takes about 120,000 steps for PATH, which it does not match. */
const REGEX = "/slow(?:a*){60}b";
const PATH = `/slow${"a".repeat(1_000)}`;
const SLOW = `GET ${PATH} HTTP/1.1\r\nhost: server\r\n\r\n`;
const REQUESTS = 60;
const ROUTES: HttpRoute[] = [
  { ...forwardRoute(), matches: [{ uri: { is: "regex", value: REGEX } }] },
  { ...forwardRoute(), matches: [{ uri: { is: "prefix", value: "/a" } }] },
];

/** One step takes up to 40 ns. */
const STEPS_PER_MS = 25_000;
/** A slice, its overrun, and the request that ends it. */
const STEPS_PER_SLICE_MAX = 3 * SLICE_MS * STEPS_PER_MS + 130_000;

/** Only matching takes time. Without latency, all requests arrive at once. */
function timedMesh(): MeshFixture {
  const mesh = new MeshFixture({ network: { latencyMs: 0 } });
  const before = matchingSteps.total;
  for (const host of [mesh.client, mesh.server])
    host.cpuMs = () => (matchingSteps.total - before) / STEPS_PER_MS;
  return mesh;
}

function meshWith(isGateway = false): MeshFixture {
  const mesh = timedMesh();
  const serves = { is: "http", hosts: [{ names: ["*"], routes: ROUTES }] } as const;
  const gateways = GATEWAY.gateways?.map((one) => ({ ...one, serves })) ?? [];
  mesh.swapClient(isGateway ? { ...GATEWAY, gateways } : { services: [service({}, ROUTES)] });
  app(
    mesh,
    responding(() => ok()),
  );
  return mesh;
}

/** Advances until `isDone`. Checks that the work was split, and that no iteration had too much. */
function expectBoundedIterations(mesh: MeshFixture, isDone: () => boolean): void {
  const slices = spyOn(mesh.client.plane.deps.scheduler, "startSlice");
  const stepsAt = new Map<number, number>();
  let before = matchingSteps.total;
  mesh.clock.until(() => {
    const [slice, steps] = [slices.mock.calls.length, matchingSteps.total - before];
    stepsAt.set(slice, (stepsAt.get(slice) ?? 0) + steps);
    before += steps;
    return isDone();
  });
  const all = [...stepsAt.values()];
  expect(all.reduce((a, b) => a + b)).toBeGreaterThan(10 * STEPS_PER_SLICE_MAX);
  expect(Math.max(...all)).toBeLessThan(STEPS_PER_SLICE_MAX);
  expect([mesh.bugs, mesh.client.plane.context.pausedRequests]).toEqual([[], 0]);
}

const countIn = (text: string, status: number): number => text.split(`1.1 ${status} `).length - 1;
const enter = (mesh: MeshFixture, address: string): TextEnd => {
  const end = new TextEnd();
  return end.attach(enterGateway(mesh.client, end, { address }));
};

test("pipelined requests are spread over iterations, and keep their order", () => {
  const mesh = meshWith();
  const client = dial(mesh);
  client.send(SLOW.repeat(REQUESTS) + GET);
  expectBoundedIterations(mesh, () => client.text.endsWith(ok()));
  expect(countIn(client.text, 404)).toBe(REQUESTS);
});

test("HTTP/2 streams are spread over iterations", () => {
  const mesh = meshWith();
  const client = new Http2End("client");
  client.attach(mesh.client.dialOut({ address: VIP, port: 80 }, client));
  const fields = [
    [":method", "GET"],
    [":scheme", "http"],
    [":path", PATH],
    [":authority", "server"],
  ] as const;
  for (let i = 0; i < REQUESTS; i++) client.headers(2 * i + 1, fields, true);
  let responses = 0;
  expectBoundedIterations(mesh, () => {
    responses += client.take().filter((frame) => frame.includes(":status=404")).length;
    return responses === REQUESTS;
  });
});

test("another client of a gateway does not wait for the first client's queue", () => {
  const mesh = meshWith(true);
  const heavy = Array.from({ length: REQUESTS }, () => enter(mesh, "10.0.0.7"));
  for (const client of heavy) client.send(SLOW);
  mesh.clock.until(() => mesh.client.plane.context.pausedRequests > 0);
  const other = enter(mesh, "10.9.0.8");
  other.send(GET);
  let unanswered = 0;
  expectBoundedIterations(mesh, () => {
    if (other.text === "") unanswered = heavy.filter(({ text }) => text === "").length;
    return other.text !== "" && heavy.every(({ text }) => countIn(text, 404) === 1);
  });
  expect([countIn(other.text, 200), unanswered > REQUESTS / 4]).toEqual([1, true]);
});

test("a request that waits too long gets 503, and runs no regex", () => {
  const mesh = meshWith();
  const clients = Array.from({ length: REQUESTS }, () => dial(mesh));
  for (const client of clients) client.send(SLOW);
  mesh.clock.until(() => mesh.client.plane.context.pausedRequests > 0);
  const before = matchingSteps.total;
  mesh.clock.stall(10_000);
  mesh.clock.pass(1_000);
  expect(matchingSteps.total - before).toBeLessThan(STEPS_PER_SLICE_MAX);
  const texts = clients.map(({ text }) => text).join();
  expect(texts).toContain("waiting for their routes and policies");
  expect(countIn(texts, 404) + countIn(texts, 503)).toBe(REQUESTS);
});

/** Sends the requests in one iteration. Returns whether one had to wait, and the statuses. */
function burst(mesh: MeshFixture, side: "client" | "server", count: number): [boolean, string[]] {
  const clients = Array.from({ length: count }, () => dial(mesh));
  for (const client of clients) client.send(REPEATED);
  let hasWaited = false;
  mesh.clock.until(() => {
    hasWaited ||= mesh[side].plane.context.pausedRequests > 0;
    return clients.every(({ text }) => text !== "");
  });
  return [hasWaited, [...new Set(clients.map(({ text }) => text.slice(9, 12)))]];
}
const REPEATED = `GET /a HTTP/1.1\r\nhost: server\r\n${"x: a\r\n".repeat(50)}\r\n`;

test("routes without a regex count against an iteration too", () => {
  const headers = [{ name: "x", match: { is: "exact", value: "b" } }] as const;
  const routes = Array.from({ length: 500 }, () => ({ ...forwardRoute(), matches: [{ headers }] }));
  const mesh = timedMesh();
  mesh.swapClient({ services: [service({}, routes)] });
  expect(burst(mesh, "client", 40)).toEqual([true, ["404"]]);
});

test("inbound requests wait only if their policies take long", () => {
  const burstWith = (count: number) => {
    const values = Array.from({ length: count }, (_, i) => `v${i}`);
    const when = [{ key: { is: "header", name: "x" }, values }] as const;
    const allow = [{ policy: "default/many", rules: [{ from: [], to: [], when }] }];
    const mesh = timedMesh();
    mesh.swapServer(serverWith({}, { authorization: { deny: [], allow } }));
    return burst(mesh, "server", 16);
  };
  expect(burstWith(8_000)).toEqual([true, ["403"]]);
  expect(burstWith(8)).toEqual([false, ["403"]]);
});

test("a workload's waiting requests count for its namespace", () => {
  const mesh = meshWith();
  const take = spyOn(mesh.client.plane.context.pausedRequestQuota, "take");
  for (let i = 0; i < REQUESTS; i++) dial(mesh).send(SLOW);
  mesh.clock.until(() => mesh.client.plane.context.pausedRequests > 0);
  expect(take.mock.calls[0]).toEqual(["workload default/client", 1, "default"]);
});

test("a gateway's connection pays into its service's group, and stays apart from other clients", () => {
  const mesh = meshWith(true);
  const { scheduler } = mesh.client.plane.deps;
  const groups = ["10.0.0.7", "10.9.0.8"].map((address) => {
    const entered = spyOn(scheduler, "enter");
    const client = enter(mesh, address);
    client.send(GET);
    mesh.clock.until(() => client.text !== "");
    const found = entered.mock.calls.map(([group]) => group).find(({ peer }) => peer !== undefined);
    entered.mockRestore();
    return found;
  });
  const [first, second] = groups;
  expect([first !== second, first?.peer !== undefined, first?.shared === second?.shared]).toEqual([
    true,
    true,
    true,
  ]);
});
