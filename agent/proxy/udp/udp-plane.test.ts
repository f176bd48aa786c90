// Tests UDP flows through two agents: policy, encryption, key changes, handover and rate limits.
import { describe, expect, spyOn, test } from "bun:test";
import type { Stream } from "#agent/base/net/net.ts";
import type { RateLimit } from "#agent/policy/local-workload.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import {
  CLIENT_ID,
  cluster,
  endpoint,
  SERVER_ID,
  VIP,
  workload,
} from "#test/support/mesh/mesh-fixture.ts";
import { DENIED, UdpMesh } from "#test/support/mesh/udp-mesh.ts";
import { captured, MemoryDatagrams } from "#test/support/network/memory-datagrams.ts";
import { UDP_BOUNDS } from "./udp-context.ts";

describe("a UDP flow", () => {
  test("preserves datagram boundaries, replies from the original destination, and is logged once at each end", () => {
    const mesh = new UdpMesh();
    for (const text of ["one", "", "three"]) mesh.send(text);
    mesh.settle();
    expect(mesh.texts()).toEqual(["one", "", "three"]);
    expect(mesh.atClient.replies).toEqual(
      ["one", "", "three"].map((text) => `${VIP}:80 re ${text}`),
    );
    const onWire = mesh.cable.sent.filter(({ path }) => path.includes(":15008"));
    expect(onWire).toHaveLength(6);
    for (const { bytes } of onWire)
      expect(new TextDecoder("latin1").decode(bytes)).not.toContain("one");
    mesh.settle(UDP_BOUNDS.flowIdleMs * 1.5);
    for (const host of [mesh.client, mesh.server]) {
      expect(host.count("ironmesh_udp_received_datagrams_total")).toBe(3);
      expect(host.count("ironmesh_udp_sent_bytes_total")).toBe(17);
      expect(host.count("ironmesh_udp_flows_closed_total", { response_flags: "-" })).toBe(1);
      expect(host.records()).toEqual([
        expect.objectContaining({
          protocol: "UDP",
          datagrams_received: 3,
          datagrams_sent: 3,
          downstream_peer_identity: CLIENT_ID,
        }),
      ]);
    }
    expect(mesh.client.slots.read(10)).toBe(0);
  });

  test("stays open while in use, ends when idle, and then has a new source port at the app", () => {
    const mesh = new UdpMesh({ flowIdleMs: 1_000 });
    for (let i = 0; i < 8; i++) {
      mesh.send("still");
      mesh.settle(700);
    }
    mesh.settle(3_000);
    mesh.send("anew");
    mesh.settle();
    const ports = mesh.atApp.map((line) => line.split(" ")[0]);
    expect(new Set(ports.slice(0, 8)).size).toBe(1);
    expect(ports[8]).not.toBe(ports[0]);
  });

  test("queues the newest datagrams while its session is dialled, and counts the dropped ones", () => {
    const mesh = new UdpMesh({ queueMax: 4 });
    for (let i = 0; i < 10; i++) mesh.send(`${i}`);
    mesh.settle();
    expect(mesh.texts()).toEqual(["6", "7", "8", "9"]);
    expect(mesh.dropped("queue_full")).toBe(6);
  });

  test("loses nothing of a first burst", () => {
    const mesh = new UdpMesh();
    for (let i = 0; i < 1_000; i++) mesh.send(`${i}`);
    mesh.settle();
    expect(mesh.texts()).toHaveLength(1_000);
  });

  test("is evicted for a new one at its workload's flow limit", () => {
    const mesh = new UdpMesh({ flowsMax: 2 });
    for (const port of [1, 2, 3]) {
      mesh.send("x", port);
      mesh.settle();
    }
    expect(mesh.client.count("ironmesh_udp_flows_opened_total")).toBe(3);
    expect(mesh.client.count("ironmesh_udp_flows_closed_total")).toBe(1);
  });

  test("that policy denies is dropped with one decision, and resumes when a new policy allows it", () => {
    const mesh = new UdpMesh();
    mesh.declare(DENIED);
    for (let i = 0; i < 5; i++) {
      mesh.send("please");
      mesh.settle();
    }
    expect(mesh.atApp).toEqual([]);
    expect(mesh.dropped("denied")).toBe(5);
    expect(mesh.server.records()).toEqual([
      expect.objectContaining({ protocol: "UDP", decision_id: expect.any(String) }),
    ]);
    mesh.declare();
    mesh.send("thanks");
    mesh.settle();
    expect(mesh.texts()).toEqual(["thanks"]);
    mesh.declare(DENIED);
    mesh.send("again");
    mesh.settle();
    expect(mesh.texts()).toEqual(["thanks"]);
    expect(mesh.server.records()).toHaveLength(2);
  });

  test("keeps its pending reply and its port if its endpoint moves to another cluster", () => {
    const mesh = new UdpMesh();
    mesh.cable.fate = ({ path }) => (path.includes(":15008>") ? 900 : true);
    mesh.send("question");
    mesh.settle();
    const { services = [], endpoints = [] } = mesh.client.plane.view?.snapshot ?? {};
    mesh.swapClient({ services, endpoints, clusters: [cluster({ name: "another" })] });
    mesh.caller.swap();
    mesh.settle(1_000);
    mesh.send("next");
    mesh.settle(1_000);
    expect([mesh.atClient.replies.length, mesh.callers.size]).toEqual([2, 1]);
  });

  test.each([
    [900, 1],
    [UDP_BOUNDS.flowIdleMs + 1_000, 0],
  ])("that leaves its endpoint %d ms before a reply receives %d", (delayMs, replies) => {
    const mesh = new UdpMesh();
    mesh.send("first");
    mesh.settle();
    mesh.cable.fate = ({ path }) => (path.includes(":15008>") ? delayMs : true);
    mesh.send("question");
    mesh.settle();
    const { services = [] } = mesh.client.plane.view?.snapshot ?? {};
    mesh.swapClient({ services, endpoints: [endpoint(1, { isUdp: true })] });
    mesh.caller.swap();
    mesh.settle(delayMs / 2);
    mesh.send("keeps the flow open");
    mesh.settle(delayMs / 2 + 100);
    expect(mesh.atClient.replies.slice(1)).toHaveLength(replies);
  });

  test.each([
    ["allow_any", ["late"]],
    ["registry_only", []],
  ] as const)("to an address that is only still captured follows %s", (outboundPolicy, texts) => {
    const mesh = new UdpMesh();
    mesh.swapClient({ outboundPolicy });
    mesh.caller.swap();
    const to = { address: "10.0.0.2", port: 8_080 };
    mesh.caller.takeOutbound(captured({ address: "10.0.0.1", port: 5_000 }, to, "late"), 14_481, 0);
    mesh.settle();
    expect(mesh.texts()).toEqual([...texts]);
  });

  test("ends when its destination is no longer declared", () => {
    const mesh = new UdpMesh();
    mesh.send("last");
    mesh.settle();
    mesh.swapClient({});
    mesh.caller.swap();
    mesh.send("nobody's");
    mesh.settle();
    expect(mesh.texts()).toEqual(["last"]);
    expect(mesh.dropped("not_declared")).toBe(1);
    expect(mesh.client.records()).toHaveLength(1);
  });
});

