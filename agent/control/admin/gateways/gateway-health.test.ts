// Tests the readiness and the warnings of gateways, from compiled resources and in virtual time.
import { beforeEach, expect, test } from "bun:test";
import { gatewayReport } from "#agent/api/messages/gateway-report.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import type { CredentialState } from "#agent/base/net/tls-settings.ts";
import type { UnboundPort } from "#agent/control/supervisor/thread-queries.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { compileFor, GATEWAY_WORKLOAD, readAll } from "#test/support/gateway/gateway-mesh.ts";
import { GatewayHealth } from "./gateway-health.ts";
import { type MeshCertificate, sourceOf } from "./gateway-problems.ts";

const https = (name: string, host = `${name}.example.com`) =>
  `{port: {number: 443, name: ${name}, protocol: HTTPS}, hosts: ["${host}"], tls: {mode: SIMPLE, credentialName: ${name}}}`;
const REDIRECT = `{port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"], tls: {httpsRedirect: true}}`;
const EGRESS = `{port: {number: 443, name: out, protocol: HTTPS}, hosts: ["*"], tls: {mode: ISTIO_MUTUAL}}`;
const resource = (kind: string, spec: string, group = "networking.istio.io") =>
  `{apiVersion: ${group}/v1, kind: ${kind}, metadata: {name: public}, spec: ${spec}}\n---\n`;
const gateway = (...servers: string[]) => resource("Gateway", `{servers: [${servers}]}`);
const ROUTE = resource(
  "VirtualService",
  `{hosts: ["*"], gateways: [public], http: [{directResponse: {status: 200}}]}`,
);
const SHOP = "Gateway default/public port 443 host shop.example.com";
const EDGE = "Workload istio-system/edge";
const FAR_MS = 4e12;
const usable = (name: string, dates = {}): CredentialState => ({
  is: "usable",
  certificates: [{ names: [name], notBeforeMs: 0, notAfterMs: FAR_MS, ...dates }],
});

let clock: VirtualClock;
let health: GatewayHealth;
let files: Map<string, CredentialState>;
let ordered: Set<string>;
let identities: MeshCertificate[];
let unboundUdp: UnboundPort[];
beforeEach(() => {
  clock = new VirtualClock();
  files = new Map([["shop", usable("*.example.com")]]);
  ordered = new Set();
  unboundUdp = [];
  health = new GatewayHealth({
    clock,
    timers: clock,
    log: SILENT_LOG,
    certificates: () => identities,
    ordered: () => ordered,
    inspect: async (settings) => ({
      credentials: settings
        .flatMap(({ credentials }) => credentials.map(sourceOf))
        .map((name) => files.get(name) ?? { is: "missing", file: `/${name}/tls.crt` }),
      unboundTcp: [],
      unboundUdp,
    }),
  });
});

async function pass(ms: number): Promise<void> {
  for (let passed = 0; passed <= ms; passed += 100) {
    clock.pass(100);
    await new Promise(setImmediate);
  }
}
async function apply(yaml: string, ms = 1_000): Promise<void> {
  const { snapshot } = compileFor("edge", { edge: "10.0.0.1" }, readAll(GATEWAY_WORKLOAD + yaml));
  identities = snapshot.workloads.map(({ identity }) => ({ identity, notAfterMs: FAR_MS }));
  health.activated(snapshot);
  await pass(ms);
  for (const report of health.reports) gatewayReport.parse(report);
}
const state = (): string[] => [
  health.notReadyReason === undefined ? "ready" : "not ready",
  ...health.warnings.map(
    ({ code, unavailable = "no outage" }) => `${code.replace("gateway_", "")}: ${unavailable}`,
  ),
];

