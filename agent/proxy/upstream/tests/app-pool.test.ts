// Tests a Sidecar's `inboundConnectionPool` and `ingress[].connectionPool`. Each case compares
// callers of `server` with and without one field.
import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";

const GET = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
const OK = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

const sidecar = (spec: string): string => `
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: { name: limits }
spec: ${spec}
`;
const inbound = (pool: string): string => sidecar(`{ inboundConnectionPool: { ${pool} } }`);

/** Alternates between callers of two hosts, because the limits apply to all callers together. */
class Fixture {
  readonly mesh: DocumentMesh;
  readonly apps: TextEnd[] = [];
  #callers = 0;

  constructor(document: string, response: string | undefined, port = 8080) {
    this.mesh = new DocumentMesh(document);
    this.mesh.server.network.listen(port, (stream) => {
      const end = new TextEnd().attach(stream);
      this.apps.push(end);
      end.onText = () => {
        if (response !== undefined) end.send(response);
      };
    });
  }

  send(port = 8080, text = GET): TextEnd {
    const end = new TextEnd();
    const address = `10.0.0.${7 + (this.#callers++ % 2)}`;
    end.attach(this.mesh.server.arrive(end, { address, to: { address: "10.0.0.2", port } }));
    end.send(text);
    return end;
  }

  pass(ms: number): this {
    this.mesh.clock.pass(ms);
    expect(this.mesh.bugs).toEqual([]);
    return this;
  }
}

/** Returns how many of three concurrent requests get 503 while the app does not respond. */
function refused(document: string): number {
  const fixture = new Fixture(document, undefined);
  const ends = [1, 2, 3].map(() => fixture.send());
  fixture.pass(100);
  return ends.filter(({ text }) => text.startsWith("HTTP/1.1 503 ")).length;
}

/** Returns how many connections the app gets for three requests of one client, `everyMs` apart. */
function connections(document: string, everyMs = 10): number {
  const fixture = new Fixture(document, OK);
  const client = fixture.send();
  for (let i = 0; i < 2; i++) {
    fixture.pass(everyMs);
    client.send(GET);
  }
  fixture.pass(10);
  expect(client.text).toBe(OK.repeat(3));
  return fixture.apps.length;
}

/**
 * Returns whether an opaque connection is still open after `ms`. With `speaks` the client sends
 * data every second.
 */
function lives(document: string, ms: number, speaks: boolean): boolean {
  const fixture = new Fixture(document, undefined, 7070);
  const client = fixture.send(7070, "hello");
  for (let at = 0; at < ms; at += 1_000) {
    fixture.pass(1_000);
    if (speaks && client.closed === undefined) client.send("more");
  }
  return client.closed === undefined && !client.hasEnded;
}

