// Tests the Consul client against a real Consul with ACLs and TLS.

import { expect } from "bun:test";
import { once } from "node:events";
import { chmodSync, copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { ConsulAccess } from "#agent/io/consul/access.ts";
import { ConsulFailure } from "#agent/io/consul/failure.ts";
import { CHECK_ID, ConsulNodes, type DesiredNode } from "#registry/catalog/consul-nodes.ts";
import { openConsulClient } from "#registry/store/open-consul.ts";
import { skipFileIf } from "#test/support/base/skip-file.ts";
import { consulCertificate } from "#test/support/security/consul-certificates.ts";
import { lacksOpenssl, opensslCa } from "#test/support/security/openssl-ca.ts";
import { lacksConsul, TestConsul } from "#test/support/server/consul.ts";
import { ConsulCatalogApi } from "./catalog-api.ts";
import { ConsulClient } from "./client.ts";
import { RELOAD_INTERVAL_MS, ROTATION_GRACE_MS, reloadingCredentials } from "./credentials.ts";

const { afterAll, beforeAll, test } = skipFileIf(lacksConsul() || lacksOpenssl());
const directory = mkdtempSync(join(tmpdir(), "ironmesh-consul-client-"));
let consul: TestConsul;
type Files = ReturnType<typeof consulCertificate>;
let ca: string;
let valid: Files;
let expired: Files;
/** From a CA that Consul does not know. */
let foreign: Files;

beforeAll(async () => {
  ca = opensslCa(directory);
  expired = consulCertificate(ca, { days: 0 });
  valid = consulCertificate(ca);
  foreign = consulCertificate(opensslCa(directory));
  const tls = { certificate: valid.certFile, key: valid.keyFile, clientCa: valid.caFile };
  consul = await TestConsul.start({ hasAcl: true, tls });
});
afterAll(async () => {
  await consul.stop();
  rmSync(directory, { recursive: true });
});

test("an idle blocking query ends before the write timeout of Consul 1.22.4, 30 s", async () => {
  const response = Promise.withResolvers<string>();
  const server = createServer(({ url = "" }, reply) => {
    response.resolve(url);
    reply.end("[]");
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const client = new ConsulClient({ url });
  await client.getKey("a", { index: 1, signal: new AbortController().signal });
  client.close();
  server.close();
  const wait = new URL(await response.promise, url).searchParams.get("wait") ?? "";
  expect(Number.parseInt(wait, 10) * (1 + 1 / 16)).toBeLessThan(28);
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

async function write(key: string, changes: Partial<ConsulAccess>): Promise<void> {
  const client = openConsulClient({
    url: consul.httpsUrl,
    token: consul.managementToken,
    ...valid,
    ...changes,
  });
  await client.putKey(key, "1").finally(() => client.close());
}

test("the client connects with a certificate from an intermediate CA, with a server name, and over a unix socket", async () => {
  await write("tls/a", consulCertificate(opensslCa(directory, ca), { key: "RSA" }));
  await write("tls/b", { serverName: "server.dc1.consul" });
  await write("tls/c", { serverName: "127.0.0.1" });
  await write("tls/d", { url: consul.unixUrl });
  const both = join(directory, "key-and-certificate");
  writeFileSync(both, `${readFileSync(valid.keyFile)}${readFileSync(valid.certFile)}`, {
    mode: 0o600,
  });
  await write("tls/e", { certFile: both, keyFile: both });
  expect(await as(consul.managementToken).keysBelow("tls/")).toHaveLength(5);
});

test("each failure of TLS or of the token names its cause and its remedy, and writes nothing", async () => {
  const serverOnly = consulCertificate(ca, { extensions: { extendedKeyUsage: "serverAuth" } });
  const exposed = consulCertificate(ca);
  chmodSync(exposed.keyFile, 0o644);
  const cases: readonly [Partial<ConsulAccess>, RegExp][] = [
    [{ certFile: undefined, keyFile: undefined }, /requires a client cert.*--consul-cert-file/],
    [{ ...foreign, caFile: valid.caFile }, /rejects the client certificate from .*ca_file/],
    [serverOnly, /rejects the client certificate from .*clientAuth/],
    [expired, /rejects the client certificate, which expired on/],
    [{ caFile: foreign.caFile }, /not trusted.*--consul-ca-file/],
    [{ caFile: undefined }, /not trusted.*--consul-ca-file/],
    [{ serverName: "other.test" }, /another name.*--consul-tls-server-name/],
    [{ serverName: "127.0.0.2" }, /another name/],
    [{ url: consul.url.replace("http", "https") }, /does not use TLS/],
    [{ url: consul.httpsUrl.replace("https", "http") }, /this port uses TLS/],
    [{ keyFile: foreign.keyFile }, /does not belong to the certificate/],
    [{ keyFile: valid.certFile }, /contains no unencrypted private key/],
    [{ caFile: valid.keyFile }, /contains no certificate/],
    [{ certFile: "/no/file" }, /cannot read .no.file .ENOENT/],
    [exposed, /chmod o=/],
    [{ token: undefined }, /no token is set.*--consul-token-file/],
    [{ token: "wrong" }, /unknown, deleted or expired.*--consul-token-file/],
  ];
  for (const [changes, expected] of cases) {
    const { is, message, hint } = await failureOf(write("denied", changes));
    expect(`${message}; ${hint}`).toMatch(expected);
    expect(is).toBe("refused");
  }
  expect((await as(consul.managementToken).getKey("denied")).value).toBeUndefined();
});

test("replaced token and TLS files take effect without a restart, and interrupt no request", async () => {
  const files = { ...consulCertificate(opensslCa(directory)), tokenFile: join(directory, "token") };
  writeFileSync(files.tokenFile, "wrong", { mode: 0o600 });
  let nowMs = 0;
  const url = consul.httpsUrl;
  const client = new ConsulClient({
    url,
    credentials: reloadingCredentials({ url, ...files }, () => nowMs),
  });
  const writeAfter = (from: Files, ...names: (keyof Files)[]): Promise<string> => {
    for (const name of names) copyFileSync(from[name], files[name]);
    nowMs += RELOAD_INTERVAL_MS;
    return client.putKey("rotated", "1").then(() => "written", String);
  };
  expect(await writeAfter(valid)).toContain("not trusted");
  expect(await writeAfter(valid, "caFile")).toContain("rejects the client certificate");
  expect(await writeAfter(valid, "certFile", "keyFile")).toContain("the token is unknown");
  writeFileSync(files.tokenFile, consul.managementToken ?? "");
  expect(await writeAfter(valid)).toBe("written");
  await client.putKey("watched", "1");
  const { index = 0 } = await client.getKey("watched");
  const waiting = client.getKey("watched", { index, signal: new AbortController().signal });
  const next = consulCertificate(ca);
  expect(await writeAfter(next, "certFile")).toBe("written");
  // The token reloads while the certificate and the key do not match.
  writeFileSync(files.tokenFile, "wrong");
  expect(await writeAfter(next)).toContain("the token is unknown");
  writeFileSync(files.tokenFile, consul.managementToken ?? "");
  nowMs += ROTATION_GRACE_MS;
  expect(await writeAfter(next)).toContain("does not belong to the certificate");
  expect(await writeAfter(next, "keyFile")).toBe("written");
  await client.putKey("watched", "2");
  expect((await waiting).value?.value).toBe("2");
  // No connection with an earlier certificate is reused.
  expect(await writeAfter(foreign, "certFile", "keyFile")).toContain("rejects the client");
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
  const failures = [
    await failureOf(reader.putKey("a", "1")),
    await failureOf(reader.transact([{ verb: "cas", key: "a", value: "1", index: 0 }])),
    await failureOf(reader.createSession("a", 10_000)),
  ];
  expect(failures.map(({ is }) => is)).toEqual(["refused", "refused", "refused"]);
  expect(failures.map(({ hint }) => /\w+_prefix/.exec(hint)?.[0])).toEqual([
    "key_prefix",
    "key_prefix",
    "session_prefix",
  ]);
  for (const { message, hint } of failures) {
    expect(message + hint).not.toContain(token);
    expect(message).toContain("lacks permission");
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
  const waiting = client.getKey("block", { index, signal: new AbortController().signal });
  await client.putKey("block", "2");
  const response = await waiting;
  expect(response.value?.value).toBe("2");
  const cancel = new AbortController();
  const givenUp = failureOf(
    client.getKey("block", { index: response.index ?? 0, signal: cancel.signal }),
  );
  cancel.abort();
  expect((await givenUp).is).toBe("unreachable");
});

test("a lock belongs to one session, and a `delete` session's key is deleted when the session ends", async () => {
  const client = as(consul.managementToken);
  const [first, second] = [
    await client.createSession("test", 10_000),
    await client.createSession("test", 10_000),
  ];
  expect(await client.acquire("lock", "one", first)).toBe(true);
  expect(await client.acquire("lock", "two", second)).toBe(false);
  expect(await client.renewSession(first)).toBe(true);
  await client.destroySession(first);
  expect(await client.renewSession(first)).toBe(false);
  expect((await client.getKey("lock")).value).toBeUndefined();
  await client.destroySession(second);
});
