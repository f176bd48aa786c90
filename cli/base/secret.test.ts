// Tests `meshctl resource secret` against a real server. Only the hosts that need a certificate receive its
// private key.
import { afterAll, beforeAll, beforeEach, expect, spyOn, test } from "bun:test";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { HostCredential } from "#agent/api/session/credentials.ts";
import type { ServerMessage } from "#agent/api/session/session.ts";
import { ANNOUNCED } from "#agent/policy/fail-closed/enforced-fields.ts";
import { Mesh } from "#registry/changes/mesh.ts";
import { meshctl as runMeshctl } from "#test/support/base/cli-terminal.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-secret-"));
const env = { IRONMESH_CONFIG: join(directory, "contexts.json") };
const meshctl = (...words: string[]) => runMeshctl(words, { env });
const file = (name: string, text: string): string => {
  writeFileSync(join(directory, name), text);
  return join(directory, name);
};
const DAY = 86_400_000;
const ca = await testCa();
const leaf = await testLeaf(ca, ["shop.example.com"], 60 * DAY);
const secretKey = leaf.keyPem.split("\n")[2] ?? "";
const pem = { cert: leaf.certificates.join("\n"), key: leaf.keyPem };
const files = ["--cert", file("cert.pem", pem.cert), "--key", file("key.pem", pem.key)];

const gatewayWorkload = {
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name: "edge", namespace: "default", labels: { istio: "ingressgateway" } },
  spec: { hosts: ["edge-1", "ungranted"], serviceAccount: "edge", process: { agent: true } },
};
const gateway = (credentialName: string) => ({
  apiVersion: "networking.istio.io/v1",
  kind: "Gateway",
  metadata: { name: "public", namespace: "default" },
  spec: {
    selector: { istio: "ingressgateway" },
    servers: [
      {
        port: { number: 443, name: "https", protocol: "HTTPS" },
        hosts: ["shop.example.com"],
        tls: { mode: "MUTUAL", credentialName },
      },
    ],
  },
});

let mesh: ReportingMesh;
/** The secrets that each host last received over its session. */
const received = new Map<string, readonly HostCredential[]>();

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  const { url, caSha256, operatorTokenFile } = mesh.registry;
  await meshctl("auth", "login", url, "--ca-sha256", caSha256, "--token-file", operatorTokenFile);
  for (const [host, address, account] of [
    ["edge-1", "10.0.0.1", "edge"],
    ["ungranted", "10.0.0.2", "web"],
    ["inner", "10.0.0.3", "web"],
  ] as const) {
    await mesh.joinAs(host, address, { capabilities: ANNOUNCED }, account);
    mesh.agent(host).socket.on("message", (data) => {
      const message = JSON.parse(String(data)) as ServerMessage;
      if (message.type === "credentials") received.set(host, message.credentials);
    });
  }
  await mesh.apply([gatewayWorkload, gateway("shop")]);
});
afterAll(async () => {
  await mesh.close();
  rmSync(directory, { recursive: true });
});
beforeEach(() => received.clear());

const namesAt = async (host: string): Promise<string[] | undefined> => {
  await mesh.flush("edge-1");
  await mesh.flush(host);
  return received.get(host)?.map(({ name }) => name);
};

test("only hosts that serve a Gateway naming the secret receive it and its replacement", async () => {
  const created = await meshctl("resource", "secret", "create", "shop", ...files);
  expect(created.out).toBe("secret shop is created, for edge-1");
  await eventually("it has come", async () => (await namesAt("edge-1"))?.length === 1);
  expect(await namesAt("edge-1")).toEqual(["shop"]);
  expect(received.get("edge-1")?.[0]?.pair).toContain(secretKey);
  for (const host of ["ungranted", "inner"]) expect(await namesAt(host)).toBeUndefined();
  received.clear();
  const replaced = await meshctl("resource", "secret", "create", "shop", ...files);
  expect(replaced.out).toBe("secret shop is replaced, for edge-1");
  await eventually("its successor has come", async () => (await namesAt("edge-1"))?.length === 1);
  expect(await namesAt("edge-1")).toEqual(["shop"]);
});

test("Kubernetes Secrets are imported as printed, including Istio's -cacert secret", async () => {
  const base64 = (text: string): string => Buffer.from(text).toString("base64");
  const secret = (name: string, data: object) => ({
    apiVersion: "v1",
    kind: "Secret",
    metadata: { name, namespace: "istio-system" },
    data,
  });
  const list = {
    kind: "List",
    items: [
      secret("shop", { "tls.crt": base64(pem.cert), "tls.key": base64(pem.key) }),
      secret("shop-cacert", { cacert: base64(ca.pem) }),
    ],
  };
  const { exitCode, out } = await runMeshctl(["resource", "secret", "create", "-f", "-"], {
    env,
    stdin: JSON.stringify(list),
  });
  expect([exitCode, out.split("\n").length]).toEqual([0, 2]);
  // The server sends each secret separately.
  await eventually("both have come", async () => (await namesAt("edge-1"))?.length === 2);
  expect(await namesAt("edge-1")).toEqual(["shop", "shop-cacert"]);
  const revoked = secret("shop", { ...list.items[0]?.data, "ca.crl": "" });
  const refused = await runMeshctl(["resource", "secret", "create", "-f", "-"], {
    env,
    stdin: JSON.stringify(revoked),
  });
  expect([refused.exitCode, refused.err]).toEqual([2, expect.stringContaining("caCrl")]);
});

