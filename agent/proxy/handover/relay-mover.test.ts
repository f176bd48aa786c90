// Tests the handover of relays between processes, case by case. resumption.test.ts
// mixes the cases at random.
import { describe, expect, test } from "bun:test";
import { MESH_ALPN_STREAMS } from "#agent/api/session/mesh-wire.ts";
import { bytesOf, concat } from "#agent/base/bytes.ts";
import type { MovedLink } from "#agent/contracts/mesh/relay-state.ts";
import { HEAD_LIMITS, RequestHead } from "#agent/protocol/http1/head.ts";
import { readRequestHead } from "#agent/protocol/http1/read-request.ts";
import { FRAME, type Resume, writeResume } from "#agent/protocol/mesh/mux/frame.ts";
import { mutateHead } from "#agent/proxy/filters/mutations.ts";
import { HeadView, storedView, viewOf } from "#agent/proxy/http/request/head-view.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import {
  CLIENT_ID,
  endpoint,
  SERVER_ID,
  SERVER_NAME,
  serverWith,
  snapshot,
} from "#test/support/mesh/mesh-fixture.ts";
import type { MovingHost } from "#test/support/mesh/moving-host.ts";
import { type Kind, MovingMesh, type Pair } from "#test/support/mesh/moving-mesh.ts";
import { controlKindsIn, muxFrame, openFrame } from "#test/support/network/mux-frames.ts";

const RESET = { is: "failed", code: "ECONNRESET" } as const;
const KEPT_AFTER_MS = 3_500;
const KINDS: readonly Kind[] = ["mesh", "websocket", "outsider", "stranger"];
const meshFor = (kind: Kind): MovingMesh =>
  new MovingMesh({ protocol: kind === "websocket" ? "http" : "tcp", accessLog: "on" });

function expectAlive(mesh: MovingMesh, { client, app }: Pair): void {
  client.send("ping");
  app.send("pong");
  mesh.pass(100);
  expect([app.take(), client.take(), client.closed, app.closed]).toEqual([
    "ping",
    "pong",
    undefined,
    undefined,
  ]);
}
const closedOf = ({ client, app }: Pair) => [client.closed, app.closed];
const openIn = (host: MovingHost, process: number): number =>
  (host.processes[process]?.threads ?? []).reduce(
    (sum, { plane }) => sum + plane.openConnections,
    0,
  );
const recordsOf = ({ threads }: MovingHost) => threads.flatMap((thread) => thread.records());
const DENY_ALL = { authorization: { deny: [], allow: [{ policy: "default/none", rules: [] }] } };

const ACTS = {
  upgraded: (host: MovingHost) => host.upgrade(),
  restarted: (host: MovingHost) => host.restart(300),
  killed: (host: MovingHost) => host.kill(300),
};

for (const [act, replace] of Object.entries(ACTS))
  test.each([...KINDS])(
    `a connection of kind %s survives when one agent or both are ${act}`,
    (kind) => {
      const mesh = meshFor(kind);
      const pair = mesh.connect(kind);
      for (const hosts of [[mesh.caller], [mesh.called], mesh.hosts]) {
        expectAlive(mesh, pair);
        mesh.pass(KEPT_AFTER_MS);
        for (const host of hosts) replace(host);
        mesh.pass(4_000);
      }
      expectAlive(mesh, pair);
      pair.client.end();
      pair.app.end();
      mesh.pass(2_000);
      expect([...closedOf(pair), mesh.leftovers]).toEqual([{ is: "ended" }, { is: "ended" }, 0]);
    },
  );

