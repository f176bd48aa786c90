// Tests how several servers merge hosts' reports, recordings and denials, through their real routes
// in virtual time.

import { beforeAll, beforeEach, expect, test } from "bun:test";
import * as z from "zod";
import type { Role } from "#agent/api/operator/roles.ts";
import { err, ok } from "#agent/base/result.ts";
import { type RecorderDeps, recorderTopics } from "#registry/dashboard/recorder-routes.ts";
import { AgentReports } from "#registry/dashboard/views/agent-reports.ts";
import { hostShareOf, meshReports } from "#registry/dashboard/views/host-share.ts";
import { recordingPage } from "#registry/dashboard/views/recording-view.ts";
import { refusalRows } from "#registry/diagnose/denial-view.ts";
import { DenialCollector, type Refusal, summed } from "#registry/diagnose/denials.ts";
import { findDecision } from "#registry/diagnose/find-decision.ts";
import {
  meshRecording,
  meshRecordings,
  meshRefusals,
  recordingShareOf,
  recordingsQuery,
  refusalElsewhere,
  roundShareOf,
} from "#registry/diagnose/recorder-share.ts";
import { ENDS_AFTER_MS, type Recording } from "#registry/diagnose/recordings.ts";
import { hostQueryTopics, topic } from "#registry/http/peers.ts";
import { AGENTS_WITHIN_MS } from "#registry/peers/other-servers.ts";
import type { Hub } from "#registry/push/hub.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { LinkedServers } from "#test/support/server/linked-servers.ts";
import { PushedAgent, PushedMesh } from "#test/support/server/pushed-mesh.ts";
import { identityOf, RecordedMesh, refusalOf } from "#test/support/server/recorded-mesh.ts";

let mesh: RecordedMesh;
let link: LinkedServers;
beforeAll(async () => {
  mesh = await RecordedMesh.start();
});
beforeEach(() => {
  link = new LinkedServers();
});

const always = (share: unknown) => topic(z.unknown(), () => share);

test("a server accepts the list of hosts that another server builds from its sessions", async () => {
  const b = new PushedMesh(new SqliteStore({ path: ":memory:", epoch: 1 }));
  await b.mesh.open();
  await b.join("vm1", [], "10.0.0.1");
  new PushedAgent("vm1").connect(b.hub);
  await b.settle();
  const reports = new Map([["vm1", err("busy")]]);
  const deps = {
    hub: b.hub,
    members: () => [],
    flappingAddress: () => undefined,
    reports: { read: async () => reports },
  };
  link.serve("b", { hosts: () => hostShareOf(deps, undefined, false) });
  const own = { read: async () => new Map() };
  const merged = await meshReports({ reports: own, others: link.othersOf("a") });
  expect(merged.missing).toEqual([]);
  expect(merged.reports).toEqual(reports);
});

test("for a host with two sessions, this server's own report wins, or else the newest", async () => {
  const host = (name: string, sinceMs: number) => ({
    name,
    sinceMs,
    isOriginal: true,
    status: {},
    report: `${sinceMs}`,
  });
  link.serve("b", { hosts: always({ hosts: [host("vm1", 9), host("vm2", 2)], isCut: false }) });
  link.serve("c", { hosts: always({ hosts: [host("vm2", 1)], isCut: true }) });
  link.serve("d", { hosts: always({ hosts: [{ ...host("vm3", 1), report: {} }], isCut: false }) });
  const own = { read: async () => new Map([["vm1", err("own")]]) };
  const { reports, missing } = await meshReports({ reports: own, others: link.othersOf("a") });
  expect(Object.fromEntries(reports)).toEqual({ vm1: err("own"), vm2: err("2") });
  expect(missing.join()).toMatch(/d:15010 .*malformed.*c:15010 .*was truncated/);
});

test("a frozen agent does not block the other agents' reports", async () => {
  const active = [
    { host: "vm1", query: () => new Promise<never>(() => undefined) },
    { host: "vm2", query: async () => ok({} as never) },
  ];
  const { clock } = link;
  const read = new AgentReports({ hub: { activeSessions: active }, clock, timers: clock }).read(
    undefined,
    500,
  );
  await link.pass(1);
  expect([...(await read).values()].map((one) => one.ok)).toEqual([false, true]);
});

function recordingOf(digit: string, reporter: "source" | "destination", atMs: number): Recording {
  const end = (namespace: string, workload: string) => ({
    namespace,
    workload,
    identity: identityOf(`${namespace}/${workload}`),
  });
  const node = {
    id: "service/pay.bank.mesh",
    name: "pay",
    namespace: "bank",
    kind: "service",
  } as const;
  const facts = {
    reporter,
    source: end("shop", "cart"),
    destination: end("bank", "pay"),
    ...({ service: "pay.bank.mesh", protocol: "http", security: "mutual_tls" } as const),
  };
  const call = {
    id: "1",
    agoMs: 0,
    atMs,
    path: `/${reporter}`,
    status: 500,
    flags: "-",
    durationMs: 1,
  };
  const host = reporter === "source" ? "vm1" : "vm2";
  const calls = [{ ...call, protocol: "http" as const }];
  return {
    id: digit.repeat(16),
    startedAtMs: atMs,
    lastRedAtMs: atMs,
    edge: {
      id: "cart>pay",
      source: node,
      destination: node,
      problem: "fails",
      severity: 2,
      ...({ protocol: "http", health: "failing" } as const),
    },
    witnesses: [{ host, facts, calls, error: undefined, queriedAtMs: 0, isDue: false }],
  };
}

