// Compares replay with the real data path, on seeded policies, routes and requests. A known outcome
// must be the live one, and a change without a predicted effect must leave the live one unchanged.
// IRONMESH_REPLAY_RUNS sets the number of changes.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { authorizationPolicySpec } from "#agent/api/security/security.ts";
import { withoutTapData } from "#registry/replay/host-records.ts";
import { effectsOf, type Outcome } from "#registry/replay/outcome.ts";
import { GatewayMesh, readAll } from "#test/support/gateway/gateway-mesh.ts";
import { LastCall } from "#test/support/replay/last-call.ts";

const RUNS = Number(process.env["IRONMESH_REPLAY_RUNS"] ?? 30);
const of = fc.constantFrom;
const few = <T>(one: fc.Arbitrary<T>, maxLength = 2) => fc.array(one, { minLength: 1, maxLength });
/** An object with one or two of these fields. */
const sparse = (fields: Record<string, fc.Arbitrary<unknown>>) =>
  few(
    fc.oneof(...Object.entries(fields).map(([name, one]) => fc.tuple(fc.constant(name), one))),
  ).map(Object.fromEntries);

const path = few(of("a", "Api", "7", "123", "api123", "x@y")).map((all) => `/${all.join("/")}`);
const prefix = fc.tuple(path, fc.integer({ min: 1, max: 8 })).map(([one, n]) => one.slice(0, n));
const paths = few(
  fc.oneof(
    path,
    prefix.map((one) => `${one}*`),
    path.map((one) => `*${one.slice(-2)}`),
    path.map((one) => `/{*}${one}`),
    path.map((one) => `/{**}${one}`),
    path.map((one) => `${one}/{**}`),
  ),
);
const principals = few(of("*", "*/sa/shop", "mesh/ns/istio-system/*"));
const blocks = few(of("10.0.0.1", "198.51.100.0/24", "192.0.2.1"));
const source = sparse({
  principals,
  notPrincipals: principals,
  ipBlocks: blocks,
  notRemoteIpBlocks: blocks,
  notRequestPrincipals: of(["*"]),
});
const operation = sparse({
  paths,
  notPaths: paths,
  methods: few(of("GET", "P*")),
  hosts: few(of("web", "*.example")),
  notPorts: of(["8080"]),
});
const condition = sparse({ values: of(["blue"], ["*"]), notValues: of(["red"]) }).map((one) => ({
  key: "request.headers[x-team]",
  ...one,
}));
const policy = fc.record({
  action: of("ALLOW", "DENY"),
  selector: of<object>(
    { matchLabels: { app: "web" } },
    { matchLabels: { istio: "ingressgateway" } },
  ),
  rules: few(
    sparse({
      from: few(fc.record({ source })),
      to: few(fc.record({ operation })),
      when: few(condition, 1),
    }).filter((rule) => authorizationPolicySpec.safeParse({ rules: [rule] }).success),
  ),
});
const team = of<object>({ "x-team": { exact: "blue" } }, { "x-team": { regex: ".*" } });
const uri = fc.oneof(fc.record({ exact: path }), fc.record({ prefix }), of({ regex: "/[0-9]+.*" }));
const match = fc.oneof(
  fc.record({ uri, ignoreUriCase: fc.boolean() }),
  sparse({
    uri,
    headers: team,
    withoutHeaders: team,
    method: of({ exact: "GET" }),
    authority: of({ prefix: "web" }),
    queryParams: of({ q: { exact: "1" } }),
  }),
);
const route = of("v1", "v2", "v1", "v2", "empty", "absent").map((subset) => [
  { destination: { host: "web", subset } },
]);
const config = fc.record({
  policies: fc.array(policy, { maxLength: 2 }),
  http: few(fc.record({ match: few(match), route }, { requiredKeys: ["route"] }), 4),
});
const request = fc.record({
  isExternal: fc.boolean(),
  text: fc
    .tuple(
      of("GET ", "POST "),
      path,
      of("", "", "?q=1", "?q=2"),
      of("; host: web", "; host: a.example", "; host: a.example"),
      of("", "", "; x-team: blue", "; x-team: red"),
    )
    .map((parts) => parts.join("")),
});

const resource = (group: string, kind: string, name: string, spec: object, namespace = "default") =>
  `${JSON.stringify({ apiVersion: `${group}/v1`, kind, metadata: { name, namespace }, spec })}\n---\n`;
