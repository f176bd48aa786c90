// Tests TLS session resumption with OpenSSL and curl, at a gateway with four threads and at nginx.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { curlGateway, GATEWAY_WORKLOAD, gatewayMesh } from "#test/e2e/support/gateway-mesh.ts";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { startNginx, writeSiteCertificate } from "#test/e2e/support/nginx.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { writeCredential } from "#test/support/gateway/credential-files.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { testCa } from "#test/support/security/test-pki.ts";

const SUITE = "session resumption";
const can = (await canRun(SUITE)) && !isSkipped(SUITE, needsProgram("nginx", "openssl"));
const HOST = "shop.example.com";
const site = (host: string): string => `${GATEWAY_WORKLOAD}apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: ${host} }
spec:
  selector: { istio: ingressgateway }
  servers:
    - port: { number: 443, name: https, protocol: HTTPS }
      hosts: [${host}]
      tls: { mode: SIMPLE, credentialName: shop }
`;
let mesh: Mesh;

beforeAll(async () => {
  if (!can) return;
  mesh = await gatewayMesh();
  await writeSiteCertificate(mesh, "*.example.com");
  const { directory } = mesh.hosts;
  const files = ["--cert", `${directory}/fullchain.pem`, "--key", `${directory}/privkey.pem`];
  await mesh.meshctl("resource", "secret", "create", "shop", ...files);
  await mesh.apply(site(HOST));
  await startNginx(
    mesh,
    `access_log off; ssl_certificate fullchain.pem; ssl_certificate_key privkey.pem;
     server { listen 443 ssl; ssl_protocols TLSv1.2 TLSv1.3; return 404; }`,
  );
  await eventually(
    "all threads have the certificate",
    async () =>
      (await curlGateway(mesh, `https://${HOST}/[1-20]`, "-k", "-0")).match(/ 404/g)?.length === 20,
  );
});
afterAll(() => mesh?.down());

/** Returns `New`, `Reused` or `rejected`. `out` stores the session, and `in` offers it. */
async function connect(
  address: string,
  version: string,
  session: "in" | "out",
  name = HOST,
  ...more: readonly string[]
) {
  const command = [
    ...["openssl", "s_client", "-ign_eof", "-connect", `${address}:443`, "-servername", name],
    ...[`-tls${version.replace(".", "_")}`, `-sess_${session}`, `${mesh.hosts.directory}/session`],
    ...more,
  ];
  const input = `GET / HTTP/1.1\r\nhost: ${name}\r\nconnection: close\r\n\r\n`;
  const { stdout } = await mesh.hosts.run("c", command, { uid: 0, input });
  if (!stdout.includes("404 Not Found")) return "rejected";
  expect(stdout).not.toMatch(/Max Early Data: [1-9]/);
  return /^(New|Reused), /m.exec(stdout)?.[1];
}

describe.skipIf(!can)(SUITE, () => {
  for (const version of ["1.2", "1.3"]) {
    test(`OpenSSL resumes each TLS ${version} connection, as at nginx`, async () => {
      for (const address of [ADDRESS.c, ADDRESS.a]) {
        expect(await connect(address, version, "out")).toBe("New");
        for (let i = 0; i < 8; i++) expect(await connect(address, version, "in")).toBe("Reused");
      }
    });

    test(`a TLS ${version} session survives a new site, and is not valid there`, async () => {
      const other = `site${version.at(-1)}.example.com`;
      await connect(ADDRESS.a, version, "out");
      await mesh.apply(site(other));
      expect(await connect(ADDRESS.a, version, "in")).toBe("Reused");
      expect(await connect(ADDRESS.a, version, "in", other)).toBe("New");
    });
  }

  test("a session does not outlive the trust in its client CA", async () => {
    const name = "partners.example.com";
    const directory = `${mesh.stateOf("agent-a")}/credentials`;
    for (const ca of ["old", "new"]) await writeCredential(directory, ca, await testCa(ca), [name]);
    const trust = (cas: string) =>
      mesh.apply(site(name).replace("SIMPLE", `MUTUAL, caCertCredentialNames: [${cas}]`));
    const certificate = ["-cert", `${directory}/old/tls.crt`, "-key", `${directory}/old/tls.key`];
    await connect(ADDRESS.a, "1.3", "out"); // the file must exist if no ticket follows
    await trust("old");
    expect(await connect(ADDRESS.a, "1.3", "out", name, ...certificate)).toBe("New");
    await trust("old, new");
    expect(await connect(ADDRESS.a, "1.3", "in", name, ...certificate)).not.toBe("rejected");
    await trust("new");
    expect(await connect(ADDRESS.a, "1.3", "in", name, ...certificate)).toBe("rejected");
  });

  test("the metric counts the resumed connections of curl", async () => {
    const resumed = () => mesh.metric("a", "ironmesh_gateway_resumed_total");
    const before = await resumed();
    await curlGateway(mesh, `https://${HOST}/[0-20]`, "-k", "--http1.1", "-Hconnection: close");
    expect((await resumed()) - before).toBe(20);
  });

  test("an upgrade costs a client one full handshake", async () => {
    await connect(ADDRESS.a, "1.3", "out");
    expect((await mesh.upgrade("a")).code).toBe(0);
    expect(await connect(ADDRESS.a, "1.3", "in")).toBe("New");
    await connect(ADDRESS.a, "1.3", "out");
    for (let i = 0; i < 8; i++) expect(await connect(ADDRESS.a, "1.3", "in")).toBe("Reused");
  });
});