describe("a port that has left the mesh", () => {
  test.each([
    ["that admitted every client", undefined, "permissive", ["plain", "sealed"]],
    ["under STRICT", undefined, "strict", []],
    ["with a policy", DENIED, "permissive", []],
  ] as const)("%s", (_, authorization, mtls, expected) => {
    const mesh = new UdpMesh();
    mesh.declare(authorization, undefined, mtls);
    mesh.send("first");
    mesh.settle();
    mesh.swapServer({ workloads: [] });
    mesh.called.swap();
    const send = (): string[] => {
      mesh.atApp.length = 0;
      mesh.sendPlain("plain", 6_000 + (mesh.clock.nowMs() % 1_000));
      mesh.send("sealed");
      mesh.settle();
      return mesh.texts().toSorted();
    };
    expect(send()).toEqual([...expected]);
    mesh.settle(UDP_BOUNDS.flowIdleMs / 2);
    expect(send()).toEqual([]);
  });

  test("is served while its rule exists, also after the removal of another port", () => {
    const mesh = new UdpMesh();
    mesh.declare(undefined, undefined, "permissive");
    const { plane } = mesh.server;
    const [app = workload("server")] = plane.view?.snapshot.workloads ?? [];
    const udpPorts = app.ports.map(({ appPort }) => appPort);
    const selectors = { rules: [], definitions: new Map(), ports: [] };
    plane.clientChanges.update({ ...selectors, udpPorts });
    const asTcp = app.ports.map((port) => ({ ...port, protocol: "tcp" as const }));
    mesh.swapServer({ workloads: [{ ...app, ports: asTcp }] });
    mesh.swapServer({ workloads: [] });
    mesh.called.swap();
    mesh.settle(60_000);
    mesh.sendPlain("redirected", 6_000);
    plane.clientChanges.update(selectors);
    mesh.settle(12_000);
    mesh.sendPlain("late", 6_001);
    mesh.settle();
    expect(mesh.texts()).toEqual(["redirected"]);
  });
});

