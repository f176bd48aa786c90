// Tests TLS passthrough: connections are routed and authorized by the ClientHello's server name,
// and never changed.
import { describe, expect, test } from "bun:test";
import type { Authorization } from "#agent/policy/authorization-rules.ts";
import type { Destination, TcpRoute } from "#agent/policy/routing.ts";
import type { ServicePort, Snapshot } from "#agent/policy/snapshot.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { latin1 } from "#test/support/http/naive-http1.ts";
import {
  CLIENT_ID,
  cluster,
  endpoint,
  type FixtureOptions,
  MeshFixture,
  NO_HEADERS,
  SERVER_NAME,
  serverWorkload,
  service,
  VIP,
} from "#test/support/mesh/mesh-fixture.ts";
import {
  helloFor,
  message,
  nameEntry,
  record,
  sni,
} from "#test/support/network/client-hello-bytes.ts";

const TO = { address: VIP, port: 443 };
const OTHERS = "10.0.0.3";
const to = (index: number, weight = 100): Destination => ({
  cluster: index,
  weight,
  headers: NO_HEADERS,
});
const routed = (name: string, serverNames: string[], ...destinations: Destination[]): TcpRoute => ({
  name,
  matches: [{ serverNames }],
  destinations,
});
const tlsPort = (tlsRoutes?: TcpRoute[]): ServicePort => ({
  port: 443,
  name: "https",
  protocol: "tcp",
  isTls: true,
  httpRoutes: [],
  tcpRoutes: [{ name: "default", matches: [], destinations: [to(0)] }],
  ...(tlsRoutes === undefined ? {} : { tlsRoutes }),
  cluster: 0,
});

/**
 * Creates a service with two clusters: v1 over the mesh on 10.0.0.2, and v2 in plaintext on
 * 10.0.0.3. Each responds with its number.
 */
function meshOf(port: ServicePort, options: FixtureOptions = {}, changes: Partial<Snapshot> = {}) {
  const mesh = new MeshFixture({ accessLog: "on", ...options });
  const swap = (ports: readonly ServicePort[], more: Partial<Snapshot> = {}): void =>
    mesh.swapClient({
      services: [service({ ports })],
      clusters: [
        cluster({ name: "outbound|443|v1|server.default.mesh" }),
        cluster({ name: "outbound|443|v2|server.default.mesh", endpoints: [1] }),
      ],
      endpoints: [
        endpoint(0),
        endpoint(1, { address: OTHERS, id: `${OTHERS}:8080`, mesh: undefined }),
      ],
      ...changes,
      ...more,
    });
  swap([port]);
  const inbound = serverWorkload().ports.map((one) => ({ ...one, protocol: "tcp" as const }));
  mesh.swapServer({ workloads: [serverWorkload({ ports: inbound })] });
  const ends: TextEnd[] = [];
  const respondWith = (word: string) => (stream: Parameters<TextEnd["attach"]>[0]) => {
    const end = new TextEnd().attach(stream);
    ends.push(end);
    end.onText = () => end.stream?.write(new TextEncoder().encode(word), 0, word.length);
  };
  mesh.server.network.listen(8080, respondWith("1"));
  mesh.fabric.host(OTHERS).listen(8080, respondWith("2"));
  const dial = (where = TO): TextEnd => {
    const end = new TextEnd();
    return end.attach(mesh.client.dialOut(where, end));
  };
  const settle = (ms = 200): void => {
    mesh.clock.pass(ms);
    expect(mesh.bugs).toEqual([]);
  };
  const send = (bytes: number[], where = TO): TextEnd => {
    const client = dial(where);
    client.send(Uint8Array.from(bytes));
    settle();
    return client;
  };
  const refusals = (reason: string): number =>
    mesh.client.count("ironmesh_connections_refused_total", { reason });
  return { mesh, ends, dial, settle, send, swap, refusals };
}

const TWO = [
  routed("default/x:0", ["a.example"], to(0)),
  routed("default/x:1", ["*.b.example"], to(1)),
];

