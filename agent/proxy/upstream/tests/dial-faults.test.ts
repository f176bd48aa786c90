// Runs one table of failed dials over HTTP and TCP, which share nextAttempt().
import { expect, test } from "bun:test";
import type { Cluster } from "#agent/policy/clusters.ts";
import type { TextEnd } from "#test/support/base/text-stream.ts";
import { app, dial, ok, responding, settle } from "#test/support/http/http-conversation.ts";
import {
  cluster,
  endpoint,
  forwardRoute,
  MeshFixture,
  serverWith,
  service,
} from "#test/support/mesh/mesh-fixture.ts";

const POST = "POST / HTTP/1.1\r\nHost: server\r\nContent-Length: 1\r\n\r\nx";
const [OWN, OTHER] = ["10.0.0.2", "10.0.0.9"];
const CONNECT_TIMEOUT = { limits: { ...cluster().limits, isConnectTimeoutSet: true } } as const;

type Protocol = "http" | "tcp";

/** The route has no retry policy. */
function meshOf(protocol: Protocol, changes: Partial<Cluster>): MeshFixture {
  const mesh = new MeshFixture();
  const base = service({}, [forwardRoute({ retry: undefined })]);
  mesh.swapClient({
    services: [{ ...base, ports: base.ports.map((port) => ({ ...port, protocol })) }],
    clusters: [cluster(changes)],
    endpoints: [endpoint(0), endpoint(1, { address: OTHER, id: `${OTHER}:8080` })],
  });
  mesh.swapServer(serverWith({ protocol }));
  app(
    mesh,
    responding(() => ok()),
  );
  return mesh;
}

function call(mesh: MeshFixture, faultMs: number): TextEnd {
  const client = dial(mesh);
  client.send(POST);
  settle(mesh, faultMs);
  return client;
}

function resultOf({ text, closed }: TextEnd): string {
  if (text.startsWith("HTTP/1.1 200 ")) return "served";
  return text === "" && closed === undefined ? "waiting" : "failed";
}

for (const protocol of ["http", "tcp"] as const) {
  const faults: [string, number, string, Partial<Cluster>?][] = [
    ["ENETUNREACH", 5_000, "served"],
    ["ENETUNREACH", 120_000, "served"],
    ["ENETUNREACH", 130_000, "failed"],
    ["ENETUNREACH", 5_000, "failed", CONNECT_TIMEOUT],
    ["EHOSTUNREACH", 5_000, "served"],
    ["EHOSTUNREACH", 130_000, "failed"],
    ["ETIMEDOUT", 5_000, "served"],
    ["EADDRNOTAVAIL", 5_000, "served"],
    ["ENOBUFS", 5_000, "served"],
    ["EPERM", 5_000, "served"],
    ["ECONNREFUSED", 500, "failed"],
    ["ECONNRESET", 500, "failed"],
    ["wrong_identity", 500, "failed"],
  ];
  for (const [code, faultMs, expected, changes = {}] of faults)
    test(`${protocol} to its only endpoint, after ${code} for ${faultMs} ms, is ${expected}`, () => {
      const mesh = meshOf(protocol, changes);
      mesh.fabric.unreachable.set(OWN, code);
      const client = call(mesh, faultMs);
      mesh.fabric.unreachable.clear();
      settle(mesh, 2_000);
      expect(resultOf(client)).toBe(expected);
    });

  test.each([
    [2, "served"],
    [3, "failed"],
  ])(`${protocol} to its only endpoint, after %d reset handshakes, is %s`, (resets, expected) => {
    const mesh = meshOf(protocol, {});
    const { network } = mesh.client;
    const dialOnce = network.dial.bind(network);
    let dials = 0;
    network.dial = (target, handler) => {
      if (++dials > resets) mesh.fabric.unreachable.clear();
      return dialOnce(target, handler);
    };
    mesh.fabric.unreachable.set(OWN, "ECONNRESET");
    expect([resultOf(call(mesh, 500)), dials]).toEqual([expected, 3]);
  });

  // A TCP route has no retry policy, so it gets the default one. An HTTP route's own may forbid retries.
  const byPolicy = protocol === "tcp" ? 4 : 2;
  test.each([
    ["ECONNRESET", 4],
    ["tls_error", 4],
    ["host_down", 4],
    ["ECONNREFUSED", 4],
    ["wrong_identity", byPolicy],
  ])(`${protocol} with %s at one of two endpoints serves %d of 4 calls at once`, (code, served) => {
    const mesh = meshOf(protocol, { endpoints: [0, 1], balancer: "round_robin" });
    mesh.fabric.unreachable.set(OTHER, code);
    const results = Array.from({ length: 4 }, () => resultOf(call(mesh, 200)));
    expect(results.filter((result) => result === "served")).toHaveLength(served);
  });
}
