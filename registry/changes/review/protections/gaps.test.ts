// Tests which new resources count as a protection without effect.
import { expect, test } from "bun:test";
import { WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import { GATEWAY_WORKLOAD } from "#test/support/gateway/gateway-mesh.ts";
import {
  ANN,
  APP,
  allow,
  DB,
  deny,
  from,
  networking,
  own,
  parseAll,
  reviewOf,
  SETTINGS,
  STRICT,
  security,
} from "#test/support/policy/reviewed-change.ts";
import { atHosts, findGaps } from "./gaps.ts";
import { MeshCoverage } from "./mesh-coverage.ts";

const gaps = async (before: readonly string[], after: readonly string[]) =>
  ((await reviewOf(before, after)).ineffective ?? []).map(({ message }) => message);
const to = (operation: string) => `{to: [{operation: {${operation}}}]}`;
const when = (key: string) => `{when: [{key: "${key}", values: [a]}]}`;
const mtls = (name: string, selector = "") =>
  security("PeerAuthentication", name, `${selector}mtls: {mode: STRICT}`);
const AUTO = DB.replace(", protocol: HTTP", "");
const LIMIT = own("RateLimit", "l", "limits: [{name: a, requests: 1}]");
const TOKENS = security("RequestAuthentication", "r", "jwtRules: [{issuer: 'https://a.test'}]");
const GATEWAY = networking(
  "Gateway",
  "g",
  'selector: {istio: ingressgateway}, servers: [{port: {number: 80, name: a, protocol: HTTP}, hosts: ["*"]}]',
);
const API = networking(
  "ServiceEntry",
  "api",
  "hosts: [api.test], resolution: DNS, ports: [{number: 80, name: http, protocol: HTTP}]",
);
const SIMPLE = "trafficPolicy: {tls: {mode: SIMPLE}}";
const rule = (spec: string, name = "r") => networking("DestinationRule", name, spec);
const atPort = (port: number) =>
  `trafficPolicy: {portLevelSettings: [{port: {number: ${port}}, tls: {mode: SIMPLE}}]}`;
const OPAQUE = "does not apply to connections that do not begin with HTTP at port 80 of default/db";

test.each<[string, string[], string]>([
  ["selects no workload (app=bd, with a port)", [DB], deny("{}").replace("app: db", "app: bd")],
  ["selects no workload (app=db, with a port)", [DB.replace(/, services.*\]/, "")], deny("{}")],
  [
    "selects no workload (bd)",
    [DB],
    deny("{}").replace(APP, "targetRefs: [{kind: Service, name: db}, {kind: Service, name: bd}]"),
  ],
  ["selects no workload (namespace defualt)", [DB], mtls("p, namespace: defualt")],
  ["selects no workload (app=db)", [DB], mtls("p, namespace: istio-system", `${APP}, `)],
  ["is ignored where PeerAuthentication default/a applies", [DB, mtls("a")], mtls("b")],
  ["is ignored where PeerAuthentication default/strict", [DB, STRICT], mtls("z", `${APP}, `)],
  [
    "is ignored where Sidecar default/a",
    [DB, networking("Sidecar", "a", "egress: [{hosts: ['*/*']}]")],
    networking("Sidecar", "b", "outboundTrafficPolicy: {}"),
  ],
  [
    "is ignored where Sidecar default/a",
    [DB, networking("Sidecar", "a", "egress: [{hosts: ['*/*']}]")],
    networking("Sidecar", "b", "egress: [{hosts: [./db]}]"),
  ],
  ["match literally: /admin/.*", [DB], deny(to('paths: ["/admin/.*"]'))],
  ["match literally: /a|/b", [DB], allow(to('notPaths: ["/a|/b"]'))],
  ["names ports that no selected workload has", [DB], deny(to('ports: ["81"]'))],
  ["keeps none of them out: default/bd", [DB], deny(from("serviceAccounts: [db, bd]"))],
  ["keeps none of them out: default/ann", [DB], deny(from(ANN))],
  ["keeps none of them out: defualt", [DB], allow(from("notNamespaces: [defualt]"))],
  ["no call to apj.test gets", [API], rule(`host: apj.test, ${SIMPLE}`)],
  ["no call to *.tset gets", [API], rule(`host: "*.tset", ${SIMPLE}`)],
  ["no call to bd.default.mesh gets", [DB], rule(`host: bd, ${SIMPLE}`)],
  ["no call to api.test gets", [API], rule(`host: api.test, ${atPort(443)}`)],
  [
    "no call to api.test gets",
    [API, DB],
    rule(`host: api.test, workloadSelector: {matchLabels: {app: bd}}, ${SIMPLE}`),
  ],
  [
    "no call to api.test gets",
    [API, rule("host: api.test, trafficPolicy: {loadBalancer: {simple: RANDOM}}", "a")],
    rule(`host: api.test, ${SIMPLE}`),
  ],
  [OPAQUE, [AUTO], LIMIT],
  [OPAQUE, [AUTO], own("BodyLimit", "l", "maxSize: 1Mi")],
  [OPAQUE, [LIMIT], AUTO],
  ["no token is verified at default/db", [DB], deny(when("request.auth.claims[role]"))],
  ["no port of default/db has an SNI", [DB], deny(when("connection.sni"))],
  [
    "removes from outside requests",
    [GATEWAY_WORKLOAD, GATEWAY],
    security(
      "AuthorizationPolicy",
      "d, namespace: istio-system",
      `action: DENY, rules: [${when("request.headers[X-Real-IP]")}]`,
    ),
  ],
])("a gap is reported: %s", async (text, mesh, added) => {
  expect(await gaps(mesh, [...mesh, added])).toEqual([expect.stringContaining(text)]);
  const unrelated = own(
    "Workload",
    "x, namespace: x",
    "hosts: [x], serviceAccount: x, process: {uid: 1}",
  );
  expect(await gaps([...mesh, added], [...mesh, added, unrelated])).toEqual([]);
});