describe("a ClientHello", () => {
  test("is routed by its server name, and appears in logs and metrics", () => {
    const { mesh, send } = meshOf(tlsPort(TWO));
    const first = send(helloFor("a.example"));
    const second = send(helloFor("Deep.Down.B.Example"));
    expect([first.text, second.text]).toEqual(["1", "2"]);
    for (const client of [first, second]) client.stream?.reset();
    mesh.clock.pass(100);
    expect(mesh.client.records()).toMatchObject([
      {
        requested_server_name: "a.example",
        upstream_cluster: "outbound|443|v1|server.default.mesh",
        route_name: "default/x:0",
        response_flags: "-",
      },
      {
        requested_server_name: "deep.down.b.example",
        upstream_cluster: "outbound|443|v2|server.default.mesh",
        upstream_host: `${OTHERS}:8080`,
        route_name: "default/x:1",
      },
    ]);
    const opened = { reporter: "source", destination_service: "server.default.mesh" };
    expect(mesh.client.count("istio_tcp_connections_opened_total", opened)).toBe(2);
  });

  test("arrives unchanged at any split, with all bytes that followed it", () => {
    const whole = message({ extensions: sni(nameEntry("a.example")) });
    const inRecords = [...record(whole.slice(0, 7)), ...record(whole.slice(7)), 20, 3, 3, 0, 1, 1];
    for (let seed = 1; seed < 12; seed++) {
      const { ends, settle, dial } = meshOf(tlsPort(TWO), { seed, network: { splits: true } });
      const client = dial();
      const bytes = Uint8Array.from(inRecords);
      const cut = Math.floor((bytes.length * seed) / 12);
      client.send(bytes.slice(0, cut));
      settle(500);
      client.send(bytes.slice(cut));
      client.send("and more");
      client.end();
      settle(1000);
      expect(ends[0]?.text).toBe(`${latin1(bytes)}and more`);
      expect(ends[0]?.hasEnded).toBe(true);
    }
  });

  test("is split by weight", () => {
    const { send } = meshOf(tlsPort([routed("r", ["a.example"], to(0, 25), to(1, 75))]));
    const responses = Array.from({ length: 60 }, () => send(helloFor("a.example")).text);
    const firsts = responses.filter((text) => text === "1").length;
    expect(firsts).toBeGreaterThan(5);
    expect(firsts).toBeLessThan(30);
    expect(responses.filter((text) => text === "2").length).toBe(60 - firsts);
  });

  test("without a matching route is refused, and the refusal records its name", () => {
    const { mesh, send, ends, refusals } = meshOf(tlsPort(TWO));
    for (const name of ["b.example", "xb.example", "a.example.org", undefined])
      expect(send(helloFor(name)).closed).toEqual({ is: "failed", code: "ECONNRESET" });
    expect(ends).toEqual([]);
    expect(refusals("no_route")).toBe(4);
    expect(mesh.client.refusals.map(({ by, serverName }) => [by, serverName])).toEqual([
      ["no_route", "b.example"],
      ["no_route", "xb.example"],
      ["no_route", "a.example.org"],
      ["no_route", undefined],
    ]);
    expect(mesh.client.plane.openConnections).toBe(0);
  });

  test("without a name matches a catch-all route", () => {
    const { send } = meshOf(tlsPort([...TWO, routed("rest", ["*"], to(1))]));
    expect(send(helloFor()).text).toBe("2");
    expect(send(helloFor("a.example")).text).toBe("1");
  });

  test("whose route has no endpoints is refused", () => {
    const { send, refusals } = meshOf(tlsPort(TWO), {}, { clusters: [cluster({ endpoints: [] })] });
    expect(send(helloFor("a.example")).closed?.is).toBe("failed");
    expect(refusals("no_healthy_upstream")).toBe(1);
    expect(send(helloFor("x.b.example")).closed?.is).toBe("failed");
    expect(refusals("no_route")).toBe(1);
  });

  test("is routed by the snapshot that is current when it is complete", () => {
    const { dial, settle, swap } = meshOf(tlsPort(TWO));
    const client = dial();
    const bytes = Uint8Array.from(helloFor("a.example"));
    client.send(bytes.slice(0, 20));
    settle();
    swap([tlsPort([routed("other", ["a.example"], to(1))])]);
    client.send(bytes.slice(20));
    settle();
    expect(client.text).toBe("2");
  });
});