function serveRecordings(name: string, ...all: Recording[]): void {
  const kept = { all, isFull: false };
  link.serve(name, {
    recordings: topic(recordingsQuery, ({ edge }) => recordingShareOf(kept, edge)),
  });
}

test("the ends of an edge at two servers make one recording, and each request needs its own role", async () => {
  const later = recordingOf("3", "destination", 5_000 + ENDS_AFTER_MS);
  serveRecordings("b", recordingOf("2", "destination", 5_000), later);
  serveRecordings("c", recordingOf("4", "source", 3_000)); // Host vm1 has moved to server c.
  link.serve("frozen", { recordings: always(new Promise(() => undefined)) });
  const recordings = { all: [recordingOf("1", "source", 1_000)], isFull: false };
  const deps = { recordings, others: link.othersOf("a") };
  const pending = meshRecording(deps, "2".repeat(16), undefined);
  await link.pass(1);
  const { recording, missing } = await pending;
  expect(missing).toEqual([expect.stringContaining("frozen")]);
  expect((await meshRecordings(deps)).all.map(({ id }) => id[0])).toEqual(["1", "3"]);
  const paths = (...roles: Role[]) => {
    const viewing = { roles, latest: mesh.latest, mesh: mesh.mesh.settings, atMs: 0 };
    return recording && recordingPage(recording, viewing).calls.map(({ path }) => path);
  };
  expect(paths("admin")).toEqual(["/destination", "/source"]);
  expect([paths("tap:shop"), paths("read")]).toEqual([["/source"], []]);
});

test("denials from other servers count once and need the tap role, and forged ones are dropped", async () => {
  const roundOf = (...refusals: Refusal[]) => ({
    refusals,
    isCut: false,
    hostsResponded: 1,
    gaps: [],
  });
  const real = { host: "vm2", record: refusalOf("GET", "/real", { times: 2 }) };
  const block = { host: "vm2", record: refusalOf("GET", "/b", { from: { address: "0.0.0.0/0" } }) };
  const refusals = always(roundShareOf(roundOf(real, block, { ...real, host: "vm1" })));
  link.serve("b", { refusals, refusal: always([block]) });
  link.serve("c", { refusals, refusal: always([real]) });
  const others = link.othersOf("a");
  const round = await meshRefusals(Promise.resolve(roundOf()), others, mesh.hub);
  expect(refusalRows(round.refusals, ["tap:bank"])).toMatchObject([
    { times: 2, call: { path: "/real" } },
  ]);
  expect(JSON.stringify(refusalRows(round.refusals, ["tap:shop"]))).not.toContain("/real");
  expect((await refusalElsewhere(real.record.id, others, mesh.hub)).found).toEqual(real);
});

test("an agent's huge counts do not make its server's whole response malformed", async () => {
  const huge = { host: "vm2", record: refusalOf("GET", "/", { times: Number.MAX_SAFE_INTEGER }) };
  const round = { refusals: [], isCut: false, hostsResponded: 1, gaps: [] };
  link.serve("b", { refusals: always(roundShareOf({ ...round, refusals: summed([huge, huge]) })) });
  const merged = await meshRefusals(Promise.resolve(round), link.othersOf("a"), mesh.hub);
  expect([merged.refusals.length, merged.missing]).toEqual([1, []]);
});

/** Serves the real topics of a server whose hub is stubbed by `agents`. */
function serveAgents(name: string, agents: Partial<Hub>): void {
  const { clock } = link;
  const hub = { latest: mesh.latest, ...agents } as Hub;
  const deps = { hub, refusals: new DenialCollector(hub, clock), timers: clock };
  link.serve(name, { ...recorderTopics(deps as unknown as RecorderDeps), ...hostQueryTopics(hub) });
}

test("a frozen agent does not block the other denials of its server", async () => {
  const lines = [JSON.stringify(refusalOf("GET", "/real"))];
  serveAgents("b", {
    connectedHosts: ["vm1", "vm2"],
    sessionOf: (host) =>
      ({
        query: async () => (host === "vm1" ? new Promise(() => undefined) : ok({ lines })),
      }) as never,
  });
  const none = { refusals: [], isCut: false, hostsResponded: 0, gaps: [] };
  const pending = meshRefusals(Promise.resolve(none), link.othersOf("a"), mesh.hub);
  for (let halves = 0; halves < 2; halves++) {
    for (let iteration = 0; iteration < 8; iteration++)
      await new Promise((resolve) => setImmediate(resolve));
    link.clock.pass(AGENTS_WITHIN_MS);
  }
  expect(await pending).toMatchObject({
    refusals: [{ host: "vm2" }],
    gaps: [{ host: "vm1" }],
    hostsResponded: 1,
    missing: [],
  });
});

test("a decision is found at the server that has its host's session", async () => {
  const record = refusalOf("GET", "/real");
  const query = async (_: string, id: string) =>
    id === record.id ? ok({ host: "somebody-else", record, reason: "no" }) : err("it is gone");
  serveAgents("b", {
    currentNumberOf: () => undefined,
    sessionOf: () => ({ sinceMs: 1, query }) as never,
  });
  const hub = { latest: mesh.latest, sessionOf: (_host) => undefined } as Hub;
  const deps = { hub, mesh: mesh.mesh.settings, others: link.othersOf("a") };
  expect(await findDecision(deps, record.id)).toMatchObject({ value: { host: "vm2", record } });
  const older = await findDecision(deps, `${record.id}0`);
  expect(older).toMatchObject({ error: { code: "unknown_decision", hint: "it is gone" } });
  link.handlers.delete("b");
  expect(await findDecision(deps, `${record.id}1`)).toMatchObject({
    error: { code: "host_disconnected", message: expect.stringContaining("b:15010") },
  });
});
