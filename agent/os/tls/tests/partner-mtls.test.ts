// Tests on real sockets what a partner's certificates can and cannot open. All three CAs have one
// name, and all leaves the trust domain `mesh.local`, as in default meshes.
import { afterAll, afterEach, beforeAll, expect, test } from "bun:test";
import { MESH_ALPN_STREAMS, MESH_ALPNS } from "#agent/api/session/mesh-wire.ts";
import { IGNORE, type MeshTarget, type Stream } from "#agent/base/net/net.ts";
import type { Partner } from "#agent/contracts/mesh/partner.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { listenTcp, localEnd } from "#agent/os/loop/socket.ts";
import { MeshTls } from "#agent/os/tls/mesh-tls.ts";
import { createStatementKey } from "#agent/pki/signed-statement.ts";
import { createIntermediate, createRoot } from "#agent/pki/x509.ts";
import { endorsementKeyPem, testAnchor } from "#test/support/security/endorsement.ts";
import { issueBy } from "#test/support/security/other-issuer.ts";

const WEB = "spiffe://mesh.local/ns/shop/sa/web";
const BILLING = "spiffe://mesh.local/ns/shop/sa/billing";
const nameAt = (host: string) => `80.billing.billing.shop.${host}.ironmesh`;
const loop = new Loop();
const listeners: { stop(closes: boolean): void }[] = [];

async function newCa() {
  const request = { trustDomain: "mesh.local", nowMs: Date.now(), lifetimeMs: 86_400_000 };
  const root = await createRoot(request);
  return { root: root.certificatePem, issuer: await createIntermediate(root, request) };
}
type Ca = Awaited<ReturnType<typeof newCa>>;
let own: Ca;
let acme: Ca;
let other: Ca;

const partner = (name: string, ...cas: Ca[]): Partner => ({
  name,
  trustDomain: "mesh.local",
  roots: cas.map(({ root }) => root),
  label: `p--${name}`,
});

/** Only the leaves of `own` have the endorsement of the test's anchors. */
async function agent(ca: Ca, identity: string, partners: Partner[], more: object = {}) {
  const endorsed = { endorsementKeyPem: ca === own ? endorsementKeyPem : createStatementKey() };
  const key = { ...(await issueBy(ca.issuer, identity, { ...endorsed, ...more })), identity };
  const mesh = new MeshTls(loop, MESH_ALPNS);
  mesh.setKeys({ identities: [key], trustBundle: [ca === own ? testAnchor(ca.root) : ca.root] });
  mesh.setPartners(partners);
  return { mesh, key };
}

async function server(ca = own, partners = [partner("acme", acme), partner("other", other)]) {
  const { mesh, key } = await agent(ca, BILLING, partners);
  mesh.setTrustedNamespaces(["shop"]);
  const fd = listenTcp(loop, "127.0.0.1", 0);
  if (!fd.ok) throw new Error(fd.error);
  const { port } = localEnd(loop, fd.value);
  const [accepted, resumed]: [Stream[], boolean[]] = [[], []];
  const acceptor = {
    onAccept(stream: Stream) {
      accepted.push(stream);
      stream.handler = IGNORE;
      const text = Buffer.from(stream.mesh?.identity ?? "");
      stream.write(text, 0, text.length);
    },
    onRefused() {},
    onRefusedPeer() {},
    onVerified: (isResumed: boolean) => void resumed.push(isResumed),
    identityFor: () => BILLING,
    namelessAlpn: "h2",
  };
  listeners.push(mesh.listen(fd.value, acceptor, key));
  return { mesh, port, accepted, resumed };
}

/** Resolves to the identity that the server has seen, or to the client's error. */
function call({ mesh, key }: Awaited<ReturnType<typeof agent>>, over: Partial<MeshTarget>) {
  const peers = ["spiffe://home/ns/shop/sa/billing"];
  const to = { address: "127.0.0.1", port: 0, serverName: nameAt("p--acme"), alpn: "h2", peers };
  return new Promise<string>((resolve) =>
    mesh.dial(
      { is: "mesh", as: key.identity, ...to, ...over },
      {
        ...IGNORE,
        onData: (_, bytes, start, end) => resolve(Buffer.from(bytes.slice(start, end)).toString()),
        onEnd: () => resolve("rejected"),
        onClose: (_, why) =>
          resolve(why.is === "connect_failed" && !why.code.startsWith("E") ? why.code : "rejected"),
      },
    ),
  );
}
const clientOf = (ca: Ca, identity = WEB, more = {}) =>
  agent(ca, identity, [partner("home", own)], more);