describe("on a port that routes by server name", () => {
  const CASES: Record<string, number[]> = {
    "plaintext HTTP": [..."GET / HTTP/1.1\r\n"].map((c) => c.charCodeAt(0)),
    "a PostgreSQL SSLRequest": [0, 0, 0, 8, 4, 210, 22, 47],
    "a ClientHello with two names": record(
      message({ extensions: sni(nameEntry("a.example"), nameEntry("b.example")) }),
    ),
    "a ClientHello that is too long": record([1, 1, 0, 0, 3, 3]),
  };
  for (const [name, bytes] of Object.entries(CASES))
    test(`${name} is refused at once`, () => {
      const { send, refusals, mesh, ends } = meshOf(tlsPort(TWO));
      expect(send(bytes).closed).toEqual({ is: "failed", code: "ECONNRESET" });
      expect(refusals("not_tls")).toBe(1);
      expect(mesh.client.plane.openConnections).toBe(0);
      expect(ends).toEqual([]);
    });

  test("a slow or silent client is waited for no longer than helloTimeoutMs", () => {
    const { dial, settle, refusals, mesh } = meshOf(tlsPort(TWO), {
      config: { helloTimeoutMs: 3_000 },
    });
    const silent = dial();
    const slow = dial();
    for (const byte of helloFor("a.example").slice(0, 14)) {
      slow.send(Uint8Array.of(byte));
      settle(200);
    }
    expect([silent.closed, slow.closed]).toEqual([undefined, undefined]);
    settle(400);
    expect([silent.closed?.is, slow.closed?.is]).toEqual(["failed", "failed"]);
    expect(refusals("hello_timeout")).toBe(2);
    expect(mesh.client.plane.openConnections).toBe(0);
  });

  test("a client that disconnects halfway leaks nothing", () => {
    const { dial, settle, mesh, refusals } = meshOf(tlsPort(TWO));
    const bytes = Uint8Array.from(helloFor("a.example").slice(0, 30));
    const ended = dial();
    ended.send(bytes);
    ended.end();
    const never = dial();
    never.end();
    const reset = dial();
    reset.send(bytes);
    settle();
    reset.stream?.reset();
    settle();
    expect(refusals("not_tls")).toBe(1);
    expect(never.closed?.is).toBe("ended");
    expect(mesh.client.plane.openConnections).toBe(0);
    settle(20_000);
  });
});

describe("a TLS port without routes by name", () => {
  test("forwards TLS, and logs the server name", () => {
    const { mesh, send, settle } = meshOf(tlsPort());
    const client = send(helloFor("whoever.example"));
    expect(client.text).toBe("1");
    client.stream?.reset();
    settle();
    expect(mesh.client.records()[0]).toMatchObject({
      requested_server_name: "whoever.example",
      route_name: "default",
    });
  });

  test("forwards non-TLS bytes without delay", () => {
    const { send } = meshOf(tlsPort());
    expect(send([0, 0, 0, 8, 4, 210, 22, 47]).text).toBe("1");
    expect(send(helloFor("a.example").slice(0, 12)).text).toBe("");
  });

  test("waits only once for a client of a server-first protocol", () => {
    const { mesh, dial, settle } = meshOf(tlsPort());
    mesh.server.network.listen(
      8080,
      (stream) => void new TextEnd().attach(stream).send("220 hello"),
    );
    const first = dial();
    settle(900);
    expect(first.text).toBe("");
    settle(300);
    expect(first.text).toBe("220 hello");
    const second = dial();
    settle(100);
    expect(second.text).toBe("220 hello");
  });
});

describe("a connection to an unknown address", () => {
  const EXTERNAL = { address: "10.0.0.3", port: 443 };
  const MESH_ONLY = { endpoints: [endpoint(0)], clusters: [cluster()] };
  const listenExternally = (mesh: MeshFixture): void =>
    mesh.fabric.host("10.0.0.3").listen(443, (stream) => {
      const end = new TextEnd().attach(stream);
      end.onText = () => end.stream?.write(Uint8Array.of(51), 0, 1);
    });

  test("goes to the service that its server name identifies", () => {
    const { mesh, send, settle } = meshOf(tlsPort(), {}, MESH_ONLY);
    listenExternally(mesh);
    const client = send(helloFor("server.default"), EXTERNAL);
    expect(client.text).toBe("1");
    client.stream?.reset();
    settle();
    expect(mesh.client.records()[0]).toMatchObject({
      requested_server_name: "server.default",
      downstream_local_address: "10.0.0.3:443",
      upstream_cluster: "outbound|80||server.default.mesh",
    });
  });

  test("otherwise passes through under ALLOW_ANY, with or without TLS", () => {
    const { mesh, send, settle } = meshOf(tlsPort(TWO), {}, MESH_ONLY);
    listenExternally(mesh);
    const client = send(helloFor("elsewhere.example"), EXTERNAL);
    expect(client.text).toBe("3");
    expect(send(helloFor(), EXTERNAL).text).toBe("3");
    expect(send([1, 2, 3], EXTERNAL).text).toBe("3");
    client.stream?.reset();
    settle();
    expect(mesh.client.records()[0]).toMatchObject({
      requested_server_name: "elsewhere.example",
      upstream_cluster: "PassthroughCluster|10.0.0.3:443",
    });
  });

  test("is refused under REGISTRY_ONLY unless its server name is a mesh service", () => {
    const only = { ...MESH_ONLY, outboundPolicy: "registry_only" as const };
    const { mesh, send, dial, settle, refusals } = meshOf(tlsPort(), {}, only);
    listenExternally(mesh);
    expect(send(helloFor("server"), EXTERNAL).text).toBe("1");
    expect(send(helloFor("elsewhere.example"), EXTERNAL).closed?.is).toBe("failed");
    expect(send(helloFor(), EXTERNAL).closed?.is).toBe("failed");
    expect(refusals("no_route")).toBe(2);
    expect(send([1, 2, 3], EXTERNAL).closed?.is).toBe("failed");
    expect(refusals("not_tls")).toBe(1);
    dial(EXTERNAL);
    settle(10_500);
    expect(refusals("hello_timeout")).toBe(1);
  });
});