test("a connection has one access record and is counted once, however often it moves", () => {
  const mesh = meshFor("mesh");
  const pair = mesh.connect("mesh");
  for (let round = 0; round < 3; round++) {
    expectAlive(mesh, pair);
    for (const host of mesh.hosts) host.upgrade();
    mesh.pass(5_000);
  }
  pair.client.end();
  pair.app.end();
  mesh.pass(100);
  for (const { threads } of mesh.hosts) {
    const records = threads.flatMap((thread) => thread.records());
    expect(records).toMatchObject([{ bytes_received: 12, bytes_sent: 12, response_flags: "-" }]);
    expect(records[0]?.["duration"]).toBeGreaterThan(14_900);
    const sum = (name: string) =>
      threads.reduce((all, one) => all + one.count(`istio_tcp_${name}_total`), 0);
    expect(["connections_opened", "connections_closed", "sent_bytes"].map(sum)).toEqual([1, 1, 12]);
  }
});

test("a connection with a paused reader moves, and moves do not increase its buffered bytes", () => {
  const mesh = new MovingMesh({ network: { windowBytes: 8_192 } });
  const { client, app } = mesh.connect("mesh");
  client.stream?.pause();
  app.send("x".repeat(600_000));
  mesh.pass(3_000);
  mesh.called.upgrade(); // returns the credit for the bytes in the client's socket
  mesh.pass(3_000);
  const unsent = app.unsentBytes;
  expect(unsent).toBeGreaterThan(200_000);
  for (const host of [mesh.called, mesh.caller, mesh.called, mesh.caller]) {
    host.restart(100);
    mesh.pass(3_000);
  }
  expect([app.unsentBytes, client.closed]).toEqual([unsent, undefined]);
  client.stream?.resume();
  mesh.pass(2_000);
  expect(client.bytesReceived).toBe(600_000);
});

test("a client that half-closes before the 101 still gets the tunnel's bytes", () => {
  const mesh = meshFor("websocket");
  const { client, app } = mesh.connect("websocket", (early) => early.end());
  mesh.pass(KEPT_AFTER_MS);
  for (const host of mesh.hosts) host.upgrade();
  mesh.pass(1_000);
  app.send("last words");
  app.end();
  mesh.pass(100);
  expect([app.closed, client.text, client.closed]).toEqual([
    { is: "ended" },
    "last words",
    { is: "ended" },
  ]);
});

describe("policy", () => {
  test.each(["mesh", "websocket", "outsider"] as const)(
    "that changed during the restart ends a connection of kind %s before any byte is forwarded",
    (kind) => {
      const mesh = meshFor(kind);
      const pair = mesh.connect(kind);
      mesh.called.restart(500);
      mesh.pass(200);
      pair.client.send("drop table");
      mesh.called.swap(mesh.calledWith(DENY_ALL));
      mesh.pass(1_000);
      expect([...closedOf(pair), pair.app.text, mesh.called.lost]).toEqual([
        RESET,
        RESET,
        "",
        ["denied"],
      ]);
    },
  );

  test.each(["mesh", "websocket"] as const)(
    "that changes later ends a resumed connection of kind %s",
    (kind) => {
      const mesh = meshFor(kind);
      const pair = mesh.connect(kind);
      mesh.called.upgrade();
      mesh.pass(KEPT_AFTER_MS);
      mesh.called.swap(mesh.calledWith(DENY_ALL));
      mesh.pass(50);
      expect(closedOf(pair)).toEqual([RESET, RESET]);
    },
  );

  test.each([
    ["before", "external_websocket"],
    ["after", "external_websocket"],
    ["before", "stranger"],
    ["after", "stranger"],
  ] as const)(
    "that blocks an external host %s the move ends a connection of kind %s",
    (when, kind) => {
      const mesh = meshFor("websocket");
      const [external, internal] = [mesh.connect(kind), mesh.connect("websocket")];
      const blocking = { ...mesh.caller.snapshot, outboundPolicy: "registry_only" } as const;
      if (when === "before") mesh.caller.snapshot = blocking;
      mesh.caller.upgrade();
      mesh.pass(KEPT_AFTER_MS);
      if (when === "after") {
        expectAlive(mesh, external);
        mesh.caller.swap(blocking);
        mesh.pass(50);
      }
      expect(closedOf(external)).toEqual([RESET, RESET]);
      expectAlive(mesh, internal);
    },
  );

  test("that gives the port to another identity resets the connection", () => {
    const mesh = meshFor("outsider");
    const pair = mesh.connect("outsider");
    mesh.called.snapshot = mesh.calledWith({ identity: `${SERVER_ID}-2` });
    mesh.called.upgrade();
    mesh.pass(500);
    expect(closedOf(pair)).toEqual([RESET, RESET]);
  });
});

