// Runs the same Lua scripts and the same modules of the Rust SDK in the agent and in the real Envoy.
// The apps and the clients must see the same messages, over HTTP/1.1 and over HTTP/2.
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { type Call, cellOf, messageOfCell, OK, type Scenario } from "#test/differential/call.ts";
import { type Comparison, type Difference, differencesOf } from "#test/differential/compare.ts";
import { useIstio } from "#test/differential/istio.ts";
import { compareOutbound } from "#test/differential/outbound.ts";

const istio = useIstio();

const ROUTES = `
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: reviews }
spec:
  hosts: [reviews]
  http:
    - match: [{ uri: { prefix: /ratings } }, { headers: { x-group: { exact: beta } } }]
      route: [{ destination: { host: ratings } }]
    - route: [{ destination: { host: reviews } }]
`;

/** A cell is `REQUEST`, or `REQUEST => RESPONSE`. A gRPC call uses only HTTP/2. */
function callsOf(name: string, cell: string): Call[] {
  const [request = "", response] = cell.split(" => ");
  const message = messageOfCell(request);
  const isFault = response === "nothing" || response === "reset";
  const call = {
    name,
    caller: "page",
    service: "reviews",
    request: { ...message, fields: [["host", "reviews"] as const, ...message.fields] },
    responses: [
      isFault ? response : response === undefined ? OK : messageOfCell(response),
    ] as const,
  };
  const http2: Call = { ...call, port: 9090, protocol: "HTTP/2" };
  return cell.includes("application/grpc")
    ? [http2]
    : [{ ...call, port: 9080, protocol: "HTTP/1.1" }, http2];
}

function scenario(name: string, specs: readonly object[], cells: readonly string[]): Scenario {
  const documents = specs.map((spec, i) =>
    JSON.stringify({
      apiVersion: "extensions.istio.io/v1alpha1",
      kind: "TrafficExtension",
      metadata: { name: `${name}-${i}` },
      spec,
    }),
  );
  return {
    yaml: [ROUTES, ...documents].join("\n---\n"),
    calls: cells.flatMap((cell) => callsOf(name, cell)),
  };
}

let folder: string | undefined;
function wasm(name: string, pluginConfig?: object): object {
  const script = join(import.meta.dirname, "../../../test/peers/wasm-plugins");
  folder ??= Bun.spawnSync(["bash", script], { stderr: "inherit" }).stdout.toString().trim();
  const file = join(folder, `${name}.wasm`);
  return {
    wasm: {
      url: `file://${file}`,
      sha256: Bun.SHA256.hash(readFileSync(file), "hex"),
      pluginConfig,
    },
  };
}

/** Only headers that the proxies themselves write may differ, as they do without plug-ins. */
const isProxyHeader = (comparison: Comparison, difference: Difference): boolean =>
  / header (x-envoy-.*|x-forwarded-(for|proto)|x-ironmesh-decision|server|date)$/.test(
    difference.subject,
  ) ||
  // The agent gives a plug-in's own call an id, and Envoy does not.
  (difference.subject.endsWith(" x-request-id") &&
    difference.ours === "UUID" &&
    comparison.ours.requests.some(({ destination }) => destination === "ratings:9080"));

async function expectSame(scenarios: readonly Scenario[]): Promise<void> {
  const comparisons = await compareOutbound(istio, scenarios);
  const differences = comparisons.flatMap((one) =>
    differencesOf(one)
      .filter((difference) => !isProxyHeader(one, difference))
      .map(({ subject, ours, envoy }) => {
        const { name, protocol, request } = one.call;
        return `${name}, ${protocol} ${cellOf(request).slice(0, 60)}: ${subject} is ${ours}, and in Envoy ${envoy}`;
      }),
  );
  expect(differences).toEqual([]);
  // Both proxies would also agree if a plug-in did nothing.
  const plain = await compareOutbound(istio, [
    {
      yaml: ROUTES,
      calls: comparisons.map(({ call }) =>
        call.responses[0] === "nothing" ? { ...call, waitMs: 100 } : call,
      ),
    },
  ]);
  const changed = comparisons.filter(
    (one, i) => differencesOf({ ...one, envoy: plain[i]?.ours ?? one.ours }).length > 0,
  );
  expect(new Set(changed.map(({ call }) => call.name))).toEqual(
    new Set(comparisons.map(({ call }) => call.name)),
  );
}

