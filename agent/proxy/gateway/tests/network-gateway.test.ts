// Tests a gateway between networks from the view of an unauthenticated client. It forwards only the
// server names that it lists.
import { describe, expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { GatewayMesh } from "#test/support/gateway/gateway-mesh.ts";
import { latin1 } from "#test/support/http/naive-http1.ts";
import {
  extension,
  helloFor,
  message,
  nameEntry,
  record,
  sni,
} from "#test/support/network/client-hello-bytes.ts";

const NAME = "8080.web.web.default.apps.ironmesh";
const MESH = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: place, labels: { topology.istio.io/network: north } }
spec: { hosts: [edge, apps], serviceAccount: place, process: { user: place } }
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: between }
spec:
  selector: { istio: ingressgateway }
  servers:
    - port: { number: 15443, name: tls, protocol: TLS }
      tls: { mode: AUTO_PASSTHROUGH }
      hosts: ["*/web.default.mesh"]
---
`;

/**
 * Sends the pieces and returns the bytes that the apps' agent received. Undefined means that the
 * gateway closed the connection.
 */
function passedOn(...pieces: readonly (readonly number[])[]): string | undefined {
  const world = new GatewayMesh(MESH, ["web", "other"]);
  const agent = new TextEnd();
  world.mesh.server.network.listen(15_008, (stream) => void agent.attach(stream));
  const client = world.dial(15_443);
  for (const piece of pieces) {
    client?.send(Uint8Array.from(piece));
    world.mesh.clock.pass(10);
  }
  world.mesh.clock.pass(60_000);
  expect(world.mesh.bugs).toEqual([]);
  if (client?.closed === undefined) return agent.text;
  expect(agent.stream).toBeUndefined();
  return undefined;
}

test("a ClientHello with a listed name is forwarded unchanged, in one piece or many", () => {
  const hello = helloFor(NAME);
  const whole = latin1(Uint8Array.from(hello));
  expect(passedOn(hello)).toBe(whole);
  expect(passedOn(...hello.map((byte) => [byte]))).toBe(whole);
  const body = hello.slice(5);
  const records = [...record(body.slice(0, 60)), ...record(body.slice(60))];
  expect(passedOn(records)).toBe(latin1(Uint8Array.from(records)));
});

describe("nothing is dialled for", () => {
  const helloWith = (...names: readonly string[]): number[] =>
    record(message({ extensions: sni(...names.map((name) => nameEntry(name))) }));
  const padded = sni(nameEntry(NAME)).concat(extension(21, new Array<number>(65_000).fill(0)));
  const cases: readonly (readonly [string, readonly number[]])[] = [
    ["no name", helloFor()],
    ["two names", helloWith(NAME, NAME)],
    [
      "a name twice",
      record(message({ extensions: [...sni(nameEntry(NAME)), ...sni(nameEntry(NAME))] })),
    ],
    ["64 KB", record(message({ extensions: padded }))],
    ["a truncated ClientHello", helloFor(NAME).slice(0, 50)],
    ["bytes that are not TLS", [...Buffer.from("GET / HTTP/1.1\r\n\r\n")]],
    ...[
      "8080.web.web.default.ironmesh",
      "8080.web.web.default.edge.ironmesh",
      "8081.web.web.default.apps.ironmesh",
      "22.web.web.default.apps.ironmesh",
      "8081.other.other.default.apps.ironmesh",
      "15008.edge.edge.istio-system.edge.ironmesh",
      `${NAME}.`.replace(".apps.", ".apps.."),
      "10.0.0.2",
      "web.default.mesh",
    ].map((name) => [name, helloFor(name)] as const),
  ];
  for (const [name, hello] of cases) test(name, () => expect(passedOn(hello)).toBeUndefined());
});

test("a gateway with proxyProtocol rejects agents that dial it directly, and warns about that", () => {
  const world = new GatewayMesh(MESH);
  const agent = new TextEnd();
  world.mesh.server.network.listen(15_008, (stream) => void agent.attach(stream));
  const dial = (...before: readonly string[]): boolean => {
    const client = world.dial(15_443);
    for (const text of before) client?.send(text);
    client?.send(Uint8Array.from(helloFor(NAME)));
    world.mesh.clock.pass(10);
    return client?.closed === undefined;
  };
  expect([dial(), world.problems]).toEqual([true, []]);
  const behind = { proxyProtocol: true };
  world.use(
    world.resources.map((one) =>
      one.metadata.name === "edge" ? { ...one, spec: { ...(one.spec as object), ...behind } } : one,
    ),
  );
  expect(dial()).toBe(false);
  expect(dial("PROXY TCP4 192.0.2.1 192.0.2.2 4000 15443\r\n")).toBe(true);
  expect(
    world.problems.map(({ document, path, reason }) => `${document}: ${path} ${reason}`),
  ).toEqual([
    "Gateway default/between: spec.servers[0].tls.mode refuses agents that dial edge directly, because Workload istio-system/edge has proxyProtocol: only a load balancer sends that header",
  ]);
});