const BASE = [
  resource("ironmesh.dev", "Workload", "shop", {
    hosts: ["edge"],
    serviceAccount: "shop",
    process: { user: "shop" },
  }),
  resource("networking.istio.io", "Gateway", "edge", {
    selector: { istio: "ingressgateway" },
    servers: [{ port: { number: 80, name: "http", protocol: "HTTP" }, hosts: ["*.example"] }],
  }),
  resource("networking.istio.io", "DestinationRule", "web", {
    host: "web",
    subsets: ["v1", "v2", "empty"].map((name) => ({ name, labels: { version: name } })),
  }),
].join("");
const documentsOf = ({ policies, http }: { policies: object[]; http: object[] }) =>
  readAll(
    policies
      .map((spec, i) =>
        resource("security.istio.io", "AuthorizationPolicy", `p${i}`, spec, "istio-system"),
      )
      .join("") +
      resource("networking.istio.io", "VirtualService", "web", {
        hosts: ["web", "a.example"],
        gateways: ["mesh", "edge"],
        http,
      }),
  );

/** As GatewayMesh.response(), with the subset instead of a response of the app's host. */
function textOf(outcome: Outcome): string | undefined {
  const part = outcome.is === "known" ? outcome.parts[0] : undefined;
  if (part?.kind === "passes") return part.to?.subset ?? "passes";
  if (part?.kind === "unroutable") return part.reason === "no route matches" ? "404" : "503";
  return part && "403";
}

interface Decision {
  readonly step: "access" | "route";
  readonly call: ReturnType<LastCall["take"]>;
  readonly live: string | undefined;
}
const seen = new Map<string | undefined, number>();

/** Replays the earlier call as recorded, as seen without the tap role, and as in a full record. */
function compare({ step, call, live }: Decision, next: Decision | undefined): void {
  if (
    !call ||
    !next?.live ||
    next.call?.group.connection.workload !== call.group.connection.workload
  )
    return;
  for (const { connection, calls } of [
    call.group,
    withoutTapData(call.group),
    { ...call.group, calls: [] },
  ]) {
    const recorded = calls[0]?.request ?? {};
    const outcome = next.call.host[step](connection, recorded);
    const predicted = textOf(outcome);
    seen.set(predicted, (seen.get(predicted) ?? 0) + 1);
    expect(predicted ?? next.live).toBe(next.live);
    const isUnaffected = effectsOf(call.host[step](connection, recorded), outcome).length === 0;
    if (isUnaffected && live)
      expect(next.live.replace("503", "404")).toBe(live.replace("503", "404"));
  }
}

test("replay never contradicts a live decision of a client's agent, a gateway or a workload", () => {
  const property = fc.property(
    config,
    config,
    fc.array(request, { minLength: 12, maxLength: 12 }),
    (first, second, requests) => {
      const world = new GatewayMesh(BASE, ["web-v1", "web-v2"]);
      const base = world.resources;
      const [edge, apps] = [
        new LastCall(world.mesh.client.plane),
        new LastCall(world.mesh.server.plane),
      ];
      /** The three decisions about each request. `live` is undefined if the request ended earlier. */
      const decisionsUnder = (one: typeof first) => {
        world.use([...base, ...documentsOf(one)]);
        return requests.flatMap(({ isExternal, text }) => {
          const status = (
            isExternal ? world.response(text) : world.responseWithin("shop", "web", text)
          ).slice(0, 3);
          const [sent, received] = [edge.take(), apps.take()];
          const routed = received?.group.connection.workload.slice(-2) ?? status;
          expect(sent).toBeDefined();
          return [
            { step: "access", call: sent, live: routed === "403" ? routed : "passes" },
            { step: "route", call: sent, live: routed === "403" ? undefined : routed },
            { step: "access", call: received, live: received && status.replace("200", "passes") },
          ] as const;
        });
      };
      const [before, after] = [decisionsUnder(first), decisionsUnder(second)];
      for (const [i, one] of before.entries()) compare(one, after[i]);
    },
  );
  fc.assert(property, { seed: 47, numRuns: RUNS });
  for (const one of ["passes", "403", "404", "503", "v1", "v2", undefined])
    expect(seen.get(one) ?? 0).toBeGreaterThan(RUNS);
});