test.each([
  ["no rule matches its sender", 62_002, 1],
  ["another workload's rule matches its sender", 62_001, 0],
])("a deleted Workload's queued datagram, if %s", (_, uid, delivered) => {
  const mesh = new UdpMesh({}, {}, { userOf: () => 62_001 });
  const rules = [{ key: "other", workload: "default/other", uid }];
  mesh.client.plane.clientChanges.update({ rules, definitions: new Map(), ports: [] });
  const from = { address: "127.0.0.1", port: 5_000 };
  mesh.caller.takeOfRemoved(
    captured(from, { address: VIP, port: 80 }, "queued"),
    14_482,
    "default/old",
  );
  mesh.settle();
  expect([mesh.texts().length, mesh.dropped("not_declared")]).toEqual([delivered, 1 - delivered]);
});

describe("a caller without an agent", () => {
  test("is refused by STRICT, and reaches the app from its own address and port under PERMISSIVE", () => {
    const mesh = new UdpMesh();
    mesh.sendPlain("refused");
    mesh.settle();
    expect([mesh.atApp, mesh.dropped("plaintext_to_strict")]).toEqual([[], 1]);
    mesh.declare(undefined, undefined, "permissive");
    for (const text of ["one", "two"]) mesh.sendPlain(text);
    mesh.settle();
    expect(mesh.atApp).toEqual(["5000 one", "5000 two"]);
    expect([...mesh.callers]).toEqual(["10.0.0.9:5000"]);
    mesh.declare();
    mesh.sendPlain("late");
    mesh.settle();
    expect([mesh.atApp.length, mesh.dropped("plaintext_to_strict")]).toEqual([2, 2]);
    expect(mesh.server.records()).toEqual([
      expect.objectContaining({ protocol: "UDP", datagrams_received: 2 }),
    ]);
  });

  test("is subject to the destination workload's policy", () => {
    const mesh = new UdpMesh();
    mesh.declare(DENIED, undefined, "permissive");
    for (const text of ["one", "two"]) mesh.sendPlain(text);
    mesh.settle();
    expect([mesh.atApp, mesh.dropped("denied")]).toEqual([[], 2]);
    expect(mesh.server.records()).toEqual([
      expect.objectContaining({ decision_id: expect.any(String) }),
    ]);
  });
});

describe("a container", () => {
  test("calls as its workload, under STRICT too, and the next one at its address is another caller", () => {
    const mesh = new UdpMesh();
    const { workloads = [] } = mesh.server.plane.view?.snapshot ?? {};
    const jobs = { is: "container", container: "jobs" } as const;
    const named = workload("jobs", { selector: jobs, outboundPort: 14_482 });
    mesh.swapServer({ workloads: [...workloads, named] });
    mesh.called.swap();
    const from = { address: "172.17.0.2", port: 5_000 };
    const send = (text: string): void =>
      mesh.called.takeContainer(captured(from, { address: "10.0.0.2", port: 8_080 }, text));
    const runs = (name: string): void =>
      mesh.server.plane.containers.update({ containers: [[name, from.address]], isLive: true });
    const receivedFrom = (source_principal: string): number =>
      mesh.server.count("ironmesh_udp_received_datagrams_total", { source_principal });

    send("before its name is known");
    mesh.settle();
    expect(mesh.atApp).toEqual([]);
    runs("jobs");
    mesh.settle();
    expect(mesh.texts()).toEqual(["before its name is known"]);
    expect([...mesh.callers]).toEqual(["172.17.0.2:5000"]);
    runs("other");
    send("another");
    mesh.settle();
    expect(mesh.texts()).toEqual(["before its name is known", "another"]);
    expect(receivedFrom("spiffe://mesh/ns/default/sa/jobs")).toBe(1);
  });
});

