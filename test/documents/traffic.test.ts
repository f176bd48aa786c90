// Tests that a real-world document of each kind affects real requests: removing the document must
// change the result.
import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { gateway, HTTP } from "#test/support/gateway/gateway-api-yaml.ts";
import { GatewayMesh } from "#test/support/gateway/gateway-mesh.ts";
import { userDocument } from "#test/support/policy/user-documents.ts";

interface Program {
  readonly name: string;
  readonly namespace?: string;
  /** YAML. */
  readonly labels?: string;
  readonly service?: string;
}

/**
 * A Workload: a client on host `edge`, or a server on host `apps` that serves port 80 of its
 * service.
 */
const program = ({ name, namespace = "default", labels = "", service }: Program): string => `---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name}, namespace: ${namespace}, labels: { ${labels} } }
spec:
  hosts: [${service === undefined ? "edge" : "apps"}]
  serviceAccount: ${name}
  process: { user: ${namespace}-${name} }
  ${service === undefined ? "" : `services: [{ name: ${service}, ports: [{ port: 80, targetPort: ${portOf(name)}, protocol: HTTP }] }]`}
---
`;
const portOf = (name: string): number => 9_000 + (Bun.hash.crc32(name) % 1_000);

type Probe = (world: GatewayMesh) => string;

/**
 * Expects `expected` with all documents, and a document's `otherwise` when that document is left
 * out.
 */
function expectByDocuments(
  programs: readonly Program[],
  documents: readonly (readonly [title: string, otherwise: readonly string[]])[],
  expected: readonly (readonly [Probe, string])[],
  around = "",
): void {
  const results = (titles: readonly string[]): readonly string[] => {
    const yaml = [...programs.map(program), ...titles.map(userDocument), around].join("");
    const world = new GatewayMesh(yaml, []);
    return expected.map(([probe]) => probe(world));
  };
  const titles = documents.map(([title]) => title);
  expect(results(titles)).toEqual(expected.map(([, result]) => result));
  for (const [without, otherwise] of documents)
    expect([without, results(titles.filter((title) => title !== without))]).toEqual([
      without,
      [...otherwise],
    ]);
}

const fromOutside =
  (request: string): Probe =>
  (world) =>
    world.response(request);
const within =
  (caller: string, service: string, request: string): Probe =>
  (world) =>
    world.responseWithin(caller, service, request) || "refused";

test("Gateway, VirtualService and DestinationRule", () => {
  expectByDocuments(
    [
      { name: "a", labels: "version: A", service: "birchpe-isletha" },
      { name: "b", labels: "version: B", service: "birchpe-isletha" },
    ],
    [
      ["Gateway default/ingress-gateway-k3s", ["nobody listens", "nobody listens"]],
      ["VirtualService default/birchpe-vs", ["404", "404"]],
      ["DestinationRule default/birchpe-dr", ["503", "503"]],
    ],
    [
      [fromOutside("GET /b; host: any.example"), "200 b"],
      [fromOutside("GET /; host: any.example"), "200 a"],
    ],
  );
});

test("AuthorizationPolicy", () => {
  expectByDocuments(
    [
      { name: "web-grovede" },
      { name: "other" },
      { name: "lemonem", labels: "app: lemonem", service: "lemonem" },
    ],
    [["AuthorizationPolicy default/cedaram-lemonem-oceangr", ["200 lemonem", "200 lemonem"]]],
    [
      [within("web-grovede", "lemonem", "GET /; host: lemonem"), "200 lemonem"],
      [within("other", "lemonem", "GET /; host: lemonem"), "403"],
    ],
  );
});

test("RequestAuthentication", () => {
  expectByDocuments(
    [
      { name: "page", namespace: "embergr" },
      {
        name: "havenam",
        namespace: "embergr",
        labels: "app: havenam-amberum",
        service: "havenam",
      },
    ],
    [["RequestAuthentication embergr/oceanno", ["200 havenam", "200 havenam"]]],
    [
      [within("page", "havenam", "GET /; host: havenam"), "200 havenam"],
      [within("page", "havenam", "GET /; host: havenam; authorization: Bearer e30.e30.e30"), "401"],
    ],
  );
});

test("PeerAuthentication", () => {
  const plain: Probe = ({ mesh }) => {
    const client = new TextEnd();
    const to = { address: "10.0.0.2", port: portOf("quillze") };
    client.attach(mesh.server.arrive(client, { address: "198.51.100.7", to }));
    client.send("GET / HTTP/1.1\r\nhost: quillze\r\n\r\n");
    mesh.clock.pass(200);
    return client.closed === undefined ? client.text.slice(9, 12) : "refused";
  };
  expectByDocuments(
    [
      {
        name: "quillze",
        namespace: "xenonum-pearlwi",
        labels: "app.oceanem.io/name: quillze",
        service: "quillze",
      },
    ],
    [["PeerAuthentication xenonum-pearlwi/xenonum-grovede0-quillze-isletri-strict", ["200"]]],
    [[plain, "refused"]],
  );
});

const REGISTRY_ONLY = `---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec: { outboundTrafficPolicy: { mode: REGISTRY_ONLY } }
`;

test("ServiceEntry", () => {
  const address = "192.0.2.50";
  const callOutside: Probe = ({ mesh }) => {
    mesh.fabric.host(address).listen(80, (stream) => {
      const app = new TextEnd().attach(stream);
      app.onText = () => app.send("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n");
    });
    const client = new TextEnd();
    client.attach(mesh.client.dialOut({ address, port: 80 }, client));
    client.send("GET / HTTP/1.1\r\nhost: willowde.org\r\n\r\n");
    mesh.clock.pass(200);
    return client.closed === undefined ? client.text.slice(9, 12) : "refused";
  };
  expectByDocuments(
    [{ name: "page" }],
    [["ServiceEntry default/maplevi-egress-emberxe", ["refused"]]],
    [[callOutside, "200"]],
    REGISTRY_ONLY,
  );
});

test("Sidecar", () => {
  expectByDocuments(
    [
      { name: "page", namespace: "deltavi" },
      { name: "near", namespace: "deltavi", service: "near" },
      { name: "far", service: "far" },
    ],
    [["Sidecar deltavi/default", ["200 near", "200 far"]]],
    [
      [within("page", "near", "GET /; host: near"), "200 near"],
      [within("page", "far", "GET /; host: far.default"), "refused"],
    ],
    REGISTRY_ONLY,
  );
});

test("HTTPRoute", () => {
  expectByDocuments(
    [{ name: "kioskqu", service: "kioskqu-rivertu" }],
    [["HTTPRoute default/zebrawi-kioskqu-rivertu", ["404"]]],
    [[fromOutside("GET /; host: 19871506.northce"), "200 kioskqu"]],
    gateway(
      "[{ name: http, port: 80, protocol: HTTP, allowedRoutes: { namespaces: { from: All } } }]",
      "",
      "name: istio-gateway, namespace: istio-system",
    ),
  );
});

test("Gateway and GatewayClass of the Gateway API", () => {
  expectByDocuments(
    [],
    [["KubernetesGateway istio-gateway/kioskqu-gateway", ["nobody listens"]]],
    [[fromOutside("GET /; host: a.kioskqu-emberno.jettyfj"), "404"]],
  );
  // The class belongs to another controller, so its Gateways are not served.
  expectByDocuments(
    [],
    [["GatewayClass default/stonegr", ["404"]]],
    [[fromOutside("GET /; host: a.example"), "nobody listens"]],
    gateway(HTTP).replace("istio", "stonegr"),
  );
});