describe("a hostile member", () => {
  function dialSession(mesh: MovingMesh, as = CLIENT_ID): TextEnd {
    const end = new TextEnd();
    const to = { address: "10.0.0.2", port: 15008, serverName: SERVER_NAME, peers: [SERVER_ID] };
    const target = { is: "mesh", ...to, as, alpn: MESH_ALPN_STREAMS } as const;
    end.attach(mesh.fabric.host("10.0.0.9").dial(target, end));
    end.send(muxFrame(FRAME.secret, 0, new Uint8Array(16)));
    return end;
  }

  /**
   * Restarts the caller's agent for 5 s. Returns the reply to a hostile resume request with the
   * identity `as`.
   */
  function tryResume(as: string, change: (link: MovedLink) => Partial<Resume>) {
    const mesh = meshFor("mesh");
    const pair = mesh.connect("mesh");
    expectAlive(mesh, pair);
    mesh.pass(KEPT_AFTER_MS);
    const link = [...mesh.caller.store].flat()[0]?.up.end as MovedLink;
    mesh.caller.restart(5_000);
    mesh.pass(200);
    const hostile = dialSession(mesh, as);
    hostile.send(
      muxFrame(
        FRAME.resume,
        1,
        writeResume({ ...link, type: "tcp", unackedBytes: 0, ...change(link) }),
      ),
    );
    mesh.pass(9_000);
    return { mesh, pair, reply: controlKindsIn(hostile.text)[0] };
  }

  test("cannot resume or disturb a link with a stolen id and its own identity, or the right identity and a wrong id", () => {
    for (const { mesh, pair, reply } of [
      tryResume(`${CLIENT_ID}-2`, () => ({})),
      tryResume(CLIENT_ID, () => ({ id: "0".repeat(40) })),
    ]) {
      expect(reply).toBe(FRAME.unknown);
      expectAlive(mesh, pair);
    }
  });

  test.each([{ sent: 3 }, { sent: 5 }, { received: 5 }, { received: 2 ** 63 }])(
    "that owns the link and lies about an offset gets a reset: %j",
    (lie) => {
      const { pair, reply, mesh } = tryResume(CLIENT_ID, () => lie);
      expect([reply, pair.app.closed, mesh.called.lost]).toEqual([
        FRAME.reset,
        RESET,
        ["bytes_lost"],
      ]);
      expect(recordsOf(mesh.called)).toMatchObject([
        { bytes_received: 4, bytes_sent: 4, downstream_peer_identity: CLIENT_ID },
      ]);
    },
  );

  /** Opens ten links and pauses each. Returns a function that counts the app's open connections. */
  function pauseTen(mesh: MovingMesh): () => number {
    const apps: TextEnd[] = [];
    mesh.fabric.host("10.0.0.2").listen(8080, (stream) => apps.push(new TextEnd().attach(stream)));
    const hostile = dialSession(mesh);
    for (let id = 1; id <= 10; id++) {
      hostile.send(openFrame(id, "tcp"));
      mesh.pass(50);
      hostile.send(muxFrame(FRAME.pause, id));
    }
    mesh.pass(100);
    return () => apps.filter(({ closed }) => closed === undefined).length;
  }

  test("cannot exceed the agent's connection limit by pausing its links", () => {
    const mesh = new MovingMesh({ config: { connectionsMax: 3 } });
    expect(pauseTen(mesh)()).toBeLessThan(5); // The limit plus its reserve.
    mesh.pass(20_000);
    expect(mesh.called.threads[0]?.slots.read(0)).toBe(0);
  });

  test("cannot exceed an app's maxConnections by pausing its links", () => {
    const mesh = meshFor("mesh");
    const { slots } = endpoint(0);
    const limited = { connections: 10, pending: 11, requests: 12, retries: 13 };
    const pool = { limits: { maxConnections: 2 }, slots: limited, endpoint: slots };
    mesh.called.swap(snapshot("10.0.0.2", serverWith({ protocol: "tcp", pool })));
    expect(pauseTen(mesh)()).toBe(2);
    mesh.pass(20_000);
    expect(mesh.called.threads[0]?.slots.read(limited.connections)).toBe(0);
  });

  test("that pauses its links and never resumes holds a bounded number of them, for a bounded time", () => {
    const mesh = meshFor("mesh");
    mesh.called.parkedMax = 4;
    mesh.called.upgrade();
    const open = pauseTen(mesh);
    expect(open()).toBe(4);
    mesh.pass(20_000);
    expect(open()).toBe(0);
    expect(recordsOf(mesh.called)).toHaveLength(10);
  });

  test("that sends data after its pause is reset", () => {
    const mesh = new MovingMesh({ network: { windowBytes: 1_000 } });
    const app = new TextEnd();
    mesh.fabric.host("10.0.0.2").listen(8080, (stream) => app.attach(stream));
    const hostile = dialSession(mesh);
    hostile.send(openFrame(1, "tcp"));
    mesh.pass(50);
    hostile.send(concat([muxFrame(FRAME.pause, 1), muxFrame(FRAME.data, 1, bytesOf("x"))]));
    mesh.pass(21_000);
    expect(controlKindsIn(hostile.text)).toEqual([FRAME.accept, FRAME.pause, FRAME.reset]);
    expect([app.text, app.closed]).toEqual(["", RESET]);
  });
});