describe("services that match only by server name", () => {
  const EXTERNAL = { address: "10.0.0.9", port: 443 };
  const ELSEWHERE = { address: "10.0.0.8", port: 443 };
  const named = (host: string, cluster: number): Partial<Snapshot["services"][number]> => ({
    host,
    name: host,
    names: [host],
    vip4: undefined,
    isExternal: true,
    ports: [
      {
        ...tlsPort(),
        tcpRoutes: [{ name: "default", matches: [], destinations: [to(cluster)] }],
        cluster,
      },
    ],
  });
  const limits = { ...cluster().limits, maxConnections: 1 };
  const byName = (outboundPolicy: Snapshot["outboundPolicy"]) => {
    const changes: Partial<Snapshot> = {
      outboundPolicy,
      services: [
        service(named("*.wild.example", 0)),
        service(named("*.deep.wild.example", 1)),
        service(named("one.wild.example", 2)),
      ],
      clusters: [
        cluster({ name: "outbound|443||*.wild.example", endpoints: [], isOriginalDst: true }),
        cluster({ name: "outbound|443||*.deep.wild.example", service: 1, endpoints: [1] }),
        cluster({
          name: "outbound|443||one.wild.example",
          service: 2,
          endpoints: [],
          isOriginalDst: true,
          limits,
          slots: { connections: 20, pending: 21, requests: 22, retries: 23 },
        }),
      ],
    };
    const fixture = meshOf(tlsPort(), {}, changes);
    for (const [address, word] of [
      ["10.0.0.9", "9"],
      ["10.0.0.8", "8"],
    ] as const)
      fixture.mesh.fabric.host(address).listen(443, (stream) => {
        const end = new TextEnd().attach(stream);
        end.onText = () => end.stream?.write(new TextEncoder().encode(word), 0, 1);
      });
    return fixture;
  };

  test("are dialled at the original destination, and are counted and logged under their own name", () => {
    const { mesh, send, settle, ends } = byName("registry_only");
    const client = send(helloFor("x.wild.example"), EXTERNAL);
    expect(client.text).toBe("9");
    expect(send(helloFor("y.wild.example"), ELSEWHERE).text).toBe("8");
    expect(send(helloFor("x.deep.wild.example"), EXTERNAL).text).toBe("2");
    expect(ends).toHaveLength(1);
    client.stream?.reset();
    settle();
    expect(mesh.client.records()[0]).toMatchObject({
      requested_server_name: "x.wild.example",
      upstream_cluster: "outbound|443||*.wild.example",
      upstream_host: "10.0.0.9:443",
    });
    const labels = { destination_service: "*.wild.example", connection_security_policy: "none" };
    expect(mesh.client.count("istio_tcp_connections_opened_total", labels)).toBe(2);
  });

  test("are reachable under REGISTRY_ONLY only by name and declared port", () => {
    const { send, refusals } = byName("registry_only");
    for (const name of ["wild.example", "xwild.example", "x.other.example", undefined])
      expect(send(helloFor(name), EXTERNAL).closed?.is).toBe("failed");
    expect(refusals("no_route")).toBe(4);
    expect(send([1, 2, 3], EXTERNAL).closed?.is).toBe("failed");
    // A port that the service does not declare.
    expect(send(helloFor("x.wild.example"), { ...EXTERNAL, port: 444 }).closed?.is).toBe("failed");
  });

  test("leave other names to the passthrough cluster under ALLOW_ANY", () => {
    const { mesh, send, settle } = byName("allow_any");
    const client = send(helloFor("x.other.example"), EXTERNAL);
    expect(client.text).toBe("9");
    client.stream?.reset();
    settle();
    expect(mesh.client.records()[0]?.["upstream_cluster"]).toBe("PassthroughCluster|10.0.0.9:443");
  });

  test("share their limits across all addresses, and release them", () => {
    const { mesh, send, settle, refusals, swap } = byName("registry_only");
    const first = send(helloFor("one.wild.example"), EXTERNAL);
    expect(first.text).toBe("9");
    expect(send(helloFor("one.wild.example"), ELSEWHERE).closed?.is).toBe("failed");
    expect(refusals("overflow")).toBe(1);
    swap([tlsPort()]); // The same services again, so the open connection stays.
    expect(mesh.client.slots.read(20)).toBe(1);
    first.stream?.reset();
    settle();
    expect(mesh.client.slots.read(20)).toBe(0);
    expect(send(helloFor("one.wild.example"), ELSEWHERE).text).toBe("8");
  });

  test("are never matched at a virtual IP", () => {
    const { send, refusals } = byName("allow_any");
    const virtual = { address: "240.240.9.9", port: 443 };
    expect(send(helloFor("one.wild.example"), virtual).closed?.is).toBe("failed");
    expect(refusals("no_service")).toBe(1);
  });
});

