// Tests JWT authentication with real agents and a real issuer that only the config server can
// reach. Covers key rotation and an issuer outage.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { ChildProcess } from "node:child_process";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { RESOURCES } from "#test/e2e/support/resources.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("end users");
const PORT = 7010;
const ISSUER = `http://127.0.0.1:${PORT}`;
const USERS = `
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: { name: users }
spec:
  selector: { matchLabels: { app: backend } }
  jwtRules:
    - issuer: ${ISSUER}
      audiences: [orders]
      outputClaimToHeaders: [{ header: x-user, claim: sub }]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: users }
spec:
  selector: { matchLabels: { app: backend } }
  rules:
    - to: [{ operation: { notPaths: ["/users*"] } }]
    - from: [{ source: { requestPrincipals: ["*"] } }]
---`;

let mesh: Mesh;
let issuer: ChildProcess;

/** Starts the issuer on loopback of host c, where the agents on a and b cannot reach it. */
async function startIssuer(key: string): Promise<void> {
  const program = await mesh.hosts.nodeProgram(
    new URL("../programs/issuer.ts", import.meta.url).pathname,
  );
  issuer = mesh.hosts.spawn("c", ["node", program, String(PORT), key], {
    uid: UID.outside,
    log: "issuer",
  });
  await eventually("the issuer responds", async () => (await token()) !== "");
}
async function stopIssuer(): Promise<void> {
  const ended = new Promise((resolve) => issuer.once("exit", resolve));
  issuer.kill("SIGKILL");
  await ended;
}

/** Gets a token by the client credentials grant (RFC 6749 4.4). */
async function token(audience = "orders"): Promise<string> {
  const form = ["grant_type=client_credentials", "scope=read", `resource=urn:${audience}`];
  const curl = ["curl", "-s", "-u", "web:a-secret-of-a-test-client", `${ISSUER}/token`];
  const args = form.flatMap((one) => ["--data-urlencode", one]);
  const { stdout } = await mesh.hosts.run("c", [...curl, ...args], { uid: UID.outside });
  return /"access_token":"([^"]+)"/.exec(stdout)?.[1] ?? "";
}
const call = (path: string, bearer?: string) =>
  mesh.curl(
    ...(bearer === undefined ? [] : ["-H", `authorization: Bearer ${bearer}`]),
    `http://web${path}`,
  );
const codeOf = async (bearer: string): Promise<string> => (await call("/users", bearer)).code;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  await startIssuer("first");
  await mesh.apply(`${USERS}${RESOURCES}`);
  await eventually("the policies are enforced", async () => (await call("/users")).code === "403");
});
afterAll(() => mesh?.down());

describe.skipIf(!can)("JWT authentication", () => {
  test("validates tokens, and gives the app a claim header instead of the token", async () => {
    const good = await token();
    const { code, body } = await call("/users", good);
    expect(code).toBe("200");
    expect(JSON.parse(body)).toMatchObject({ "x-user": "web" });
    expect(body).not.toContain(good);
    expect((await call("/open")).code).toBe("200");
    expect(await codeOf(`${good}x`)).toBe("401");
    expect(await codeOf(await token("cart"))).toBe("403");
  });

  test("survives an issuer outage and an agent restart, and follows a key rotation", async () => {
    const old = await token();
    expect(await codeOf(old)).toBe("200");
    await stopIssuer();
    await Bun.sleep(2_100); // until then the config server returns the keys of its last fetch
    await mesh.kill("b");
    mesh.startAgent("b");
    await mesh.untilServing("b");
    expect(await codeOf(old)).toBe("200");
    await eventually("status names the issuer", async () =>
      JSON.stringify((await mesh.status("b"))?.warnings).includes("token issuer"),
    );
    await startIssuer("second");
    const next = await token();
    await eventually("the new key is accepted", async () => (await codeOf(next)) === "200");
    expect(await codeOf(old)).toBe("401");
  });
});