describe("between hosts", () => {
  test("a lost or delayed datagram blocks no other, and a late one is still delivered", () => {
    const mesh = new UdpMesh();
    mesh.send("first");
    mesh.settle();
    let count = 0;
    mesh.cable.fate = () => ([false, 150] as const)[count++] ?? true;
    for (const text of ["lost", "late", "prompt"]) mesh.send(text);
    mesh.settle(20);
    expect(mesh.texts()).toEqual(["first", "prompt"]);
    mesh.settle();
    expect(mesh.texts()).toEqual(["first", "prompt", "late"]);
  });

  test("a replayed, altered or foreign-session datagram is dropped and counted", () => {
    const mesh = new UdpMesh();
    mesh.send("once");
    mesh.settle();
    const first = mesh.cable.sent.find(({ path }) => path.endsWith(":15008"));
    if (first === undefined) throw new Error("nothing was sent");
    mesh.cable.deliver(first);
    const altered = first.bytes.slice();
    altered[altered.length - 1] = (altered[altered.length - 1] as number) ^ 1;
    altered[7] = 9;
    mesh.cable.deliver({ ...first, bytes: altered });
    mesh.cable.deliver({ ...first, bytes: first.bytes.subarray(0, 11) });
    mesh.settle();
    expect(mesh.texts()).toEqual(["once"]);
    expect([mesh.dropped("replayed"), mesh.dropped("forged")]).toEqual([1, 2]);
    // The last lost datagram has a counter that the next session does not reach.
    mesh.cable.fate = () => false;
    for (let i = 0; i < 20; i++) mesh.send("lost");
    const unseen = mesh.cable.sent.at(-1)?.bytes ?? first.bytes;
    mesh.cable.fate = () => true;
    mesh.called.close();
    mesh.called = mesh.planeOf(mesh.server, mesh.atServer);
    mesh.settle();
    for (const text of ["anew", "newer"]) {
      mesh.send(text);
      mesh.settle();
    }
    const path = mesh.cable.sent.findLast((one) => one.path.endsWith(":15008"))?.path ?? "";
    expect(path).not.toBe(first.path);
    mesh.cable.deliver({ path, bytes: unseen });
    mesh.settle();
    expect(mesh.dropped("forged")).toBe(3);
    expect(mesh.texts()).toEqual(["once", "anew", "newer"]);
  });

  for (const [who, identity] of [
    ["client's", CLIENT_ID],
    ["server's", SERVER_ID],
  ] as const)
    test(`keys change with the ${who} certificate, without losing a datagram`, () => {
      const mesh = new UdpMesh();
      mesh.send("before");
      mesh.settle();
      const plane = identity === CLIENT_ID ? mesh.caller : mesh.called;
      plane.onCertificatesRenewed(new Set([identity]));
      for (let i = 0; i < 20; i++) {
        mesh.send(`${i}`);
        mesh.settle(2);
      }
      mesh.settle();
      expect(mesh.texts().toSorted()).toEqual(
        ["before", ...Array.from({ length: 20 }, (_, i) => `${i}`)].toSorted(),
      );
      expect(mesh.sessions).toBe(2);
      expect(mesh.atClient.replies).toHaveLength(21);
      const ports = (): number =>
        mesh.cable.sockets
          .keys()
          .filter((path) => path.includes("15008"))
          .toArray().length;
      mesh.settle(UDP_BOUNDS.lingerMs + 500);
      expect(ports()).toBe(2);
    });

  test("a flow that is silent while its session is replaced keeps its endpoint", () => {
    const mesh = new UdpMesh();
    mesh.swapClient({
      services: mesh.client.plane.view?.snapshot.services ?? [],
      clusters: [cluster({ endpoints: [0, 1], balancer: "round_robin" })],
      endpoints: [0, 1].map((at) => endpoint(at, { isUdp: true })),
    });
    mesh.caller.swap();
    // The second endpoint's host does not exist, so the flow settles on the first.
    while (mesh.atApp.length === 0) {
      mesh.send("first");
      mesh.settle();
    }
    for (const text of ["a", "b", "c"]) {
      const before = mesh.called;
      mesh.called = mesh.planeOf(mesh.server, new MemoryDatagrams(mesh.cable, "10.0.0.2"));
      before.handOver();
      mesh.settle(UDP_BOUNDS.lingerMs + 500);
      mesh.send(text);
      mesh.settle();
    }
    expect(mesh.texts()).toEqual(["first", "a", "b", "c"]);
  });

  test("a restarted peer is dialled again, and the flow continues", () => {
    const mesh = new UdpMesh();
    mesh.send("before");
    mesh.settle();
    mesh.called.close();
    mesh.called = mesh.planeOf(mesh.server, mesh.atServer);
    mesh.settle();
    mesh.send("after");
    mesh.settle();
    expect(mesh.texts()).toEqual(["before", "after"]);
    expect(mesh.sessions).toBe(2);
  });

  test("an unreachable peer is not dialled for each datagram", () => {
    const mesh = new UdpMesh();
    mesh.server.network.unlisten(15_008);
    for (let i = 0; i < 20; i++) {
      mesh.send("x");
      mesh.settle(10);
    }
    expect(mesh.dropped("unreachable")).toBe(20);
    expect(mesh.client.count("ironmesh_udp_flows_opened_total")).toBe(0);
    mesh.settle(UDP_BOUNDS.flowIdleMs * 1.5);
    expect(mesh.client.records()).toEqual([expect.objectContaining({ response_flags: "UF" })]);
  });
});