describe("connection.sni at an app that terminates TLS", () => {
  const rule = (
    values: string[],
    key: "values" | "notValues" = "values",
  ): Authorization["allow"] => [
    {
      policy: "default/names",
      rules: [{ from: [], to: [], when: [{ key: { is: "connection.sni" }, [key]: values }] }],
    },
  ];
  const PORTS = serverWorkload().ports.map((port) => ({
    ...port,
    protocol: "tcp" as const,
    isTls: true as const,
  }));
  const admitting = (authorization: Authorization) => {
    const fixture = meshOf(tlsPort());
    const swapServer = (next: Authorization): void =>
      fixture.mesh.swapServer({
        workloads: [serverWorkload({ ports: PORTS, authorization: next })],
      });
    swapServer(authorization);
    const arrive = (bytes: number[], isMesh = false): TextEnd => {
      const end = new TextEnd();
      const from = isMesh
        ? {
            address: "10.0.0.1",
            mesh: { identity: CLIENT_ID, serverName: SERVER_NAME, alpn: "ironmesh/tcp" },
          }
        : { address: "10.9.9.9", to: { address: "10.0.0.2", port: 8080 } };
      end.attach(fixture.mesh.server.arrive(end, from));
      end.send(Uint8Array.from(bytes));
      fixture.settle();
      return end;
    };
    return { ...fixture, swapServer, arrive };
  };

  test("ALLOW admits by server name, over the mesh and in plaintext", () => {
    const { send, arrive, mesh } = admitting({ deny: [], allow: rule(["*.example"]) });
    expect(send(helloFor("a.example")).text).toBe("1");
    expect(arrive(helloFor("a.example")).text).toBe("1");
    for (const bytes of [helloFor("a.test"), helloFor()]) {
      expect(send(bytes).closed?.is).toBe("failed");
      expect(arrive(bytes).closed?.is).toBe("failed");
    }
    const denied = mesh.server.refusals.map(({ by, cause, serverName }) => [by, cause, serverName]);
    expect(denied[0]).toEqual(["default/names", "authorization", "a.test"]);
    expect(denied).toHaveLength(4);
  });

  test("DENY refuses a matching name, and any ClientHello that cannot be read", () => {
    const { arrive, mesh } = admitting({ deny: rule(["secret.example"]), allow: [] });
    expect(arrive(helloFor("open.example")).text).toBe("1");
    expect(arrive(helloFor()).text).toBe("1");
    expect(arrive(helloFor("SECRET.example")).closed?.is).toBe("failed");
    const two = message({ extensions: sni(nameEntry("x"), nameEntry("secret.example")) });
    expect(arrive(record(two)).closed?.is).toBe("failed");
    expect(arrive([0, 0, 0, 8, 4, 210, 22, 47]).closed?.is).toBe("failed");
    expect(mesh.server.refusals.map(({ by }) => by)).toEqual([
      "default/names",
      "not_tls", // Two refusals share this decision.
    ]);
    expect(mesh.server.records()[0]).toMatchObject({ requested_server_name: "secret.example" });
  });

  test("is evaluated again for open connections when the policy changes", () => {
    const { arrive, swapServer, settle } = admitting({ deny: [], allow: [] });
    const [a, b] = [arrive(helloFor("a.example")), arrive(helloFor("b.example"))];
    const plain = arrive([1, 2, 3]);
    expect([a.text, b.text, plain.text]).toEqual(["1", "1", "1"]);
    swapServer({ deny: rule(["b.example"]), allow: [] });
    settle();
    expect([a.closed, b.closed?.is, plain.closed?.is]).toEqual([undefined, "failed", "failed"]);
  });
});
