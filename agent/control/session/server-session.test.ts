// Tests the agent's session with the config server: hello, ack and nack, keepalive and reconnects.
import { beforeEach, expect, spyOn, test } from "bun:test";
import { createHash } from "node:crypto";
import { deflateRawSync } from "node:zlib";
import type { AgentMessage } from "#agent/api/messages/agent-messages.ts";
import {
  CLONE_CLOSE_CODE,
  type ConfigUnit,
  cloneReason,
  MESSAGE_BYTES_MAX,
  SESSION_PROTOCOL,
} from "#agent/api/session/session.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { err, ok } from "#agent/base/result.ts";
import { ConfigApplier } from "#agent/control/config/applier.ts";
import {
  CONNECT_TIMEOUT_MS,
  RECONNECT_BASE_MS,
  RECONNECT_MAX_MS,
} from "#agent/control/state/server-choice.ts";
import { merkleTree } from "#agent/pki/merkle-tree.ts";
import { chunksOf, digestOf, versionLeaf } from "#agent/pki/version-digest.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { parseServerMessage } from "./server-messages.ts";
import { type ConnectionEvents, ServerSession } from "./server-session.ts";

const settled = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));
const unitOf = (body: unknown) => {
  const text = JSON.stringify(body);
  return { hash: createHash("sha256").update(text).digest("hex"), body: text };
};
const MESH = unitOf({
  is: "mesh",
  mesh: { trustDomain: "mesh.test", rootNamespace: "istio-system", outboundPolicy: "allow_any" },
});

class Dialled {
  readonly sent: AgentMessage[] = [];
  pings = 0;
  isClosed = false;
  readonly server: string;
  readonly events: ConnectionEvents;

  constructor(server: string, events: ConnectionEvents) {
    this.server = server;
    this.events = events;
  }
}

class World {
  readonly clock = new VirtualClock();
  readonly dialled: Dialled[] = [];
  /** Whether manifest signatures verify. */
  isSigned = true;
  readonly applier = new ConfigApplier(
    { host: "vm-1", slotFirst: 0, slotCapacity: 100 },
    {
      store: {
        save: async () => {},
        loadCompiled: async () => undefined,
        loadPorts: async () => [],
        loadSources: async () => undefined,
      },
      compile,
      hostAddresses: () => [],
      clearSlots() {},
      onSnapshot() {},
      log: SILENT_LOG,
    },
  );
  readonly session = new ServerSession(
    {
      host: "vm-1",
      agentVersion: "1",
      capabilities: () => ["a/b"],
      servers: ["https://one", "https://two"],
    },
    {
      applier: this.applier,
      transport: {
        connect: (server, events) => {
          const dialled = new Dialled(server, events);
          this.dialled.push(dialled);
          return {
            send: (text) => void dialled.sent.push(JSON.parse(text)),
            ping: () => void dialled.pings++,
            close: () => {
              dialled.isClosed = true;
            },
          };
        },
      },
      verifySigned: async ({ payload }) =>
        this.isSigned ? ok(payload) : err("the signature does not hold"),
      queries: {
        decision: async (id) => {
          if (id === "bug") throw new Error("a bug");
          return err(`gone: ${id}`);
        },
      },
      clock: this.clock,
      timers: this.clock,
      random: new SeededRandom(3),
      log: SILENT_LOG,
    },
  );

  get last(): Dialled {
    const last = this.dialled.at(-1);
    if (last === undefined) throw new Error("nothing was dialled");
    return last;
  }

  async receive(message: unknown): Promise<void> {
    this.last.events.onText(JSON.stringify(message));
    await settled();
  }

  /** Receives the units, ahead of their delta. */
  receiveUnits(units: readonly ConfigUnit[]): Promise<void> {
    const pack = deflateRawSync(units.map(({ body }) => body).join("\n")).toString("base64");
    return this.receive({ type: "packs", packs: [pack] });
  }

  /** Receives a delta whose list consists only of the units that came ahead of it. */
  receiveDelta(version: number, hashes: readonly string[]): Promise<void> {
    const [position, digest] = [{ epoch: 1, version }, digestOf(hashes)];
    const { root } = merkleTree([versionLeaf("vm-1", position, digest)]);
    const payload = JSON.stringify({ root, issuedAtMs: 0 });
    const signed = { proof: [], payload, signature: "", certificates: [], receipt: `r${version}` };
    const pieces = [hashes.length];
    return this.receive({ type: "delta", ...position, digest, pieces, packs: [], ...signed });
  }
}

let world: World;
beforeEach(() => {
  world = new World();
  world.session.start();
});

test("a session sends a hello with its capabilities, and acks an accepted version", async () => {
  world.last.events.onOpen(Number.POSITIVE_INFINITY);
  await world.receiveUnits([MESH]);
  await world.receiveDelta(4, [MESH.hash]);
  expect(world.last.sent).toEqual([
    {
      features: [SESSION_PROTOCOL, "welcome", "decision"],
      type: "hello",
      agentVersion: "1",
      host: "vm-1",
      capabilities: ["a/b"],
      epoch: 0,
      version: 0,
      chunks: [],
    },
    { type: "ack", epoch: 1, version: 4 },
  ]);
  world.last.events.onClose("cut");
  world.clock.pass(RECONNECT_BASE_MS);
  world.last.events.onOpen(Number.POSITIVE_INFINITY);
  expect(world.last.sent[0]).toMatchObject({
    epoch: 1,
    version: 4,
    receipt: "r4",
    chunks: chunksOf([MESH.hash]),
  });
});

