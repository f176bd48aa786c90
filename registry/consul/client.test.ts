// Tests the Consul client against a real Consul with ACLs and TLS.

import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createCsr, createRoot, issueCertificate, readCsr } from "../../agent/pki/x509.ts";
import { TestConsul } from "../../test/support/server/consul.ts";
import { CHECK_ID, ConsulNodes, type DesiredNode } from "../catalog/consul-nodes.ts";
import { openConsulClient } from "../store/open-consul.ts";
import { ConsulCatalogApi } from "./catalog-api.ts";
import { Cancel, ConsulClient, ConsulFailure, parseConsulUrl } from "./client.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-consul-client-"));
let consul: TestConsul;
let rootPem: string;
/** The root of a CA that signed nothing in this test. */
let otherRootPem: string;

beforeAll(async () => {
  const params = { trustDomain: "consul.test", nowMs: Date.now(), lifetimeMs: 3_600_000 };
  const root = await createRoot(params);
  rootPem = root.certificatePem;
  otherRootPem = (await createRoot(params)).certificatePem;
  const { csrPem, keyPem } = await createCsr("spiffe://consul.test/ns/a/sa/consul");
  const csr = await readCsr(csrPem);
  if (!csr.ok) throw new Error(csr.error);
  const { identity, publicKey } = csr.value;
  const names = { dns: ["localhost"], ips: ["127.0.0.1"] };
  const leaf = await issueCertificate(root, { identity, publicKey, ...names, ...params });
  const [certificate, key] = [join(directory, "crt"), join(directory, "key")];
  writeFileSync(certificate, leaf);
  writeFileSync(key, keyPem, { mode: 0o600 });
  consul = await TestConsul.start({ hasAcl: true, tls: { certificate, key } });
});
afterAll(async () => {
  await consul.stop();
  rmSync(directory, { recursive: true });
});

const as = (token?: string) =>
  new ConsulClient({ url: consul.url, credentials: () => ({ token }) });
const failureOf = async (work: Promise<unknown>): Promise<ConsulFailure> => {
  const cause = await work.then(
    () => new Error("it did not fail"),
    (failure: unknown) => failure,
  );
  if (cause instanceof ConsulFailure) return cause;
  throw cause;
};

test("HTTPS is verified against the given CA, and nothing is sent to an untrusted server", async () => {
  const token = consul.managementToken;
  const url = consul.httpsUrl;
  const trusting = new ConsulClient({ url, credentials: () => ({ token, caPem: rootPem }) });
  await trusting.putKey("tls/a", "1");
  expect((await trusting.getKey("tls/a")).value?.value).toBe("1");
  for (const caPem of [otherRootPem, undefined]) {
    const distrusting = new ConsulClient({ url, credentials: () => ({ token, caPem }) });
    const failure = await failureOf(distrusting.putKey("tls/b", "1"));
    expect(failure.is).toBe("unreachable");
    distrusting.close();
  }
  expect((await trusting.getKey("tls/b")).value).toBeUndefined();
  trusting.close();
});

test("replaced token and CA files take effect without a restart", async () => {
  const [tokenFile, caFile] = [join(directory, "token"), join(directory, "ca")];
  writeFileSync(tokenFile, "00000000-1111-2222-3333-444444444444", { mode: 0o600 });
  writeFileSync(caFile, otherRootPem);
  const client = openConsulClient({ url: consul.httpsUrl, tokenFile, caFile });
  expect((await failureOf(client.putKey("rotated", "1"))).is).toBe("unreachable");
  writeFileSync(caFile, rootPem);
  expect((await failureOf(client.putKey("rotated", "1"))).message).toContain("lacks permission");
  writeFileSync(tokenFile, "");
  expect((await failureOf(client.getKey("rotated"))).message).toContain(
    `${tokenFile} must contain`,
  );
  writeFileSync(tokenFile, consul.managementToken ?? "");
  await client.putKey("rotated", "1");
  client.close();
});

test("a service or node that the token may not write blocks no other, is named, and is retried", async () => {
  const rules = (
    more: string,
  ) => `node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }
    node "good" { policy = "write" } service "allowed" { policy = "write" } ${more}`;
  let token = await consul.tokenFor("partial", rules(""));
  const client = new ConsulClient({ url: consul.url, credentials: () => ({ token }) });
  const api = new ConsulCatalogApi(client);
  const nodes = new ConsulNodes(api);
  const nodeWith = (node: string, ...names: string[]): [string, DesiredNode] => [
    node,
    {
      node: { node, address: "10.0.0.1", nodeMeta: { ironmesh: "1" } },
      check: { checkId: CHECK_ID, name: "agent", status: "passing", output: "" },
      services: new Map(
        names.map((id) => [
          id,
          { id, service: id, address: "10.0.0.1", port: 80, tags: [], meta: {}, weight: 1 },
        ]),
      ),
    },
  ];
  const desired = new Map([nodeWith("bad", "allowed"), nodeWith("good", "denied", "allowed")]);
  const published = async () => (await api.servicesOn("good")).map(({ service }) => service).sort();
  expect(await nodes.write(desired, false, () => true)).toBe(true);
  expect(await published()).toEqual(["allowed"]);
  expect(nodes.rejections).toEqual([
    expect.stringMatching(/^cannot publish node bad: .*lacks permission/),
    expect.stringMatching(/^cannot publish service denied: .*lacks permission/),
  ]);
  token = await consul.tokenFor("wider", rules('service "denied" { policy = "write" }'));
  nodes.retryRejected();
  await nodes.write(desired, false, () => true);
  expect(await published()).toEqual(["allowed", "denied"]);
  expect(nodes.rejections).toHaveLength(1);
  client.close();
});