describe("a reset ends", () => {
  test("a connection whose killed agent had acknowledged bytes that it had not delivered", () => {
    for (const kind of ["mesh", "outsider"] as const) {
      const mesh = new MovingMesh({ network: { windowBytes: 1_000 } });
      const pair = mesh.connect(kind);
      mesh.pass(KEPT_AFTER_MS);
      pair.app.stream?.pause();
      pair.client.send("x".repeat(200_000));
      mesh.pass(2_000);
      mesh.called.kill(100);
      mesh.pass(1_000);
      expect([...closedOf(pair), mesh.called.lost]).toEqual([RESET, RESET, ["bytes_lost"]]);
    }
  });

  test.each([...KINDS])(
    "a connection of kind %s whose agent is killed before storing it",
    (kind) => {
      const mesh = meshFor(kind);
      const pair = mesh.connect(kind);
      for (const host of mesh.hosts) host.kill(100);
      mesh.pass(1_000);
      expect(closedOf(pair)).toEqual([RESET, RESET]);
    },
  );

  test("a connection at once after a client's reset, an unmanaged agent's death, or a peer's timeout", () => {
    const cases: readonly (readonly [boolean, (mesh: MovingMesh, pair: Pair) => void])[] = [
      [true, (_, { client }) => client.stream?.reset()],
      [false, ({ caller }) => caller.kill(300)],
      [
        true,
        ({ fabric }, { app }) => {
          fabric.faultAt = (stream) =>
            void (stream.mesh?.at && stream.die({ is: "failed", code: "ETIMEDOUT" }));
          app.send("anybody there?");
        },
      ],
    ];
    for (const [isManaged, act] of cases) {
      const mesh = new MovingMesh({ isManaged });
      const pair = mesh.connect("mesh");
      mesh.pass(KEPT_AFTER_MS);
      act(mesh, pair);
      mesh.pass(30);
      expect(pair.app.closed).toEqual(RESET);
    }
  });

  test("a connection after 15 minutes if a killed agent does not return, and at once if its port is closed", () => {
    const mesh = meshFor("mesh");
    const pair = mesh.connect("mesh");
    mesh.pass(KEPT_AFTER_MS);
    mesh.called.kill(960_000);
    mesh.pass(899_900);
    expect(pair.client.closed).toBeUndefined();
    mesh.pass(200);
    expect([pair.client.closed, mesh.caller.lost]).toEqual([RESET, ["timeout"]]);
    mesh.pass(60_000);
    const next = mesh.connect("mesh");
    mesh.pass(KEPT_AFTER_MS);
    mesh.called.kill(60_000);
    mesh.fabric.host("10.0.0.2").unlisten(15008);
    mesh.pass(30);
    expect(next.client.closed).toEqual(RESET);
  });
});