test("CA certificates are imported from a Kubernetes ConfigMap in plain text", async () => {
  const map = (name: string, data: object) => ({
    apiVersion: "v1",
    kind: "ConfigMap",
    metadata: { name },
    data,
  });
  const create = (...items: readonly object[]) =>
    runMeshctl(["resource", "secret", "create", "-f", "-"], {
      env,
      stdin: JSON.stringify({ kind: "List", items }),
    });
  const given = await create(map("other", { a: "b" }), map("clients", { "ca.crt": ca.pem }));
  expect([given.exitCode, given.out]).toEqual([0, expect.stringContaining("secret clients is ")]);
  const none = await create(map("other", { a: "b" }));
  expect([none.exitCode, none.err]).toEqual([
    1,
    expect.stringContaining("no ConfigMap with ca.crt"),
  ]);
});

test("no listing, resource, audit entry or server database contains a private key", async () => {
  await meshctl("resource", "secret", "create", "shop", ...files);
  const listed = await meshctl("resource", "secret", "list");
  expect(listed.out).toMatch(/^shop +shop\.example\.com +test root +60d +edge-1 +/m);
  const audit = await meshctl("auth", "audit");
  expect(audit.out).toMatch(/replace secret shop/);
  const outputs = [
    await meshctl("resource", "secret", "list", "-o", "json"),
    await meshctl("get", "all", "-o", "json"),
    await meshctl("status", "-o", "json"),
    audit,
  ];
  for (const { out } of outputs) expect(out).not.toContain(secretKey);
  const stateDir = join(mesh.registry.operatorTokenFile, "..");
  for (const name of readdirSync(stateDir, { recursive: true, encoding: "utf8" }))
    if (/\.(?:db|sqlite|wal)|-wal$/.test(name))
      expect(readFileSync(join(stateDir, name)).includes(secretKey)).toBe(false);
});

test("status warns of a certificate in the last quarter of its lifetime, unless no host uses it", async () => {
  expect((await meshctl("status")).err).toBe("");
  const short = await testLeaf(ca, ["shop.example.com"], DAY / 96); // issued an hour ago
  const soon = [
    ...["--cert", file("soon.pem", short.certificates.join(""))],
    ...["--key", file("soon.key", short.keyPem)],
  ];
  await meshctl("resource", "secret", "create", "unused", ...soon);
  expect((await meshctl("status")).err).toBe("");
  await meshctl("resource", "secret", "create", "shop", ...soon);
  expect((await meshctl("status")).err).toContain(
    "warning: secret shop: its certificate expires at 2",
  );
});

test("a certificate for another name replaces one in use only with a confirmation", async () => {
  await meshctl("resource", "secret", "create", "shop", ...files);
  const other = await testLeaf(ca, ["blog.example.com"], 60 * DAY);
  const body = { certificate: other.certificates.join(""), key: other.keyPem };
  const create = ["resource", "secret", "create", "shop"];
  const wrong = [
    ...create,
    "--cert",
    file("b.pem", body.certificate),
    "--key",
    file("b.key", body.key),
  ];
  const order = "resource secret order shop --host blog.example.com --agree-to-terms".split(" ");
  for (const command of [wrong, [...wrong, "--confirm", "prune"], order]) {
    const { exitCode, err } = await meshctl(...command);
    expect(exitCode).toBe(1);
    expect(err).toMatch(
      /^fails the TLS handshakes of Gateway default\/public \(secret shop: the certificate is not valid for shop.example.com\)\n.*nothing was changed: this change breaks live calls\n.*add --confirm broken-calls$/,
    );
  }
  expect((await mesh.request("PUT", "/v1/secrets/shop", body)).status).toBe(409);
  expect((await meshctl("resource", "secret", "list")).out).toMatch(/^shop +shop\.example/m);
  expect((await meshctl(...wrong, "--confirm", "broken-calls")).exitCode).toBe(0);
  expect((await meshctl(...create, ...files)).exitCode).toBe(0);
});

test("a deletion is checked against the secret that another server has just stored", async () => {
  const put = (body: object) => mesh.request("PUT", "/v1/secrets/shop?confirm=broken-calls", body);
  await mesh.request("DELETE", "/v1/secrets/shop?confirm=broken-calls");
  const { changeAccess } = Mesh.prototype;
  using commit = spyOn(Mesh.prototype, "changeAccess");
  commit.mockImplementationOnce(async function (this: Mesh, compute) {
    expect((await put({ certificate: pem.cert, key: pem.key })).status).toBe(200);
    return changeAccess.call(this, compute);
  } as Mesh["changeAccess"]);
  const { exitCode, err } = await meshctl("resource", "secret", "delete", "shop");
  expect([exitCode, err]).toEqual([1, expect.stringContaining("it has no certificate")]);
});

test("hosts drop a secret that is deleted or that no Gateway names any more", async () => {
  await meshctl("resource", "secret", "create", "shop", ...files);
  // The server sends credentials after the version that needs them.
  const untilIt = (has: boolean): Promise<true> =>
    eventually(
      `edge-1 ${has ? "has" : "gave up"} it`,
      async () => (await namesAt("edge-1"))?.includes("shop") === has,
    );
  await mesh.apply([gateway("other")]);
  await untilIt(false);
  await mesh.apply([gateway("shop")]);
  await untilIt(true);
  expect(await meshctl("resource", "secret", "delete", "shop")).toMatchObject({
    exitCode: 1,
    err: expect.stringContaining("fails the TLS handshakes of Gateway default/public"),
  });
  expect((await meshctl("resource", "secret", "delete", "shop", "--yes")).exitCode).toBe(0);
  await untilIt(false);
  const again = await meshctl("resource", "secret", "delete", "shop");
  expect([again.exitCode, again.err]).toEqual([
    1,
    expect.stringContaining("meshctl resource secret list"),
  ]);
});