test("a token without permission fails as denied, and appears in no message", async () => {
  const token = await consul.tokenFor("reader", 'key_prefix "" { policy = "read" }');
  const reader = as(token);
  const unknownToken = as("00000000-1111-2222-3333-444444444444");
  const failures = [
    await failureOf(reader.putKey("a", "1")),
    await failureOf(reader.transact([{ verb: "cas", key: "a", value: "1", index: 0 }])),
    await failureOf(unknownToken.getKey("a")),
    await failureOf(as().getKey("a")),
  ];
  expect(failures.map(({ is }) => is)).toEqual(["refused", "refused", "refused", "refused"]);
  for (const { message, hint } of failures) {
    expect(message + hint).not.toContain(token);
    expect(hint).toContain("--consul-token-file");
  }
});

test("a compare-and-set with a wrong index writes nothing, and a successful one returns the new index", async () => {
  const client = as(consul.managementToken);
  const made = await client.transact([{ verb: "cas", key: "cas/a", value: "1", index: 0 }]);
  expect(made).toBeGreaterThan(0);
  const late = await client.transact([
    { verb: "set", key: "cas/b", value: "1" },
    { verb: "cas", key: "cas/a", value: "2", index: (made ?? 0) + 1 },
  ]);
  expect(late).toBeUndefined();
  expect((await client.getKey("cas/b")).value).toBeUndefined();
  expect((await client.getKey("cas/a")).value?.modifyIndex).toBe(made ?? -1);
});

test("one request reads several keys with the documented rights, and leaves out missing and longer ones", async () => {
  const client = as(await consul.tokenFor("many", 'key_prefix "many/" { policy = "write" }'));
  for (const name of ["a", "ab", "c"]) await client.putKey(`many/${name}`, `${name} ä`);
  const found = await client.getKeys(["many/c", "many/gone", "many/a"]);
  expect(Object.fromEntries(found)).toEqual({ "many/a": "a ä", "many/c": "c ä" });
  expect((await client.getKeys(["many/gone"])).size).toBe(0);
  const unknownToken = as("00000000-1111-2222-3333-444444444444");
  expect((await failureOf(unknownToken.getKeys(["many/a"]))).is).toBe("refused");
});

test("a blocking query returns at the next change, and can be cancelled", async () => {
  const client = as(consul.managementToken);
  await client.putKey("block", "1");
  const { index = 0 } = await client.getKey("block");
  const waiting = client.getKey("block", { index, cancel: new Cancel() });
  await client.putKey("block", "2");
  const response = await waiting;
  expect(response.value?.value).toBe("2");
  const cancel = new Cancel();
  const givenUp = failureOf(client.getKey("block", { index: response.index ?? 0, cancel }));
  cancel.cancel();
  expect((await givenUp).is).toBe("unreachable");
});

test("a lock belongs to one session, and a `delete` session's key is deleted when the session ends", async () => {
  const client = as(consul.managementToken);
  const options = { name: "test", ttlMs: 10_000, behavior: "delete" } as const;
  const [first, second] = [
    await client.createSession(options),
    await client.createSession(options),
  ];
  expect(await client.acquire("lock", "one", first)).toBe(true);
  expect(await client.acquire("lock", "two", second)).toBe(false);
  expect(await client.renewSession(first)).toBe(true);
  await client.destroySession(first);
  expect(await client.renewSession(first)).toBe(false);
  expect((await client.getKey("lock")).value).toBeUndefined();
  await client.destroySession(second);
});

test("Consul addresses with credentials, paths or other schemes are rejected", () => {
  expect(parseConsulUrl("https://[::1]:8501")).toEqual({
    hostname: "::1",
    port: 8501,
    protocol: "https:",
  });
  for (const text of [
    "consul:8500",
    "ftp://a",
    "http://u:p@a:1",
    "http://a/v1",
    "http://a/?token=b",
  ])
    expect(() => parseConsulUrl(text)).toThrow("--consul-address");
});