for (const side of ["caller", "called"] as const)
  test.each(KINDS)(`a %s connection outlasts 10 minutes without the ${side} agent`, (kind) => {
    for (const fault of ["kill", "restart"] as const) {
      const mesh = meshFor(kind);
      const pair = mesh.connect(kind);
      mesh.pass(KEPT_AFTER_MS);
      mesh[side][fault](600_000);
      mesh.pass(603_000);
      expectAlive(mesh, pair);
    }
  });

for (const side of ["caller", "called"] as const)
  for (const [act, replace] of Object.entries(ACTS))
    test.each(KINDS.flatMap((kind) => [[kind, "kill"] as const, [kind, "restart"] as const]))(
      `a %s connection survives a %s at any time after the ${side} agent was ${act}`,
      (kind, fault) => {
        const sinceStartMs = [...Array(30).keys(), 50, 99, 150, 1_500, 11_000];
        for (const afterMs of sinceStartMs) {
          const mesh = meshFor(kind);
          const pair = mesh.connect(kind);
          mesh.pass(KEPT_AFTER_MS);
          expectAlive(mesh, pair);
          replace(mesh[side]);
          while (!mesh[side].isServing) mesh.pass(1);
          mesh.pass(afterMs);
          mesh[side][fault](300);
          mesh.pass(10_000);
          expect({ afterMs, closed: closedOf(pair) }).toEqual({
            afterMs,
            closed: [undefined, undefined],
          });
          expectAlive(mesh, pair);
        }
      },
    );

test("a relay that is parked for an absent agent survives kills of its own agent", () => {
  const mesh = meshFor("mesh");
  const pair = mesh.connect("mesh");
  mesh.pass(KEPT_AFTER_MS);
  mesh.caller.kill(100_000);
  for (let kills = 0; kills < 3; kills++) {
    mesh.pass(30_000);
    mesh.called.kill(300);
  }
  mesh.pass(15_000);
  expectAlive(mesh, pair);
});

test.each(["mesh", "outsider"] as const)(
  "a %s relay that was parked with bytes survives a kill only once they are delivered",
  (kind) => {
    for (const isDelivered of [true, false]) {
      const mesh = new MovingMesh({ network: { windowBytes: 1_000 } });
      const pair = mesh.connect(kind);
      mesh.pass(KEPT_AFTER_MS);
      pair.app.stream?.pause();
      // The peer would resend fewer bytes.
      pair.client.send("x".repeat(isDelivered ? 20_000 : 200_000));
      mesh.pass(2_000);
      mesh.called.restart(300);
      while (!mesh.called.isServing) mesh.pass(1);
      if (isDelivered) pair.app.stream?.resume();
      mesh.pass(isDelivered ? 90 : 0);
      mesh.called.kill(300);
      pair.app.stream?.resume();
      mesh.pass(4_000);
      if (isDelivered) expect(pair.app.take()).toHaveLength(20_000);
      if (isDelivered) expectAlive(mesh, pair);
      else expect([pair.app.closed, mesh.called.lost]).toEqual([RESET, ["bytes_lost"]]);
    }
  },
);

