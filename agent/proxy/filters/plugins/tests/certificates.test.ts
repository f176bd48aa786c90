// A script's view of real mesh mTLS, and the runtime's cryptography behind it.
import { expect, test } from "bun:test";
import { generateKeyPairSync, sign, X509Certificate } from "node:crypto";
import { Loop } from "#agent/os/loop/loop.ts";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import { importPublicKey } from "#agent/thread/plugins/public-key.ts";
import {
  CLIENT_ID,
  endpoint,
  SERVER_ID,
  SERVER_NAME,
  serverWorkload,
  snapshot,
  VIP,
  workload,
} from "#test/support/mesh/mesh-fixture.ts";
import { realPlane } from "#test/support/mesh/real-proxy.ts";
import { pluginConfig } from "#test/support/plugins/plugin-hop.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";

const source = `function envoy_on_request(h)
  local ssl = h:connection():ssl()
  h:respond({ [":status"] = 200 }, table.concat({ ssl:tlsVersion(), ssl:ciphersuiteId():sub(1, 5),
    ssl:uriSanLocalCertificate()[1], #ssl:oidsLocalCertificate(), ssl:issuerPeerCertificate(),
    ssl:serialNumberPeerCertificate() }, " "))
end`;

test("a script reads both certificates of a connection between two agents", async () => {
  const ca = await testCa();
  const identities = [await testLeaf(ca, [CLIENT_ID]), await testLeaf(ca, [SERVER_ID])];
  const keys = { identities, trustBundle: [ca.anchor] };
  const loop = new Loop();
  const runtime = await sandboxRuntime(loop.wheel);
  const bugs: unknown[] = [];
  await loop.start();
  using _ = { [Symbol.dispose]: () => loop.stop() };
  const host = realPlane(loop, "host", {}, (bug) => bugs.push(bug));
  const mesh = { port: host.listenMesh(keys), serverName: SERVER_NAME, identity: SERVER_ID };
  const plugins = [pluginConfig("tls", { code: { is: "lua", source } })];
  installPlugins(host.plane, runtime);
  host.plane.swap(
    snapshot("host", {
      workloads: [workload("client"), serverWorkload({ plugins })],
      endpoints: [endpoint(0, { address: "127.0.0.1", mesh })],
    }),
  );
  const response = await fetch(
    `http://127.0.0.1:${host.listen("outbound", { address: VIP, port: 80 }, 0)}`,
  );
  const serial = new X509Certificate(
    identities[0]?.certificates[0] ?? "",
  ).serialNumber.toLowerCase();
  expect([await response.text(), bugs]).toEqual([
    `TLSv1.3 0x130 ${SERVER_ID} 4 CN=test root ${serial}`,
    [],
  ]);
});

test("a public key verifies only the signed data, and rejects a malformed signature", () => {
  const pairs = [
    generateKeyPairSync("ec", { namedCurve: "P-256" }),
    generateKeyPairSync("rsa", { modulusLength: 2_048 }),
  ];
  for (const { publicKey, privateKey } of pairs) {
    const verify = importPublicKey(publicKey.export({ format: "der", type: "spki" }));
    const data = Uint8Array.of(1);
    const signature = sign("sha256", data, privateKey);
    expect(verify?.("sha256", signature, data)).toBe(true);
    expect(verify?.("sha256", signature, Uint8Array.of(2))).toBe(false);
    expect(verify?.("sha256", data, data)).toBe(false);
  }
});