test.each<[string[], string]>([
  [[], mtls("p, namespace: istio-system")],
  [[DB, mtls("a")], STRICT],
  [[DB], deny(to('paths: ["/admin/*", "*.php", "/a/{*}/b", "/a/{**}"]'))],
  [[DB], deny(`${from("namespaces: [default]")}, ${from("serviceAccounts: [db]")}`)],
  [
    [DB],
    deny(from('principals: ["*/sa/x", other.test/ns/a/sa/b, mesh/ns/ironmesh-system/sa/host.a]')),
  ],
  [[DB], deny(from("notServiceAccounts: [later]"))],
  [[API], rule(`host: api.test, ${atPort(80)}`)],
  [[API], rule(`host: "*.test", exportTo: [shop], subsets: [{name: a, ${SIMPLE}}]`)],
  [[API.replace("[api.test], resolution: DNS", '["*.test"]')], rule(`host: api.test, ${SIMPLE}`)],
  [[API, DB], rule(`host: api.test, workloadSelector: {matchLabels: {app: db}}, ${SIMPLE}`)],
  [
    [],
    rule(
      'host: "*.local", trafficPolicy: {tls: {mode: ISTIO_MUTUAL}}',
      "r, namespace: istio-system",
    ),
  ],
  [[DB], LIMIT],
  [[AUTO, allow(from(ANN, "methods: [GET]"))], LIMIT],
  [[DB, TOKENS], deny(when("request.auth.claims[role]"))],
  [[DB.replace("HTTP", "TLS")], deny(when("connection.sni"))],
])("a protection with an effect has no gap: %#", async (mesh, added) => {
  expect(await gaps(mesh, [...mesh, added])).toEqual([]);
});

test("a policy that loses its last workload has a gap, and one with another workload has none", async () => {
  const [moved, twin] = [DB.replace("app: db", "app: x"), DB.replace("name: db,", "name: twin,")];
  expect(await gaps([DB, STRICT], [moved, STRICT])).toHaveLength(1);
  expect(await gaps([DB, twin, STRICT], [moved, twin, STRICT])).toEqual([]);
});

test("a DENY has a gap once the last Workload with its account is deleted", async () => {
  const client = own("Workload", "ann", "hosts: [x], serviceAccount: ann, process: {uid: 1}");
  const policy = deny(from(ANN));
  expect(await gaps([DB, client, policy], [DB, policy])).toHaveLength(1);
});

test("a rule may set TLS for a discovered service", async () => {
  const discovered = [{ name: "legacy", protocol: "", endpoints: [] }];
  const added = [rule(`host: legacy, ${SIMPLE}`)];
  expect((await reviewOf([], added, {}, { discovered })).ineffective).toBeUndefined();
});

test("the server's --outbound-policy has a gap at each host without --mode all", async () => {
  const settings = { ...SETTINGS, outboundPolicy: "registry_only" } as const;
  const found = async (documents: readonly string[], hosts: readonly string[]) => {
    const mesh = new MeshCoverage(parseAll(documents), settings, new WorkMeter(1e6, 1e6));
    return atHosts(await findGaps(mesh, [], []), hosts).map(({ place, hint }) => [place, hint]);
  };
  expect(await found([DB], ["vm1"])).toEqual([
    ["--outbound-policy", expect.stringContaining("run the agents of vm1 with `--mode all`")],
  ]);
  expect(await found([DB], [])).toEqual([]);
  const open = "outboundTrafficPolicy: {mode: ALLOW_ANY}";
  expect(await found([own("MeshConfig", "mesh, namespace: istio-system", open)], ["vm1"])).toEqual(
    [],
  );
});
