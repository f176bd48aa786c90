// Tests users' certificates and the endpoints of a service at a real server.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { generateKeyPairSync, X509Certificate } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { ForwardedService, UserCertificate } from "#agent/api/operator/port-forward.ts";
import { HOUR_MS, type RevocationsResponse } from "#agent/api/session/revocations.ts";
import { isRevoked } from "#agent/contracts/certificates/revoked-serials.ts";
import { readUser } from "#agent/io/user-certificate.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { GroupServer } from "#test/support/server/group-server.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-port-forward-"));
let server: GroupServer;
beforeAll(async () => {
  server = await GroupServer.start(directory);
  server.logIn();
});
afterAll(async () => {
  await server.close();
  rmSync(directory, { recursive: true });
});

async function createOperator(name: string, more = {}): Promise<string> {
  const body = { name, roles: ["port-forward"], ...more };
  return (await server.operate<{ token: string }>("POST", "/v1/operators", body)).body.token;
}

const newKey = () =>
  generateKeyPairSync("ec", { namedCurve: "P-256" }).publicKey.export({ format: "jwk" });

async function issue(operator: string, { x, y } = newKey()) {
  const path = "/v1/port-forward/certificates";
  const body = { publicKey: { x, y } };
  return (await apiRequest<UserCertificate>(server.registry, "POST", path, body, { operator }))
    .body;
}

async function isOnList({ certificatePem }: UserCertificate): Promise<boolean> {
  const { revocations } = (await server.operate<RevocationsResponse>("GET", "/v1/revocations"))
    .body;
  const ids = new Set(revocations.map(({ id }) => id));
  return isRevoked(new X509Certificate(certificatePem).serialNumber, ids);
}

test("a certificate names its operator, ends with its token, and has no chain to the root", async () => {
  const [long, short] = [
    await issue(await createOperator("ann")),
    await issue(await createOperator("bob", { ttlSeconds: 60 })),
  ];
  const leaf = new X509Certificate(long.certificatePem);
  expect(readUser(leaf, server.registry.trustBundle)).toEqual({ identity: "user:ann", groups: [] });
  expect(leaf.issuer).not.toContain("intermediate");
  expect(leaf.verify(new X509Certificate(server.registry.trustBundle[0] ?? "").publicKey)).toBe(
    false,
  );
  expect(Date.parse(leaf.validTo)).toBeLessThanOrEqual(Date.now() + 8 * HOUR_MS);
  expect([long.isRenewable, short.isRenewable]).toEqual([true, false]);
  const { validTo } = new X509Certificate(short.certificatePem);
  expect(Date.parse(validTo)).toBeLessThanOrEqual(Date.now() + 60_000);
});

test("a point that is not on the curve gets no certificate", async () => {
  const { x = "" } = newKey();
  expect((await issue(server.operator, { x, y: x })).error.code).toBe("invalid_key");
});

test("a replaced token loses all its certificates, also after a restart, and no others", async () => {
  const [old, other] = [await createOperator("cy"), await createOperator("di")];
  const [first, second, others] = [await issue(old), await issue(old), await issue(other)];
  await server.close();
  server = await GroupServer.start(directory);
  server.logIn();
  const next = await issue(await createOperator("cy", { replaces: true }));
  await eventually("the revocation", () => isOnList(first));
  expect(await Promise.all([second, others, next].map(isOnList))).toEqual([true, false, false]);
});

test("the role port-forward opens no dashboard", async () => {
  const token = await createOperator("eve");
  const response = await fetch(`${server.registry.url}/dashboard/login`, {
    method: "POST",
    headers: { origin: server.registry.url, "content-type": "application/json" },
    body: JSON.stringify({ token }),
    tls: { rejectUnauthorized: false },
  });
  expect(await response.text()).toContain("needs the role read");
});

test("a service's endpoints come with the gateways of their network that expose it", async () => {
  for (const [i, host] of ["web-1", "web-2"].entries())
    await server.join(
      await server.token({ host, group: undefined, address: `10.0.0.${i + 1}` }),
      host,
    );
  const workload = (name: string, host: string, spec: object, labels = {}) => ({
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata: { name, labels: { app: name, ...labels } },
    spec: { hosts: [host], serviceAccount: "web", ...spec },
  });
  const gateway = (labels = {}) =>
    workload("gate", "web-2", { process: { agent: true }, publicAddress: "192.0.2.1" }, labels);
  const ports = [
    { port: 443, targetPort: 8443, protocol: "HTTPS" },
    { port: 53, protocol: "UDP" },
  ];
  const services = ["db", "hidden"].map((name) => ({ name, ports }));
  const tls = {
    port: { number: 443, name: "tls", protocol: "TLS" },
    tls: { mode: "AUTO_PASSTHROUGH" },
  };
  const apply = async (...documents: object[]) =>
    expect(
      (await server.operate("POST", "/v1/apply?force=1&now=1", { documents })).body.error,
    ).toBeUndefined();
  await apply(workload("db", "web-1", { process: { user: "db" }, services }), gateway(), {
    apiVersion: "networking.istio.io/v1",
    kind: "Gateway",
    metadata: { name: "access" },
    spec: { selector: { app: "gate" }, servers: [{ ...tls, hosts: ["db.default.mesh"] }] },
  });
  const find = async (service: string, port = 443, namespace = "default", more = "") => {
    const path = `/v1/port-forward/endpoints?service=${service}&namespace=${namespace}&port=${port}${more}`;
    return (await server.operate<ForwardedService>("GET", path)).body;
  };
  expect(await find("db.default", 443, "other")).toMatchObject({
    isTls: true,
    endpoints: [
      {
        serverName: "8443.db.db.default.web-1.ironmesh",
        gateways: [{ address: "192.0.2.1", port: 443 }],
      },
    ],
  });
  expect((await find("db", 443, "other")).error.code).toBe("no_such_service");
  expect((await find("db", 53)).error.code).toBe("no_such_port");
  expect((await find("hidden")).error.code).toBe("no_gateway");
  const second = [{ name: "db", ports: [{ port: 443, targetPort: 8444, protocol: "HTTPS" }] }];
  await apply(workload("db-v2", "web-1", { process: { user: "db2" }, services: second }));
  const choose = (endpoint: string) => find("db", 443, "default", `&endpoint=${endpoint}`);
  expect((await choose("web-1/db-v2")).endpoints.map(({ serverName }) => serverName)).toEqual([
    "8444.db.db-v2.default.web-1.ironmesh",
  ]);
  expect((await choose("web-1")).error).toMatchObject({
    message: 'db.default.mesh has 2 endpoints at "web-1"',
    hint: "give --endpoint one of web-1/db:8443, web-1/db-v2:8444",
  });
  expect((await choose("web-2")).error.message).toBe('db.default.mesh has no endpoints at "web-2"');
  // A writer of another namespace can declare a service of the same name.
  const ports2 = [{ port: 443, targetPort: 9443 }];
  const twin = workload("db", "web-1", {
    process: { user: "x" },
    services: [{ name: "db", ports: ports2 }],
  });
  await apply({ ...twin, metadata: { name: "db", namespace: "a" } });
  expect((await find("db.service.consul")).service).toBe("db.default.mesh");
  expect((await find("db", 443, "a")).error.code).toBe("no_endpoint"); // web-1 lacks that grant
  await apply(gateway({ "topology.istio.io/network": "north" }));
  expect((await find("db")).error.code).toBe("no_gateway");
});
