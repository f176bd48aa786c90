// Tests the config server's Prometheus metrics and its HTTP service discovery of hosts.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { type CertificateResponse, METRICS_SERVER_NAME } from "#agent/api/session/session.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { addressBlocks } from "#agent/policy/match/address-block.ts";
import { ReportingMesh, TRUST_DOMAIN } from "#test/support/server/reporting-mesh.ts";
import { ServerMeter } from "./server-meter.ts";
import { type TargetGroup, targetsOf } from "./targets.ts";

let mesh: ReportingMesh;
beforeAll(async () => {
  mesh = await ReportingMesh.start();
  await mesh.join("north", "10.0.0.1", "web");
});
afterAll(() => mesh.close());

const get = (path: string, token = mesh.operatorToken) =>
  fetch(mesh.registry.url + path, {
    headers: { authorization: `Bearer ${token}` },
    tls: { ca: [...mesh.registry.trustBundle] },
  });

test("metrics and targets need an operator's token", async () => {
  for (const path of ["/metrics", "/v1/prometheus/targets"]) {
    expect((await get(path, "unknown")).status).toBe(401);
    expect((await mesh.requestAs("north", "GET", path)).status).toBe(401);
  }
});

test("only the host's own certificate gets the name of the metrics port, and only on request", async () => {
  const own = hostIdentity(TRUST_DOMAIN, "north");
  const hasName = async (identity: string, isForMetrics: boolean) => {
    const body = { csrs: [(await createCsr(identity)).csrPem], isForMetrics };
    const response = await mesh.requestAs<CertificateResponse>(
      "north",
      "POST",
      "/v1/certificates",
      body,
    );
    const leaf = new X509Certificate(response.body.issued[0]?.certificates[0] ?? "");
    return leaf.subjectAltName?.includes(METRICS_SERVER_NAME);
  };
  expect(await hasName(own, true)).toBe(true);
  expect(await hasName(own, false)).toBe(false);
  expect(await hasName(`spiffe://${TRUST_DOMAIN}/ns/default/sa/web`, true)).toBe(false);
});

test("the server counts validations, rejected CSRs, and requests by route pattern", async () => {
  await mesh.declare("north", "web");
  await mesh.request("POST", "/v1/apply", { documents: [{ kind: "Nonsense" }] });
  await mesh.requestAs("north", "POST", "/v1/certificates", { csrs: ["nonsense"] });
  await mesh.request("DELETE", "/v1/hosts/made-up");
  await mesh.request("GET", "/made-up");
  const text = await (await get("/metrics")).text();
  expect(text.split("\n")).toEqual(
    expect.arrayContaining([
      "galley_validation_passed 1",
      "galley_validation_failed 1",
      "citadel_server_csr_parsing_err_count 1",
      'pilot_total_xds_rejects{type="config"} 0',
      "pilot_services 1",
      "ironmesh_server_hosts 1",
      'ironmesh_server_requests_total{route="DELETE /v1/hosts/:name",code="404"} 1',
    ]),
  );
  expect(text).not.toContain("made-up");
});

test("a host stays a target without a session, and leaves the list when it is removed", async () => {
  const targets = async (query = "") =>
    ((await (await get(`/v1/prometheus/targets${query}`)).json()) as TargetGroup[]).flatMap(
      (one) => one.targets,
    );
  mesh.agent("north").socket.terminate();
  expect(await targets("?port=9100")).toEqual(["10.0.0.1:9100"]);
  for (const query of [
    "port=0",
    "port=1e3",
    "network=10.0.0.0/40",
    "prot=1",
    "path=metrics",
    "path=/a%3Fb",
  ])
    expect((await get(`/v1/prometheus/targets?${query}`)).status).toBe(400);
  await mesh.request("DELETE", "/v1/hosts/north?confirm=broken-calls");
  expect(await targets()).toEqual([]);
});

test("a target's address is the operator's label, else one in the requested network, else the first", () => {
  const host = (name: string, addresses: string[], labels = {}) => ({
    name,
    addresses,
    labels,
    serviceAccounts: [],
    areAddressesPinned: false,
    joinedAtMs: 0,
    memberSinceMs: 0,
  });
  const groups = targetsOf(
    [
      host("labelled", ["10.9.0.1"], { "ironmesh.dev/metrics-address": "mgmt.example.com" }),
      host("two", ["10.0.0.2", "10.9.0.2"], { "topology.kubernetes.io/zone": "a" }),
      host("six", ["fd00::3"]),
      host("off", ["10.9.0.4"], { "prometheus.io/scrape": "false" }),
      host("nowhere", []),
    ],
    { port: 1, path: "/metrics", network: addressBlocks(["10.9.0.0/16"]) },
  );
  expect(groups.flatMap((one) => one.targets)).toEqual([
    "mgmt.example.com:1",
    "10.9.0.2:1",
    "[fd00::3]:1",
  ]);
  expect(groups[1]?.labels).toMatchObject({
    instance: "two",
    __metrics_path__: "/metrics",
    __meta_ironmesh_label_topology_kubernetes_io_zone: "a",
  });
});

test("the push size metric does not reveal the length of a secret in the push", () => {
  const after = (bytes: number) => {
    const meter = new ServerMeter();
    meter.pushed(bytes, 1);
    return meter.families;
  };
  expect(after(2_310)).toEqual(after(2_350));
  expect(after(2_310)).not.toEqual(after(3_310));
});