test("the debug log has each message of the server, and each version with its compile time", async () => {
  using debug = spyOn(SILENT_LOG, "debug");
  const accept = world.applier.accept.bind(world.applier);
  world.applier.accept = (...version) => {
    world.clock.pass(7);
    return accept(...version);
  };
  world.last.events.onOpen(Number.POSITIVE_INFINITY);
  await world.receiveUnits([MESH]);
  await world.receiveDelta(4, [MESH.hash]);
  await world.receiveDelta(5, []);
  const received = (type: string) =>
    ["message from the config server", { type, chars: expect.any(Number) }] as const;
  expect<unknown>(debug.mock.calls).toEqual([
    received("packs"),
    received("delta"),
    ["version compiled", { version: 4, newUnits: 1, isAccepted: true, ms: 7 }],
    received("delta"),
    ["version compiled", { version: 5, newUnits: 0, isAccepted: false, ms: 7 }],
  ]);
});

test("units of a rejected version are not kept", async () => {
  world.last.events.onOpen(Number.POSITIVE_INFINITY);
  // A version without the mesh settings is rejected, regardless of its other units.
  await world.receiveUnits([unitOf({ is: "quota" })]);
  await world.receiveDelta(4, [unitOf({ is: "quota" }).hash]);
  expect(world.last.sent[1]).toMatchObject({ type: "nack", epoch: 1, version: 4 });
  expect(world.session.status.lastNack?.[0]).toContain("no mesh settings");
  await world.receiveDelta(5, [unitOf({ is: "quota" }).hash]);
  expect(world.last.isClosed).toBe(true);
});

test("a manifest with a bad signature closes the connection and changes nothing", async () => {
  world.last.events.onOpen(Number.POSITIVE_INFINITY);
  world.isSigned = false;
  await world.receiveUnits([MESH]);
  await world.receiveDelta(4, [MESH.hash]);
  expect(world.last.isClosed).toBe(true);
  expect(world.applier.snapshot).toBeUndefined();
  expect(world.session.status).toMatchObject({
    state: "waiting",
    lastError: "the signature does not hold",
  });
});

test("a decision query gets a reply with its request id, even if the lookup fails", async () => {
  world.last.events.onOpen(Number.POSITIVE_INFINITY);
  expect(world.last.sent[0]).toMatchObject({
    type: "hello",
    features: [SESSION_PROTOCOL, "welcome", "decision"],
  });
  await world.receive({ type: "query", name: "decision", requestId: 7, body: "3h7k2q-0a1b2-c" });
  await world.receive({ type: "query", name: "decision", requestId: 8, body: "bug" });
  expect(world.last.sent.slice(1)).toEqual([
    { type: "reply", name: "decision", requestId: 7, error: "gone: 3h7k2q-0a1b2-c" },
    {
      type: "reply",
      name: "decision",
      requestId: 8,
      error: "internal error in the agent: see its log",
    },
  ]);
  for (const invalid of [{ requestId: -1, name: "decision" }, { requestId: 1 }])
    expect(parseServerMessage(JSON.stringify({ type: "query", ...invalid })).ok).toBe(false);
});

test("a silent server is dropped within 3 s, and one that replies to pings is kept", () => {
  world.last.events.onOpen(Number.POSITIVE_INFINITY);
  for (let second = 0; second < 60; second++) {
    world.clock.pass(1_000);
    world.last.events.onPong();
  }
  expect(world.dialled).toHaveLength(1);
  expect(world.last.pings).toBe(60);
  world.clock.pass(3_000);
  expect(world.dialled[0]?.isClosed).toBe(true);
});

test("after a stall the agent reads the pending pong before it drops the server", () => {
  const { last } = world;
  last.events.onOpen(Number.POSITIVE_INFINITY);
  world.clock.pass(1_000); // A ping is sent.
  world.clock.stall(5_000);
  last.events.onPong();
  world.clock.pass(1_000);
  expect(last.isClosed).toBe(false);
  // A dead server is still noticed by an agent that is always late.
  for (let i = 0; i < 3; i++) world.clock.stall(5_000);
  expect(last.isClosed).toBe(true);
});

test("after a stall, other overdue timers do not shorten the wait for the pong", () => {
  const { last, clock } = world;
  last.events.onOpen(Number.POSITIVE_INFINITY);
  clock.pass(1_000);
  // A task with slack shares the wake-up of any other timer (agent/os/sys/clock.ts).
  const after = clock.after.bind(clock);
  spyOn(clock, "after").mockImplementation((ms, task) => after(ms, task));
  clock.stall(5_000);
  clock.pass(20); // The other timers run here, before any socket is read.
  expect(last.isClosed).toBe(false);
  clock.pass(500);
  expect(last.isClosed).toBe(true);
});