describe("a process that hands over to its successor", () => {
  test("on the caller's host delivers pending replies, then ends and logs its flows", () => {
    const mesh = new UdpMesh();
    mesh.send("first");
    mesh.settle();
    mesh.cable.fate = ({ path }) => (path.includes(":15008>") ? 900 : true);
    mesh.send("question");
    mesh.settle(100);
    mesh.caller.handOver();
    expect(mesh.atClient.replies).toHaveLength(1);
    mesh.settle(1_000);
    expect(mesh.atClient.replies.at(-1)).toBe(`${VIP}:80 re question`);
    mesh.settle(UDP_BOUNDS.lingerMs * 2);
    expect(mesh.client.records()).toEqual([
      expect.objectContaining({ datagrams_received: 2, datagrams_sent: 2 }),
    ]);
    expect(mesh.client.slots.read(10)).toBe(0);
  });

  test("on the destination host serves no new session, and a flow keeps its port", () => {
    const mesh = new UdpMesh();
    mesh.send("first");
    mesh.settle();
    mesh.called.handOver();
    // The client's next dial still reaches the old process.
    while (mesh.sessions < 2) {
      mesh.send("meanwhile");
      mesh.settle(5);
    }
    mesh.called = mesh.planeOf(mesh.server, new MemoryDatagrams(mesh.cable, "10.0.0.2"));
    for (let ms = 0; ms < UDP_BOUNDS.lingerMs * 3; ms += 20) {
      mesh.send("later");
      mesh.settle(20);
    }
    expect(mesh.callers.size).toBe(1);
  });

  test.each<[string, number, (mesh: UdpMesh, stream: Stream) => void]>([
    ["is closed", 500, (_, stream) => stream.close()],
    ["is reset", 500, (_, stream) => stream.reset()],
    [
      "outlasts the old session",
      3_000,
      (mesh, stream) => {
        stream.pause();
        mesh.clock.after(2_500, () => {
          mesh.called.acceptMesh(stream);
          stream.resume();
        });
      },
    ],
  ])("on the destination host loses no reply if the next dial %s", (_, forMs, onDial) => {
    const mesh = new UdpMesh();
    mesh.cable.fate = ({ path }) => (path.includes(":15008>") ? 100 : true);
    mesh.send("first");
    mesh.settle();
    mesh.called.handOver();
    mesh.called = mesh.planeOf(mesh.server, new MemoryDatagrams(mesh.cable, "10.0.0.2"));
    spyOn(mesh.called, "acceptMesh").mockImplementationOnce((stream) => onDial(mesh, stream));
    for (let ms = 0; ms < forMs; ms += 10) {
      mesh.send("later");
      mesh.settle(10);
    }
    mesh.settle(1_000);
    expect(mesh.atClient.replies).toHaveLength(1 + forMs / 10);
  });

  test("on the destination host loses no datagram, because callers use it until they have keys with the successor", () => {
    const mesh = new UdpMesh();
    mesh.send("0");
    mesh.settle();
    const before = mesh.called;
    mesh.called = mesh.planeOf(mesh.server, new MemoryDatagrams(mesh.cable, "10.0.0.2"));
    before.handOver();
    const count = 1_000;
    for (let i = 1; i < count; i++) {
      mesh.send(`${i}`);
      mesh.settle(1);
    }
    mesh.settle(UDP_BOUNDS.lingerMs * 3);
    const texts = mesh.texts();
    expect(texts.toSorted((a, b) => Number(a) - Number(b))).toEqual(
      Array.from({ length: count }, (_, i) => `${i}`),
    );
    expect(mesh.sessions).toBe(2);
    expect(mesh.atClient.replies).toHaveLength(count);
    expect(mesh.dropped("queue_full") + mesh.dropped("no_flow")).toBe(0);
  });
});

