// Joins by a rule in bulk, and across two servers over one real Consul.
import { expect, setDefaultTimeout, spyOn } from "bun:test";
import { cpSync } from "node:fs";
import { SignJWT } from "jose";
import type { Evidence } from "#agent/api/messages/attestation.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { joinByAttestation } from "#agent/control/identity/attestation/attested-join.ts";
import * as peer from "#registry/http/peer.ts";
import { evidenceRequest, sendEvidence, sendTicket } from "#test/support/attestation/join-steps.ts";
import { googleClaims, startMetadata } from "#test/support/attestation/metadata-service.ts";
import { NO_CLOUD, RuleMesh, startServer } from "#test/support/attestation/rule-mesh.ts";
import { skipFileIf } from "#test/support/base/skip-file.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { issuerKey, type OidcIssuer, startIssuer } from "#test/support/security/oidc-issuer.ts";
import { lacksConsul, TestConsul } from "#test/support/server/consul.ts";
import type { GroupServer } from "#test/support/server/group-server.ts";

setDefaultTimeout(900_000);
const { afterAll, beforeAll, test } = skipFileIf(lacksConsul());
let issuer: OidcIssuer;

/** Signed with the issuer's key, because its own tokens share one set of claims. */
const tokenOf = async (instance: number, audience: string): Promise<string> =>
  new SignJWT({ ...googleClaims(instance), iss: issuer.url, sub: "1", aud: audience })
    .setProtectedHeader({ alg: "RS256", kid: "login" })
    .setIssuedAt()
    .setExpirationTime("1h")
    .sign(await issuerKey("login"));

async function startMesh(stack: AsyncDisposableStack, store: "SQLite" | "Consul") {
  const consul = store === "Consul" && stack.adopt(await TestConsul.start(), (one) => one.stop());
  const more = consul ? { consul: { url: consul.url } } : {};
  const mesh = stack.adopt(await RuleMesh.start(undefined, more), (one) => one.close());
  await mesh.rule("web", `--method gcp --issuer ${issuer.url} --claim project=shop`);
  const addServer = async (): Promise<GroupServer> => {
    cpSync(mesh.path("server/ca"), mesh.path("second/ca"), { recursive: true });
    return stack.adopt(await startServer(mesh.path("second"), more), (one) => one.close());
  };
  return { mesh, addServer };
}

async function joinAll(mesh: RuleMesh, servers: readonly GroupServer[]): Promise<void> {
  // One NAT address, because loopback has no rate limits.
  using _ = spyOn(peer, "remoteAddressOf").mockReturnValue("10.0.0.1");
  const { caSha256 } = mesh.server.registry;
  const joins = Array.from({ length: 200 }, async (_, i) => {
    using metadata = await startMetadata({ idToken: (audience) => tokenOf(i, audience) });
    const urls = servers.map(({ registry }) => registry.url);
    const options = { servers: i % 2 === 0 ? urls : urls.toReversed(), caSha256 };
    const deps = { wallMs: Date.now, log: SILENT_LOG, env: { ...NO_CLOUD, ...metadata.env } };
    return await joinByAttestation(options, mesh.path(`disk-${i}`), deps);
  });
  expect((await Promise.all(joins)).filter(({ ok }) => !ok)).toEqual([]);
  await eventually("all are listed", async () => (await mesh.server.names()).length === 200);
}

beforeAll(async () => {
  issuer = await startIssuer([await issuerKey("login")]);
});
afterAll(() => issuer.stop());

test("200 hosts with one hostname and address join one server at once", async () => {
  await using stack = new AsyncDisposableStack();
  const { mesh } = await startMesh(stack, "SQLite");
  await joinAll(mesh, [mesh.server]);
});

test("200 hosts with one hostname and address join two servers at once", async () => {
  await using stack = new AsyncDisposableStack();
  const { mesh, addServer } = await startMesh(stack, "Consul");
  await joinAll(mesh, [mesh.server, await addServer()]);
});

test("each request may go to another server, and of racing joins with one challenge or machine one wins", async () => {
  await using stack = new AsyncDisposableStack();
  const { mesh, addServer } = await startMesh(stack, "Consul");
  const [first, second] = [mesh.server, await addServer()];
  const ticketOf = async (instance: number) => {
    const { body, keyPem } = await evidenceRequest(
      first,
      async (binding): Promise<Evidence> => ({
        method: "gcp",
        token: await tokenOf(instance, binding),
      }),
    );
    return { keyPem, ticket: (await sendEvidence(second, body)).ticket };
  };
  const race = async (name: string, tickets: readonly { ticket: string; keyPem: string }[]) => {
    const joins = tickets.map(({ ticket, keyPem }, i) =>
      sendTicket(i % 2 === 0 ? first : second, ticket, `web-${name}${i}`, keyPem),
    );
    return (await Promise.all(joins)).sort();
  };
  const one = await ticketOf(1);
  expect(await race("a", Array(6).fill(one))).toEqual([...Array(5).fill("challenge_used"), "ok"]);
  const several = await Promise.all([2, 2, 2, 2].map(ticketOf));
  expect(await race("b", several)).toEqual([...Array(3).fill("machine_joined"), "ok"]);
});