type Case = readonly [
  field: string,
  having: string,
  lacking: string,
  outcome: (document: string) => unknown,
  withIt: unknown,
  without: unknown,
];
const CASES: readonly Case[] = [
  [
    "tcp.maxConnections of requests",
    inbound("tcp: { maxConnections: 1 }, http: { http1MaxPendingRequests: 1 }"),
    inbound("http: { http1MaxPendingRequests: 1 }"),
    refused,
    1,
    0,
  ],
  [
    "http.http1MaxPendingRequests",
    inbound("tcp: { maxConnections: 1 }, http: { http1MaxPendingRequests: 1 }"),
    inbound("tcp: { maxConnections: 1 }"),
    refused,
    1,
    0,
  ],
  ["http.http2MaxRequests", inbound("http: { http2MaxRequests: 2 }"), "", refused, 1, 0],
  [
    "a port-level pool that overrides the workload's",
    sidecar(
      "{ ingress: [{ port: { number: 8080, protocol: HTTP }, connectionPool: { http: { http2MaxRequests: 1 } } }], inboundConnectionPool: { http: { http2MaxRequests: 2 } } }",
    ),
    inbound("http: { http2MaxRequests: 2 }"),
    refused,
    2,
    1,
  ],
  [
    "http.maxRequestsPerConnection",
    inbound("http: { maxRequestsPerConnection: 1 }"),
    "",
    connections,
    3,
    1,
  ],
  [
    "http.idleTimeout",
    inbound("http: { idleTimeout: 500ms }"),
    "",
    (document) => connections(document, 1_000),
    3,
    1,
  ],
  [
    "tcp.maxConnections of opaque connections",
    inbound("tcp: { maxConnections: 2 }"),
    "",
    (document) => {
      const fixture = new Fixture(document, "hi", 7070);
      const ends = [1, 2, 3].map(() => fixture.send(7070, "hello"));
      fixture.pass(100);
      const before = ends.map(({ text }) => text).join();
      ends[0]?.stream?.reset();
      fixture.pass(100);
      const later = fixture.send(7070, "hello");
      fixture.pass(100);
      return [before, later.text];
    },
    ["hi,hi,", "hi"],
    ["hi,hi,hi", "hi"],
  ],
  [
    "tcp.idleTimeout",
    inbound("tcp: { idleTimeout: 5s }"),
    "",
    (document) => lives(document, 20_000, false),
    false,
    true,
  ],
  [
    "tcp.maxConnectionDuration",
    inbound("tcp: { maxConnectionDuration: 5s }"),
    "",
    (document) => lives(document, 20_000, true),
    false,
    true,
  ],
  [
    "http.h2UpgradePolicy",
    inbound("http: { h2UpgradePolicy: UPGRADE }"),
    "",
    (document) => {
      const fixture = new Fixture(document, undefined);
      fixture.send();
      fixture.pass(100);
      return fixture.apps[0]?.text.slice(0, 5);
    },
    "PRI *",
    "GET /",
  ],
];

for (const [field, having, lacking, outcome, withIt, without] of CASES)
  test(`${field} changes what callers get`, () => {
    expect([outcome(having), outcome(lacking)]).toEqual([withIt, without]);
  });

test("tcp.connectTimeout limits how long an app may take to accept", () => {
  const statusOf = (document: string): string => {
    const fixture = new Fixture(document, OK);
    fixture.mesh.fabric.silent.add("10.0.0.2:8080");
    const client = fixture.send();
    fixture.pass(500);
    return client.text.slice(9, 12);
  };
  expect([statusOf(inbound("tcp: { connectTimeout: 100ms }")), statusOf("")]).toEqual(["503", ""]);
});

test("tcp.tcpKeepalive and the HTTP/2 settings apply to the connection to the app", () => {
  const dialled = (document: string): unknown => {
    const fixture = new Fixture(document, OK);
    const { network } = fixture.mesh.server.plane.deps;
    let seen: unknown;
    const dial = network.dial.bind(network);
    network.dial = (target, ...rest) => {
      if (target.is === "plain") seen = [target.keepalive, target.http2];
      return dial(target, ...rest);
    };
    fixture.send();
    fixture.pass(10);
    return seen;
  };
  const http =
    "h2UpgradePolicy: UPGRADE, maxConcurrentStreams: 7, http2KeepAlive: { interval: 5s, timeout: 20s }";
  expect(dialled(inbound(`tcp: { tcpKeepalive: { time: 60s } }, http: { ${http} }`))).toEqual([
    { idleSeconds: 60 },
    { streamsMax: 7, pingEveryMs: 5_000, pongWithinMs: 20_000 },
  ]);
  expect(dialled("")).toEqual([undefined, undefined]);
});

test("changed limits apply to the next request", () => {
  const fixture = new Fixture("", undefined);
  for (let i = 0; i < 3; i++) fixture.send();
  fixture.pass(100);
  fixture.mesh.apply(inbound("http: { http2MaxRequests: 1 }"));
  const ends = [1, 2].map(() => fixture.send());
  fixture.pass(100);
  expect(ends.map(({ text }) => text.slice(9, 12)).sort()).toEqual(["", "503"]);
});