test("a server that accepts but stays silent is dropped after the connect timeout", () => {
  world.clock.pass(CONNECT_TIMEOUT_MS);
  expect(world.last.isClosed).toBe(true);
  expect(world.session.status.state).toBe("waiting");
});

test("reconnects rotate through the servers with bounded exponential backoff", () => {
  const times: number[] = [];
  for (let i = 0; i < 14; i++) {
    const before = world.dialled.length;
    world.last.events.onClose("refused");
    const sinceMs = world.clock.nowMs();
    world.clock.until(() => world.dialled.length > before);
    times.push(world.clock.nowMs() - sinceMs);
  }
  expect(times[0]).toBeLessThanOrEqual(RECONNECT_BASE_MS);
  expect(Math.max(...times)).toBeLessThanOrEqual(RECONNECT_MAX_MS);
  expect(times.at(-1)).toBeGreaterThan(RECONNECT_MAX_MS / 2 - 1);
  expect(world.dialled.slice(0, 3).map(({ server }) => server)).toEqual([
    "https://one",
    "https://two",
    "https://one",
  ]);
});

test("a stopped session does not reconnect", async () => {
  world.last.events.onOpen(Number.POSITIVE_INFINITY);
  world.session.stop();
  expect(world.last.isClosed).toBe(true);
  await world.receiveUnits([MESH]);
  world.last.events.onClose("late");
  world.clock.pass(60_000);
  expect(world.dialled).toHaveLength(1);
});

test("oversized messages, unknown types and malformed packs are rejected", () => {
  const reasonOf = (message: unknown): string => {
    const parsed = parseServerMessage(
      typeof message === "string" ? message : JSON.stringify(message),
    );
    return parsed.ok ? "accepted" : parsed.error;
  };
  expect(reasonOf({ type: "packs", packs: [] })).toBe("accepted");
  expect(reasonOf({ type: "packs", packs: [null] })).toContain("without its packs");
  expect(reasonOf({ type: "run", command: "x" })).toContain("unknown type");
  expect(reasonOf({ type: "delta", packs: [] })).toContain("without version");
  expect(reasonOf("rubbish")).toContain("not JSON");
  expect(reasonOf("null")).toContain("not an object");
  expect(reasonOf(" ".repeat(MESSAGE_BYTES_MAX + 1))).toContain("too large");
});

test("an agent rejected as a clone warns with a hint, retries slowly, and clears the warning once served", async () => {
  world.last.events.onOpen(Number.POSITIVE_INFINITY);
  const closed = { code: CLONE_CLOSE_CODE, text: cloneReason("10.0.0.7") };
  world.last.events.onClose("closed", closed);
  expect(world.session.warning).toMatchObject({
    code: "host_is_clone",
    message: expect.stringContaining("another machine is connected as vm-1, from 10.0.0.7"),
    hint: expect.stringContaining("meshctl join"),
  });
  const { length } = world.dialled;
  world.clock.pass(RECONNECT_MAX_MS - 1);
  expect(world.dialled).toHaveLength(length);
  world.clock.pass(1);
  world.last.events.onOpen(Number.POSITIVE_INFINITY);
  expect(world.session.warning).toBeDefined();
  await world.receiveUnits([MESH]);
  expect(world.session.warning).toBeUndefined();
});

test("a session is replaced before a certificate of its connection ends, without an error", () => {
  const { clock, dialled, session } = new World();
  session.start();
  dialled[0]?.events.onOpen(clock.wallMs() + 100_000);
  const pass = (seconds: number): void => {
    for (let i = 0; i < seconds && dialled.length === 1; i++) {
      dialled[0]?.events.onPong();
      clock.pass(1_000);
    }
  };
  pass(74);
  expect(dialled).toHaveLength(1);
  pass(23);
  expect(dialled.map(({ isClosed }) => isClosed)).toEqual([true, false]);
  expect(session.status.lastError).toBeUndefined();
});

test("a server of 0.1.0, which sends no welcome, gets neither faults nor peers", async () => {
  const edges = { type: "edges", edges: [{ requests: 1, faults: [] }] };
  const warnings = { type: "warnings", warnings: [{ code: "peer_unreachable", peers: [] }] };
  const send = () => {
    world.session.report(edges as never);
    world.session.reportWarnings(warnings as never);
    return world.last.sent.slice(-2) as unknown;
  };
  world.last.events.onOpen(Number.POSITIVE_INFINITY);
  expect(JSON.stringify(send())).toBe(
    '[{"type":"edges","edges":[{"requests":1}]},{"type":"warnings","warnings":[{"code":"peer_unreachable"}]}]',
  );
  await world.receive({ type: "welcome", serverVersion: "0.2.0" });
  expect(send()).toEqual([edges, warnings]);
  // The server is rolled back.
  world.last.events.onClose("cut");
  world.clock.pass(RECONNECT_BASE_MS);
  world.last.events.onOpen(Number.POSITIVE_INFINITY);
  expect(JSON.stringify(send())).not.toMatch(/"faults"|"peers"/);
});
