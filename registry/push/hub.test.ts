// Tests how the hub pushes configuration versions over agents' sessions: coalescing, ACK and NACK,
// timeouts and throttling.

import { beforeEach, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { inflateRawSync } from "node:zlib";
import { NACK_REASONS_MAX } from "#agent/api/messages/agent-messages.ts";
import type { EdgeReport } from "#agent/api/messages/edge-report.ts";
import { EDGES_FORMAT, FAILURES_PER_EDGE_MAX } from "#agent/api/session/edges.ts";
import {
  CLONE_CLOSE_CODE,
  SESSION_PROTOCOL,
  type ServerMessage,
} from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { VERSION } from "#agent/base/release.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { chunksOf } from "#agent/pki/version-digest.ts";
import { Publication } from "#registry/model/units.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { sample } from "#test/support/server/reporting-mesh.ts";
import {
  ACK_TIMEOUT_MS,
  type AgentSession,
  CATCH_UP_MS,
  HELLO_TIMEOUT_MS,
} from "./agent-session.ts";
import { COALESCE_MS, HANDED_OVER_MS, Hub } from "./hub.ts";
import { THROTTLE_MAX_MS } from "./push-throttle.ts";

/** A socket that accepts every write, or blocks writes until `release`. */
class TestSocket {
  readonly sent: ServerMessage[] = [];
  closed: { code: number; reason: string } | undefined;
  isBlocked = false;
  /** Whether its agent responds to a probe. */
  isThere = false;
  #release: (() => void) | undefined;

  send(text: string): Promise<void> {
    this.sent.push(JSON.parse(text) as ServerMessage);
    if (!this.isBlocked) return Promise.resolve();
    return new Promise((resolve) => {
      this.#release = resolve;
    });
  }
  release(): void {
    this.isBlocked = false;
    this.#release?.();
  }
  close(code: number, reason: string): void {
    this.closed = { code, reason };
  }
  readonly silentMs = (): number => 0;
  isAlive(): Promise<boolean> {
    return Promise.resolve(this.isThere);
  }
  get versions(): number[] {
    return this.sent.flatMap((message) => (message.type === "delta" ? message.version : []));
  }
  get bodies(): string[] {
    return this.sent
      .flatMap((message) => ("packs" in message ? message.packs : []))
      .flatMap((pack) => inflateRawSync(Buffer.from(pack, "base64")).toString().split("\n"));
  }
}

const publication = (version: number, bodies: readonly string[] = [`body ${version}`]) =>
  new Publication(
    { epoch: 1, version },
    bodies.map((body) => ({ unit: { hash: sha256Hex(body), body }, scope: { is: "all" } })),
    new Map(),
  );

let clock: VirtualClock;
let hub: Hub;
let socket: TestSocket;
let session: AgentSession;
/** Lets promises settle without advancing virtual time. */
const settle = async () => {
  for (let i = 0; i < 20; i++) await Promise.resolve();
};
const connect = (host: string, to: TestSocket): AgentSession => {
  const made = hub.connect({ host, remoteAddress: undefined }, to);
  if (made === undefined) throw new Error("the hub is full");
  return made;
};
const hello = (parts: object = {}) => {
  const none = { epoch: 0, version: 0, chunks: [], features: [SESSION_PROTOCOL] };
  const fixed = { type: "hello", agentVersion: "1", host: "a", capabilities: ["k"] };
  session.receive(JSON.stringify({ ...fixed, ...none, ...parts }));
};
const reply = (type: "ack" | "nack", version: number, parts: object = {}) =>
  session.receive(JSON.stringify({ type, epoch: 1, version, ...parts }));

const reports: [host: string, report: EdgeReport][] = [];
beforeEach(() => {
  reports.length = 0;
  clock = new VirtualClock();
  const signer = {
    sign: (payload: string) => Promise.resolve({ payload, signature: "", certificates: [] }),
  };
  hub = new Hub({
    signer,
    clock,
    timers: clock,
    log: SILENT_LOG,
    onEdgeReport: (host, report) => reports.push([host, report]),
  });
  socket = new TestSocket();
  session = connect("a", socket);
});

test("a change is pushed at once, and a burst within the next milliseconds as one", async () => {
  hub.publish(publication(1));
  hello();
  await settle();
  expect(socket.versions).toEqual([1]);
  reply("ack", 1);
  clock.pass(COALESCE_MS);
  hub.publish(publication(2));
  await settle();
  expect(socket.versions).toEqual([1, 2]);
  reply("ack", 2);
  for (let version = 3; version < 20; version++) hub.publish(publication(version));
  await settle();
  expect(socket.versions).toEqual([1, 2]);
  clock.pass(COALESCE_MS);
  await settle();
  expect(socket.versions).toEqual([1, 2, 19]);
});

test("an agent busy with a version gets the newest after its ACK, skipping those between", async () => {
  hub.publish(publication(1));
  hello();
  await settle();
  for (let version = 2; version < 6; version++) {
    clock.pass(COALESCE_MS * 2);
    hub.publish(publication(version));
  }
  await settle();
  expect(socket.versions).toEqual([1]);
  reply("ack", 1);
  await settle();
  expect(socket.versions).toEqual([1, 5]);
});

test("config units are sent once, but those of a rejected version are sent again", async () => {
  hub.publish(publication(1, ["x"]));
  hello({ epoch: 1, version: 1, chunks: chunksOf([sha256Hex("x")]) });
  clock.pass(COALESCE_MS);
  hub.publish(publication(2, ["x", "y"]));
  await settle();
  expect(socket.bodies).toEqual(["y"]);
  reply("ack", 2);
  clock.pass(COALESCE_MS);
  hub.publish(publication(3, ["x", "y", "z"]));
  await settle();
  expect(socket.bodies).toEqual(["y", "z"]);
  reply("nack", 3, { reasons: ["z is wrong"] });
  clock.pass(COALESCE_MS);
  hub.publish(publication(4, ["x", "y", "z", "w"]));
  await settle();
  expect(socket.bodies).toEqual(["y", "z", "z", "w"]);
});

test("the status shows the ACKed version and the NACK reasons, also after the agent disconnects", async () => {
  hub.publish(publication(1));
  hello();
  await settle();
  reply("ack", 1);
  clock.pass(COALESCE_MS);
  hub.publish(publication(2));
  await settle();
  const reasons = Array.from({ length: NACK_REASONS_MAX + 5 }, (_, i) => `reason ${i}`);
  reply("nack", 2, { reasons });
  const [status] = hub.statuses();
  expect(status).toMatchObject({ host: "a", isConnected: true, acked: { epoch: 1, version: 1 } });
  expect(status?.nack?.reasons).toHaveLength(NACK_REASONS_MAX + 1);
  expect(status?.nack?.reasons.at(-1)).toBe("and 5 more");
  session.ended();
  expect(hub.statuses()).toMatchObject([{ isConnected: false, nack: { version: 2 } }]);
});

test("a NACK leaves the status once a later version is ACKed", async () => {
  hub.publish(publication(1));
  hello();
  await settle();
  reply("nack", 1, { reasons: ["no"] });
  clock.pass(COALESCE_MS);
  hub.publish(publication(2));
  await settle();
  reply("ack", 2);
  expect(hub.statuses()[0]?.nack).toBeUndefined();
});

test("an agent that has all of the newest version is sent nothing and counts as running it", async () => {
  hub.publish(publication(4, ["x"]));
  hello({ epoch: 1, version: 4, chunks: chunksOf([sha256Hex("x")]) });
  await settle();
  expect(socket.sent).toEqual([]);
  expect(hub.statuses()[0]?.acked).toEqual({ epoch: 1, version: 4 });
});

test("an agent that stops reading is dropped with a reason, and at most one message is queued for it", async () => {
  socket.isBlocked = true;
  const bodies = Array.from({ length: 600 }, () => randomBytes(256).toString("hex"));
  hub.publish(publication(1, bodies));
  hello();
  await settle();
  expect(socket.sent).toHaveLength(1);
  clock.pass(ACK_TIMEOUT_MS);
  expect(socket.closed).toEqual({
    code: 4408,
    reason: "timed out waiting for the agent to acknowledge a version",
  });
  socket.release();
  await settle();
  expect(socket.sent).toHaveLength(1);
});

test("an agent that never sends hello, or never acknowledges, is dropped", async () => {
  clock.pass(HELLO_TIMEOUT_MS);
  expect(socket.closed).toMatchObject({ code: 4408 });
  socket = new TestSocket();
  session = connect("a", socket);
  hub.publish(publication(1));
  hello();
  await settle();
  clock.pass(ACK_TIMEOUT_MS);
  expect(socket.closed).toMatchObject({ code: 4408 });
});

test("a malformed message, an unsolicited ACK and a second hello end the session", () => {
  const nonsense: (() => void)[] = [
    () => session.receive("{"),
    () => session.receive(JSON.stringify({ type: "hello" })),
    () => session.receive(JSON.stringify({ type: "unknown" })),
    () => reply("ack", 1),
    () => {
      hello();
      hello();
    },
  ];
  for (const send of nonsense) {
    socket = new TestSocket();
    session = connect("a", socket);
    send();
    expect(socket.closed).toMatchObject({ code: 4400 });
  }
});

test("a new session replaces a host's unresponsive one, whose end then changes nothing", async () => {
  hello();
  const newer = new TestSocket();
  const older = session;
  session = connect("a", newer);
  hello();
  await settle();
  expect(socket.closed).toMatchObject({ code: 4409 });
  older.ended();
  expect(hub.connectedHosts).toEqual(["a"]);
  expect(hub.hostsThatCannotRun("other")).toEqual(["a"]);
  expect(hub.hostsThatCannotRun("k")).toEqual([]);
});

test("a responsive session stays; the second machine is closed as a clone and gets no configuration", async () => {
  hub.publish(publication(1));
  hello();
  await settle();
  socket.isThere = true;
  const copy = new TestSocket();
  const first = session;
  session = connect("a", copy);
  hello({ capabilities: [] });
  await settle();
  expect(copy.closed?.code).toBe(CLONE_CLOSE_CODE);
  expect(hub.capabilities.without("k")).toEqual([]); // The clone's capabilities are ignored.
  expect(copy.versions).toEqual([]);
  expect([socket.closed, first.state]).toEqual([undefined, "awaiting"]);
  expect(hub.connectedHosts).toEqual(["a"]);
});

const edges = (parts: object = {}) =>
  JSON.stringify({
    type: "edges",
    format: EDGES_FORMAT,
    overMs: 5_000,
    omitted: 0,
    edges: [],
    ...parts,
  });

test("a traffic report is attributed to the host in the session's certificate", () => {
  hello();
  session.receive(edges({ edges: [sample("web", "shop")] }));
  expect(reports).toMatchObject([["a", { edges: [{ requests: 600 }] }]]);
  expect(socket.closed).toBeUndefined();
});

test("a newer agent may add fields to its hello and its reports, and learns the server's release", () => {
  hello({ features: [SESSION_PROTOCOL, "welcome"], mood: "good" });
  session.receive(edges({ edges: [{ ...sample("web", "shop"), mood: "good" }] }));
  expect(socket.closed).toBeUndefined();
  expect(socket.sent[0]).toEqual({ type: "welcome", serverVersion: VERSION });
});

test("a traffic report before hello, or out of bounds, ends the session", () => {
  session.receive(edges());
  expect(socket.closed?.reason).toBe("traffic before hello");
  const bad = [
    { format: EDGES_FORMAT + 1 },
    { edges: [sample("web", "shop", { requests: -1 })] },
    { edges: [sample("web", "shop", { latencies: [[99, 1]] })] },
    {
      edges: [
        sample("web", "shop", {
          failedResponses: Array.from({ length: FAILURES_PER_EDGE_MAX + 1 }, () => ({
            status: 500,
            flags: "-",
            count: 1,
          })),
        }),
      ],
    },
  ];
  for (const parts of bad) {
    socket = new TestSocket();
    session = connect("a", socket);
    hello();
    session.receive(edges(parts));
    expect(socket.closed?.code).toBe(4400);
  }
  expect(reports).toEqual([]);
});

test("a host that was removed and rejoined between two versions loses its earlier machine's session", () => {
  const member = (version: number, memberSinceMs: number) =>
    new Publication({ epoch: 1, version }, [], new Map(), [
      {
        name: "a",
        serviceAccounts: [],
        addresses: [],
        areAddressesPinned: false,
        joinedAtMs: 0,
        memberSinceMs,
      },
    ]);
  hub.publish(member(1, 1_000));
  hello();
  hub.publish(member(2, 1_000));
  expect(socket.closed).toBeUndefined();
  hub.publish(member(3, 2_000));
  expect(socket.closed?.reason).toBe("this host is not a member any more");
});

const TWO_SERVERS = {
  type: "servers",
  servers: [["https://a"], ["https://b"]],
  spreadMs: 0,
} as const;

test("a server that lags behind another sends an arriving agent no older version", async () => {
  hub.publishServers(TWO_SERVERS);
  hub.publish(publication(3));
  hello({ epoch: 1, version: 5 });
  for (const version of [4, 6]) {
    clock.pass(1_000);
    hub.publish(publication(version));
    await settle();
  }
  expect(socket.versions).toEqual([6]);
});

test("a server that does not catch up eventually sends its older version, so that the NACK is visible", async () => {
  hub.publishServers(TWO_SERVERS);
  hub.publish(publication(3));
  hello({ epoch: 1, version: 5 });
  clock.pass(CATCH_UP_MS);
  await settle();
  expect(socket.versions).toEqual([3]);
});

test.each([
  [{ agentVersion: "99.0.0", features: ["session/2"] }, "agent 99.0.0", "upgrade the config"],
  [{ agentVersion: "99.0.0", capabilities: ["fields@0"] }, "agent 99.0.0", "upgrade the config"],
  [{ agentVersion: "0.0.9" }, "agent 0.0.9", "stop the agent"],
  [
    { agentVersion: VERSION, capabilities: ["fields@0"] },
    `an unreleased build of agent ${VERSION}`,
    "stop",
  ],
])("an agent that the server cannot work with is refused by name: %j", (fields, agent, hint) => {
  hello(fields);
  const reason = `${agent} cannot work with server ${VERSION}`;
  expect(socket.closed).toEqual({
    code: 4400,
    reason: expect.stringContaining(`${reason}: ${hint}`),
  });
  expect(hub.refusals.recent).toEqual([{ host: "a", reason, hint: expect.stringContaining(hint) }]);
});

test("a hello that also lists unknown features is accepted", () => {
  hello({ features: ["session/2", SESSION_PROTOCOL] });
  expect(hub.connectedHosts).toEqual(["a"]);
});

test("agents get the server list, and are handed over", () => {
  socket = new TestSocket();
  session = connect("b", socket);
  hello({ host: "b" });
  hub.publishServers(TWO_SERVERS);
  expect(socket.sent).toEqual([TWO_SERVERS]);
  expect(hub.handOver()).toBe(1);
  expect(socket.closed?.code).toBe(1013);
  expect([hub.isHandedOver("a"), hub.isHandedOver("b")]).toEqual([false, true]);
  clock.pass(HANDED_OVER_MS);
  expect(hub.isHandedOver("b")).toBe(false);
});

test("an agent that keeps falling behind is throttled between versions, and then gets the newest", async () => {
  hub.publish(publication(1));
  hello();
  for (const version of [1, 2, 3]) {
    await settle();
    hub.publish(publication(version + 1));
    clock.pass(2_000);
    reply("ack", version);
  }
  hub.publish(publication(5));
  clock.pass(THROTTLE_MAX_MS - 1);
  await settle();
  expect(socket.versions).toEqual([1, 2, 3]);
  clock.pass(1);
  await settle();
  expect(socket.versions).toEqual([1, 2, 3, 5]);
});

test("a slow agent gets each change at once while it keeps up", async () => {
  hello();
  for (let version = 1; version < 10; version++) {
    hub.publish(publication(version));
    await settle();
    expect(socket.versions.at(-1)).toBe(version);
    clock.pass(2_000);
    reply("ack", version);
  }
});