beforeAll(async () => {
  [own, acme, other] = [await newCa(), await newCa(), await newCa()];
  await loop.start();
});
afterEach(() => {
  for (const listener of listeners.splice(0)) listener.stop(true);
});
afterAll(() => loop.stop());

test("a partner's caller gets the partner's name, also in a resumed session", async () => {
  const [{ port, resumed, mesh }, client] = [await server(), await clientOf(acme)];
  expect(await call(client, { port })).toBe("spiffe://acme/ns/shop/sa/web");
  mesh.setPartners([partner("acme", acme)]); // forgets the verified leaves
  expect(await call(client, { port })).toBe("spiffe://acme/ns/shop/sa/web");
  expect(resumed).toEqual([false, true]);
});

test("a partner opens nothing but tunnels under its own server names", async () => {
  const [{ port, accepted }, client] = [await server(), await clientOf(acme)];
  for (const serverName of [nameAt("p--acme"), nameAt("p--other"), nameAt("vm-1"), ""])
    for (const alpn of MESH_ALPNS)
      if (serverName !== nameAt("p--acme") || alpn !== "h2")
        expect([serverName, alpn, await call(client, { port, serverName, alpn })]).toEqual([
          serverName,
          alpn,
          "rejected",
        ]);
  expect(accepted).toEqual([]);
});

test("a member cannot pass for a partner, even for one that shares its root", async () => {
  const { port } = await server(own, [partner("acme", acme, own)]);
  const member = await agent(own, WEB, []);
  expect(await call(member, { port, peers: [BILLING] })).toBe("rejected");
  const asMember = { port, peers: [BILLING], serverName: nameAt("vm-1"), alpn: MESH_ALPN_STREAMS };
  expect(await call(member, asMember)).toBe(WEB);
});

test("a partner's leaf needs its trust domain, a clean path and current dates", async () => {
  const { port, accepted } = await server();
  const clients = [
    await clientOf(acme, "spiffe://acme/ns/shop/sa/web"),
    await clientOf(acme, "spiffe://mesh.local/ns/shop/../sa/web"),
    await clientOf(acme, "spiffe://mesh.local/a;By=b"),
    await clientOf(acme, WEB, { lifetimeMs: -5_000 }),
  ];
  for (const client of clients) expect(await call(client, { port })).toBe("rejected");
  expect(accepted).toEqual([]);
});

test("a client accepts only the expected identity of the expected partner", async () => {
  const client = await agent(own, WEB, [partner("acme", acme), partner("other", other)]);
  const reach = async (ca: Ca, peer: string, serverName = nameAt("p--home")) => {
    const { port } = await server(ca, [partner("home", own)]);
    return call(client, { port, serverName, peers: [peer] });
  };
  expect(await reach(acme, "spiffe://acme/ns/shop/sa/billing")).toBe(
    "spiffe://home/ns/shop/sa/web",
  );
  expect(await reach(acme, "spiffe://acme/ns/shop/sa/ledger")).toBe("wrong_identity");
  expect(await reach(other, "spiffe://acme/ns/shop/sa/billing")).toBe("untrusted_issuer");
  expect(await reach(own, "spiffe://acme/ns/shop/sa/billing")).toBe("untrusted_issuer");
  expect(await reach(acme, BILLING)).toBe("untrusted_issuer");
});

test("open connections outlast a rotation, and end with a compromise or a disconnection", async () => {
  const next = await newCa();
  const openAfter = async (...steps: Partner[][]) => {
    const { port, mesh, accepted } = await server();
    await call(await clientOf(acme), { port });
    await call(await clientOf(other), { port, serverName: nameAt("p--other") });
    for (const step of steps) mesh.setPartners([...step, partner("other", other)]);
    return accepted.map(({ isOpen }) => isOpen);
  };
  expect(await openAfter([partner("acme", acme, next)], [partner("acme", next)])).toEqual([
    true,
    true,
  ]);
  expect(await openAfter([partner("acme", next)])).toEqual([false, true]);
  expect(await openAfter([partner("acme")])).toEqual([false, true]);
  expect(await openAfter([])).toEqual([false, true]);
});