describe("a rate limit", () => {
  const limit = (changes: Partial<RateLimit> = {}): RateLimit => ({
    name: "default/calm:all",
    to: [],
    byIdentity: false,
    byHeader: undefined,
    requests: 10,
    perMs: 1_000,
    burst: 10,
    slot: 800,
    ...changes,
  });
  const limited = (limits: readonly RateLimit[]): UdpMesh => {
    const mesh = new UdpMesh();
    mesh.declare(undefined, limits);
    return mesh;
  };
  const flood = (mesh: UdpMesh, from: number, count = 50): number => {
    const before = mesh.atApp.length;
    for (let i = 0; i < count; i++) mesh.send(`${i}`, from);
    mesh.settle(90);
    return mesh.atApp.length - before;
  };

  test("passes its burst across all flows, drops and counts the rest, and records the limit in a decision", () => {
    const mesh = limited([limit()]);
    expect(flood(mesh, 5_000) + flood(mesh, 5_001)).toBeLessThanOrEqual(12);
    expect(mesh.atApp.length).toBeGreaterThanOrEqual(10);
    const dropped = 100 - mesh.atApp.length;
    expect(mesh.dropped("rate_limited")).toBe(dropped);
    const by = { limit: "default/calm:all" };
    expect(mesh.server.count("ironmesh_rate_limited_total", by)).toBe(dropped);
    expect(mesh.server.refusals[0]).toMatchObject({ cause: "rate_limit", by: by.limit });
    mesh.settle(1_000);
    expect(flood(mesh, 5_000, 5)).toBe(5);
    mesh.settle(UDP_BOUNDS.flowIdleMs * 1.5);
    expect(mesh.server.records()[0]).toMatchObject({ response_flags: "RL" });
    expect(mesh.server.records()[0]).toHaveProperty("decision_id");
  });

  test("by identity counts all flows of a caller together", () => {
    const mesh = limited([limit({ byIdentity: true })]);
    expect(flood(mesh, 5_000)).toBe(10);
    expect(flood(mesh, 5_001)).toBeLessThanOrEqual(1);
  });

  test("with an operation counts datagrams only if it matches their port and nothing else", () => {
    expect(flood(limited([limit({ to: [{ ports: [8080] }] })]), 5_000)).toBe(10);
    for (const to of [[{ ports: [9] }], [{ ports: [8080], paths: ["/"] }], [{ methods: ["GET"] }]])
      expect(flood(limited([limit({ to })]), 5_000)).toBe(50);
  });
});

test("at the connection limit a program's new flows evict its own idle ones, and block no other program", () => {
  const mesh = new UdpMesh({}, { connectionsMax: 8 });
  for (let port = 1; port <= 20; port++) {
    mesh.send(`${port}`, port);
    mesh.settle(5);
  }
  expect(mesh.texts()).toHaveLength(20);
  expect(mesh.client.slots.read(0)).toBe(8);
  const end = new TextEnd();
  mesh.client.dialOut({ address: VIP, port: 81 }, end, "none");
  mesh.settle(5);
  expect(
    mesh.client.count("ironmesh_connections_refused_total", { reason: "connection_limit" }),
  ).toBe(0);
});