test("Lua scripts give the same results as in Envoy", async () => {
  const text = readFileSync(join(import.meta.dirname, "scripts.lua"), "utf8");
  const scripts = text.split(/^(?=-- script: )/m).slice(1);
  expect(scripts.length).toBeGreaterThanOrEqual(20);
  await expectSame(
    scripts.map((inlineCode) =>
      scenario(
        /script: (.*)/.exec(inlineCode)?.[1] ?? "",
        [{ lua: { inlineCode } }],
        inlineCode.match(/(?<=^-- call: ).*/gm) ?? [],
      ),
    ),
  );
});

test("modules of the Rust SDK give the same results as in Envoy", async () => {
  const key = 'x-api-key: {"key":"k"}';
  const cluster = "x-cluster: outbound|9080||ratings.default.svc.cluster.local";
  const grpc = "content-type: application/grpc";
  const ofRequest = [
    "path",
    "url_path",
    "query",
    "host",
    "scheme",
    "method",
    "useragent",
    "referer",
    "protocol",
    "size",
    "headers.user-agent",
  ];
  const properties = [
    ...ofRequest.map((name) => `request.${name}`),
    "destination.address",
    "destination.port",
    "connection.mtls",
    "response.code",
    "note",
    "unknown",
  ];
  await expectSame([
    scenario("headers", [wasm("headers")], ["GET /; x-user: ada", "HEAD /", "POST /; body: text"]),
    scenario(
      "bodies",
      [wasm("bodies")],
      [
        "GET /",
        "GET / => 204",
        "POST /; body: text => 200; body: answer",
        `POST /; body: ${"x".repeat(300_000)} => 200; body: ${"y".repeat(300_000)}`,
        `POST /; ${grpc}; body: 00000 => 200; ${grpc}; trailer grpc-status: 0; body: 00000`,
      ],
    ),
    scenario(
      "replies",
      [wasm("replies", { key: "k" })],
      [
        "GET /",
        `POST /; ${key}; x-other: 1; body: text`,
        `GET /; ${key} => 500; body: trace`,
        `POST /; ${grpc}; body: 00000`,
      ],
    ),
    scenario(
      "calls",
      [wasm("calls")],
      [
        `POST /; ${cluster}; body: text`,
        `GET /; ${cluster} => 401; body: no`,
        "GET /; x-cluster: unknown",
      ],
    ),
    scenario(
      "properties",
      [wasm("properties")],
      [`GET /a?b=c; user-agent: curl; x-properties: ${properties.join()}`],
    ),
  ]);
  // This module needs its queue's events on the worker, which it gets only in a new Envoy.
  istio.stopProxies();
  await expectSame([scenario("state", [wasm("state")], ["GET /", "POST /; body: text"])]);
});

test("several plug-ins run in Envoy's order, also around a local reply", async () => {
  const marking = (name: string, phase?: string, priority?: number) => {
    const inlineCode = `function envoy_on_request(handle)
        if handle:headers():get("x-stop") == "${name}" then handle:respond({ [":status"] = "403" }, "stop") end
        handle:headers():add("x-order", "${name}")
      end
      function envoy_on_response(handle) handle:headers():add("x-order", "${name}") end`;
    return { phase, priority, lua: { inlineCode } };
  };
  const specs = [
    marking("last"),
    marking("stats", "STATS"),
    marking("low", "AUTHN", 1),
    marking("high", "AUTHN", 2),
    { phase: "AUTHZ", ...wasm("headers") },
    { phase: "AUTHZ", ...wasm("bodies") },
  ];
  await expectSame([
    scenario("order", specs, ["POST /; body: text", "GET /; x-stop: low", "GET /; x-stop: stats"]),
  ]);
});