test("an app's connection ends 10 s after the client's agent has returned without it", () => {
  const mesh = meshFor("mesh");
  const { app } = mesh.connect("mesh");
  mesh.pass(KEPT_AFTER_MS);
  mesh.caller.store.clear();
  mesh.caller.kill(60_000);
  mesh.pass(60_000);
  expect(app.closed).toBeUndefined();
  mesh.pass(10_100);
  expect([app.closed, mesh.called.lost]).toEqual([RESET, ["timeout"]]);
});

test("a link whose peer declines to pause continues in the old process", () => {
  const mesh = meshFor("mesh");
  const pair = mesh.connect("mesh");
  for (const { mover } of mesh.called.threads) mover?.strand();
  mesh.caller.upgrade();
  for (let round = 0; round < 20; round++) expectAlive(mesh, pair);
  expect(openIn(mesh.caller, 0)).toBe(1);
});

test("a link that has sent its pause is parked, although its process has since stopped moving relays", () => {
  const mesh = meshFor("mesh");
  const pair = mesh.connect("mesh");
  for (const { mover } of mesh.called.threads) {
    const moveOut = mover.moveOut.bind(mover);
    mover.moveOut = () => {
      moveOut();
      mover.strand();
    };
  }
  mesh.called.upgrade();
  mesh.pass(2_000);
  expectAlive(mesh, pair);
});

test("a link that stays in a replaced process survives its peer's restart", () => {
  const mesh = meshFor("mesh");
  const pair = mesh.connect("mesh");
  const peers = mesh.called.threads.flatMap(({ mover }) => mover ?? []);
  const old = mesh.caller.threads;
  for (const mover of peers) mover.isStranded = true;
  mesh.caller.upgrade();
  mesh.pass(100);
  for (const { mover } of old) mover?.strand();
  for (const mover of peers) mover.isStranded = false;
  mesh.called.restart(300);
  mesh.pass(2_000);
  expectAlive(mesh, pair);
});

test("a header that ext_authz removed from a tunnel's request is still absent after a move", () => {
  const head = new RequestHead();
  const bytes = bytesOf(
    "GET / HTTP/1.1\r\nhost: server\r\nx-role: a\r\nx-team: a\r\nx-team: b\r\n\r\n",
  );
  readRequestHead(head, bytes, 0, bytes.length, HEAD_LIMITS);
  mutateHead(head, { remove: ["x-role"] });
  const view = storedView(new HeadView(head));
  const moved = viewOf(JSON.parse(JSON.stringify(view.facts())));
  expect([moved.header("x-role"), moved.headerValues("x-team")]).toStrictEqual([
    undefined,
    ["a", "b"],
  ]);
});

test("offsets beyond 4 GiB are compared exactly", () => {
  const mesh = meshFor("mesh");
  const pair = mesh.connect("mesh");
  mesh.pass(KEPT_AFTER_MS);
  const large = 2 ** 40 + 2 ** 31 + 5;
  for (const host of mesh.hosts) {
    for (const { down, up } of [...host.store].flat())
      for (const { end } of [down, up])
        if (end.is === "link") Object.assign(end, { sent: large, received: large });
    host.kill(100);
  }
  mesh.pass(1_000);
  expectAlive(mesh, pair);
  mesh.caller.upgrade();
  mesh.pass(1_000);
  expectAlive(mesh, pair);
});

test("a response is timed from its request, although both agents were upgraded in between", () => {
  const mesh = meshFor("mesh");
  const pair = mesh.connect("mesh");
  const sumsMs = () =>
    mesh.hosts.map(({ threads }) =>
      threads.reduce(
        (sum, thread) => sum + thread.count("ironmesh_tcp_response_duration_milliseconds"),
        0,
      ),
    );
  pair.client.send("request");
  mesh.pass(1_000);
  for (const host of mesh.hosts) host.upgrade();
  mesh.pass(5_000);
  expect(mesh.hosts.map((host) => openIn(host, 0))).toEqual([0, 0]);
  pair.app.send("response");
  mesh.pass(100);
  for (const ms of sumsMs()) expect(ms).toBeCloseTo(6_000, -3);
});