test.each<[string, string, CredentialState]>([
  ["missing", "not ready", { is: "missing", file: "tls.key" }],
  ["unusable", "not ready", { is: "unusable", reason: "x".repeat(2_000) }],
  ["expired", "not ready", usable("shop.example.com", { notAfterMs: 1 })],
  ["expired", "not ready", usable("shop.example.com", { notBeforeMs: FAR_MS })],
  ["missing", "ready", { ...usable("shop.example.com"), is: "missing", file: "tls.key" }],
  ["missing", "not ready", { ...usable("other.org"), is: "missing", file: "tls.key" }],
])(
  "with the cause certificate_%s at its only site, a gateway is %s",
  async (cause, readiness, file) => {
    files.set("shop", file);
    await apply(gateway(REDIRECT, https("shop")) + ROUTE);
    expect(state()).toEqual([readiness, `certificate_${cause}: ${SHOP}`]);
  },
);

test("one broken site among many leaves a gateway ready, and is found at once if it is new", async () => {
  const names = Array.from({ length: 100 }, (_, index) => `site${index}`);
  for (const name of names) files.set(name, usable("*.example.com"));
  const sites = names.map((name) => https(name));
  await apply(gateway(...sites) + ROUTE);
  expect(state()).toEqual(["ready"]);
  await apply(gateway(...sites, https("shpo", "shop.example.com")) + ROUTE);
  expect(state()).toEqual(["ready", `certificate_missing: ${SHOP}`]);
});

test("a certificate that arrives just after its snapshot causes no warning", async () => {
  await apply(gateway(https("late")) + ROUTE, 100);
  expect(health.warnings).toEqual([]);
  files.set("late", usable("late.example.com"));
  await pass(500);
  expect(state()).toEqual(["ready"]);
});

test("a gateway is ready for the HTTP-01 challenge of its first certificate", async () => {
  await apply(gateway(REDIRECT, https("new")) + ROUTE);
  ordered.add("new");
  await pass(2_000);
  expect(state()).toEqual(["ready", "certificate_pending: no outage"]);
});

test("missing routes and listeners are an outage only if the gateway had them", async () => {
  await apply("");
  expect(state()).toEqual(["not ready", "no_listeners: no outage"]);
  await apply(gateway(https("shop")));
  expect(state()).toEqual(["not ready", "no_routes: no outage"]);
  await apply(gateway(https("shop")) + ROUTE);
  expect(state()).toEqual(["ready"]);
  await apply(gateway(https("shop")));
  expect(state()).toEqual(["not ready", `no_routes: ${SHOP}`]);
  await apply("");
  expect(state()).toEqual(["not ready", `no_listeners: ${EDGE}`]);
});

test.each([{ isRevoked: true }, { notAfterMs: 1 }, { identity: "other" }] as const)(
  "an egress gateway cannot serve with the mesh certificate %j",
  async (change) => {
    await apply(gateway(EGRESS) + ROUTE);
    expect(state()).toEqual(["ready"]);
    identities = identities.map((own) => ({ ...own, ...change }));
    await pass(2_000);
    expect(state()).toEqual(["not ready", `identity_invalid: ${EDGE}`]);
  },
);

test("a UDP port in use does not affect the TCP listener with its number", async () => {
  unboundUdp = [{ address: "0.0.0.0", port: 443, code: "EADDRINUSE" }];
  const udp = resource(
    "Gateway",
    "{gatewayClassName: ironmesh, listeners: [{name: quic, port: 443, protocol: UDP}]}",
    "gateway.networking.k8s.io",
  );
  await apply(gateway(https("shop")) + ROUTE + udp);
  expect(state()).toEqual([
    "ready",
    "port_unavailable: Gateway default/public port 443/udp",
    "no_routes: no outage",
  ]);
});

test("a mismatch is an outage only if the certificate matched before", async () => {
  const stateWith = async (name: string) => {
    files.set("shop", usable(name));
    await apply(gateway(https("shop")) + ROUTE);
    return state();
  };
  expect(await stateWith("*.com")).toEqual(["ready", "certificate_mismatch: no outage"]);
  expect(await stateWith("shop.example.com")).toEqual(["ready"]);
  expect(await stateWith("*.com")).toEqual(["ready", `certificate_mismatch: ${SHOP}`]);
});

test("a successor can wait for the first check", async () => {
  const applied = apply(gateway(https("shop")) + ROUTE, 0);
  expect(state()).toEqual(["not ready"]);
  await health.checked();
  expect(state()).toEqual(["ready"]);
  await applied;
});
