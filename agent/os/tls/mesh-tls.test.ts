// Tests mesh mTLS on real sockets: authentication, rejections, session resumption and backpressure.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { generateKeyPairSync, X509Certificate } from "node:crypto";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import tls from "node:tls";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import {
  MESH_ALPN_DATAGRAMS,
  MESH_ALPN_STREAMS,
  MESH_ALPNS,
} from "#agent/api/session/mesh-wire.ts";
import type {
  CloseReason,
  MeshRefusal,
  MeshTarget,
  Stream,
  StreamHandler,
} from "#agent/base/net/net.ts";
import { rootOf, writeAnchor } from "#agent/io/trust-anchor.ts";
import { writeUserUri } from "#agent/io/user-certificate.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { listenTcp, localEnd } from "#agent/os/loop/socket.ts";
import { isBun } from "#agent/os/sys/runtime.ts";
import { publicEndorsementKey } from "#agent/pki/leaf-der.ts";
import { createStatementKey } from "#agent/pki/signed-statement.ts";
import { createIntermediate, createRoot, issueCertificate } from "#agent/pki/x509.ts";
import { isRejectedByAgent } from "#agent/resilience/retry.ts";
import { endorsementKeyPem } from "#test/support/security/endorsement.ts";
import { issueBy } from "#test/support/security/other-issuer.ts";
import {
  type TestCa,
  type TestLeaf,
  testCa,
  testIntermediate,
  testLeaf,
} from "#test/support/security/test-pki.ts";
import { WINDOW_MIN } from "./dial-queue.ts";
import { type MeshKeys, MeshTls } from "./mesh-tls.ts";

const A = "spiffe://test.mesh/ns/default/sa/a";
const B = "spiffe://test.mesh/ns/default/sa/b";
const NAME = "9080.reviews.reviews-v1.default.ironmesh";
const loop = new Loop();
const quiet: StreamHandler = {
  onOpen() {},
  onData() {},
  onWritable() {},
  onEnd() {},
  onClose() {},
};
let root: TestCa;
let a: TestLeaf;
let b: TestLeaf;

beforeAll(async () => {
  root = await testCa();
  a = await testLeaf(root, [A]);
  b = await testLeaf(root, [B]);
  await loop.start();
});
afterAll(() => loop.stop());

interface Server {
  readonly port: number;
  readonly refused: MeshRefusal[];
  readonly peers: readonly (readonly [
    MeshRefusal,
    address: string,
    serverName: string,
    identity?: string | undefined,
  ])[];
  readonly accepted: Stream[];
  /** Number of handshakes, and of those that were resumed. */
  proven: number;
  resumed: number;
  setKeys(keys: MeshKeys): void;
  setRevoked(ids: readonly string[]): void;
  setTrustedNamespaces(namespaces: readonly string[]): void;
  stop(): void;
}

const echo = (stream: Stream): void => {
  stream.handler = {
    ...quiet,
    onData: (s, bytes, start, end) => {
      s.write(bytes, start, end);
    },
    onEnd: (s) => s.endWrite(),
  };
};

/** Serves identity B under NAME. */
function serve(
  onStream: (stream: Stream) => void = echo,
  key = b,
  trustBundle = [root.anchor],
): Server {
  const mesh = new MeshTls(loop, MESH_ALPNS);
  mesh.setKeys({ identities: [key], trustBundle });
  const refused: MeshRefusal[] = [];
  const peers: Server["peers"][number][] = [];
  const accepted: Stream[] = [];
  const fd = listenTcp(loop, "127.0.0.1", 0);
  if (!fd.ok) throw new Error(fd.error);
  const { port } = localEnd(loop, fd.value);
  const server: Server = {
    port,
    refused,
    peers,
    accepted,
    proven: 0,
    resumed: 0,
    setKeys: (keys) => void mesh.setKeys(keys),
    setRevoked: (ids) => mesh.setRevoked(ids),
    setTrustedNamespaces: (namespaces) => mesh.setTrustedNamespaces(namespaces),
    stop: () => listener.stop(true),
  };
  const listener = mesh.listen(
    fd.value,
    {
      onAccept(stream) {
        accepted.push(stream);
        onStream(stream);
      },
      onRefused: (reason) => refused.push(reason),
      onRefusedPeer: (...peer) => peers.push(peer),
      onVerified: (isResumed) => {
        server.proven++;
        if (isResumed) server.resumed++;
      },
      identityFor: (name) => (name === NAME ? B : undefined),
      namelessAlpn: "h2",
    },
    key,
  );
  return server;
}

function dial(port: number, keys: TestLeaf, over: Partial<MeshTarget> = {}, trust = root.anchor) {
  const mesh = new MeshTls(loop, MESH_ALPNS);
  mesh.setKeys({ identities: [keys], trustBundle: [trust] });
  return dialBy(mesh, port, { as: keys.identity, ...over });
}

function dialBy(mesh: MeshTls, port: number, over: Partial<MeshTarget> & { as: string }) {
  const target: MeshTarget = {
    is: "mesh",
    address: "127.0.0.1",
    port,
    serverName: NAME,
    alpn: MESH_ALPN_STREAMS,
    peers: [B],
    ...over,
  };
  return new Promise<{ stream: Stream; text: string; reason: CloseReason | undefined }>(
    (resolve) => {
      let text = "";
      const stream = mesh.dial(target, {
        ...quiet,
        onOpen: (s) => {
          s.write(Buffer.from("hello"), 0, 5);
        },
        onData: (s, bytes, start, end) => {
          text += Buffer.from(bytes.slice(start, end)).toString();
          if (text.length >= 5) s.endWrite();
        },
        onEnd: (s) => {
          s.close();
          resolve({ stream: s, text, reason: undefined });
        },
        onClose: (s, reason) => resolve({ stream: s, text, reason }),
      });
      expect(stream.isOpen).toBe(false);
    },
  );
}

async function until(holds: () => boolean): Promise<void> {
  const deadline = Date.now() + 60_000;
  while (!holds()) {
    if (Date.now() > deadline) throw new Error("never came");
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
}

test("both ends learn each other's SPIFFE ID, the server name and the protocol, and bytes flow until both half-close", async () => {
  const server = serve();
  const { text, stream, reason } = await dial(server.port, a);
  expect(reason).toBeUndefined();
  expect(text).toBe("hello");
  expect(stream.mesh).toEqual({ identity: B, serverName: NAME, alpn: MESH_ALPN_STREAMS });
  expect(server.accepted[0]?.mesh).toEqual({
    identity: A,
    serverName: NAME,
    alpn: MESH_ALPN_STREAMS,
    as: B,
    at: "127.0.0.1",
    tls: { version: "TLSv1.3", cipher: expect.stringMatching(/^TLS_/) },
  });
  server.stop();
});

test("a user's certificate needs the mesh's endorsement, its dates, a name and the ALPN h2", async () => {
  const server = serve();
  const uri = writeUserUri({ identity: "user:ann", groups: ["group:dba"] });
  const issuer = await createRoot({ trustDomain: "x", nowMs: Date.now(), lifetimeMs: 3_600_000 });
  const attempt = async (certificate: object, offer: tls.ConnectionOptions = {}) => {
    const { publicKey, privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
    const cert = await issueCertificate(issuer, {
      publicKey: publicKey.export({ type: "spki", format: "der" }),
      identity: uri,
      endorsementKeyPem,
      nowMs: Date.now(),
      lifetimeMs: 60_000,
      ...certificate,
    });
    const key = privateKey.export({ type: "pkcs8", format: "pem" });
    const before = server.refused.length + server.accepted.length;
    const options = { servername: NAME, ALPNProtocols: ["h2"], rejectUnauthorized: false };
    const socket = tls.connect(server.port, "127.0.0.1", { ...options, cert, key, ...offer });
    socket.on("error", () => {});
    await until(() => server.refused.length + server.accepted.length > before);
    socket.destroy();
  };
  await attempt({ endorsementKeyPem: undefined });
  await attempt({ endorsementKeyPem: createStatementKey() });
  await attempt({ identity: A });
  await attempt({ lifetimeMs: -5_000 });
  await attempt({}, { ALPNProtocols: [MESH_ALPN_STREAMS] });
  await attempt({}, { servername: "" });
  expect(server.accepted).toEqual([]);
  await attempt({});
  expect(server.accepted[0]?.mesh).toMatchObject({
    identity: "user:ann",
    user: { groups: ["group:dba"] },
  });
  server.stop();
});

test("the capability TlsControl has a dial's duration, and details that outlast the stream", async () => {
  const server = serve((accepted) => {
    expect(accepted.tlsControl?.tlsDetails?.version).toBe("TLSv1.3");
    echo(accepted);
  });
  const { stream } = await dial(server.port, a);
  const [accepted] = server.accepted;
  await until(() => accepted?.isOpen === false);
  expect(accepted?.tlsControl?.tlsDetails?.version).toBe("TLSv1.3");
  expect(accepted?.tlsControl?.connectMs).toBeUndefined();
  expect(stream.tlsControl?.connectMs).toBeGreaterThanOrEqual(0);
  expect([stream.agent, stream.socket, stream.multiplexed].filter(Boolean)).toEqual([]);
  server.stop();
});

test("consecutive short writes are all accepted", async () => {
  const server = serve();
  const mesh = new MeshTls(loop, MESH_ALPNS);
  mesh.setKeys({ identities: [a], trustBundle: [root.anchor] });
  const target = { address: "127.0.0.1", port: server.port, serverName: NAME };
  const written: number[] = [];
  const text = await new Promise<string>((resolve) => {
    let received = "";
    mesh.dial(
      { is: "mesh", ...target, as: A, alpn: MESH_ALPN_STREAMS, peers: [B] },
      {
        ...quiet,
        onOpen: (s) => {
          for (const letter of "hello") written.push(s.write(Buffer.from(letter), 0, 1));
          s.endWrite();
        },
        onData: (_s, bytes, start, end) => {
          received += Buffer.from(bytes.slice(start, end)).toString();
        },
        onEnd: (s) => {
          s.close();
          resolve(received);
        },
      },
    );
  });
  expect([written, text]).toEqual([[1, 1, 1, 1, 1], "hello"]);
  server.stop();
});

test("a server with an unexpected SPIFFE ID receives no data", async () => {
  const server = serve();
  const { reason, text } = await dial(server.port, a, {
    peers: ["spiffe://test.mesh/ns/default/sa/c"],
  });
  expect(reason).toEqual({ is: "connect_failed", code: "wrong_identity" });
  expect(text).toBe("");
  server.stop();
});

test("a server of another CA is refused by the client", async () => {
  const server = serve();
  const other = await testCa("other");
  const { reason } = await dial(server.port, a, {}, other.anchor);
  expect(reason).toEqual({ is: "connect_failed", code: "untrusted_issuer" });
  server.stop();
});

test("a dial in progress fails when all its roots are withdrawn, and a later dial succeeds", async () => {
  const next = await testCa("next");
  const renewed = await testLeaf(next, [A]);
  const oldServer = serve();
  const newServer = serve(echo, await testLeaf(next, [B]), [next.anchor]);
  const mesh = new MeshTls(loop, MESH_ALPNS);
  mesh.setKeys({ identities: [a], trustBundle: [root.anchor] });
  const dialling = dialBy(mesh, oldServer.port, { as: A });
  mesh.setKeys({ identities: [renewed], trustBundle: [next.anchor] });
  expect((await dialling).reason).toEqual({ is: "connect_failed", code: "untrusted_issuer" });
  expect((await dialBy(mesh, newServer.port, { as: A })).text).toBe("hello");
  oldServer.stop();
  newServer.stop();
});

async function refusedBy(
  make: (server: Server) => Promise<unknown> | unknown,
): Promise<MeshRefusal[]> {
  const server = serve();
  await make(server);
  await until(() => server.refused.length > 0 && server.peers.length > 0);
  expect(server.peers.map(([reason, address]) => [reason, address])).toEqual(
    server.refused.map((reason) => [reason, "127.0.0.1"]),
  );
  expect(server.accepted).toEqual([]);
  server.stop();
  return server.refused;
}

test("a client of another CA is refused", async () => {
  const other = await testCa("other");
  const foreignLeaf = await testLeaf(other, [A]);
  expect(await refusedBy((s) => dial(s.port, foreignLeaf))).toEqual(["untrusted_issuer"]);
});

test("an expired client certificate is refused", async () => {
  const old = await testLeaf(root, [A], -60_000);
  expect(await refusedBy((s) => dial(s.port, old))).toEqual(["expired"]);
});

async function leafOfIntermediate(expiresInMs: number): Promise<TestLeaf> {
  const issuer = await testIntermediate(root, expiresInMs);
  const leaf = await testLeaf(issuer, [A]);
  return { ...leaf, certificates: [...leaf.certificates, issuer.pem] };
}

test("a connection expires with the first certificate in its peer's chain", async () => {
  const server = serve();
  const { stream } = await dial(server.port, await leafOfIntermediate(600_000));
  const tensOfMinutesLeft = [server.accepted[0], stream].map((one) =>
    Math.ceil((one?.peerExpiry?.leftMs ?? 0) / 600_000),
  );
  expect(tensOfMinutesLeft).toEqual([1, 6]);
  server.stop();
});

test("a client certificate of our CA without a SPIFFE ID is refused", async () => {
  const withoutId = await testLeaf(root, []);
  expect(await refusedBy((s) => dial(s.port, { ...withoutId, identity: A }))).toEqual([
    "not_spiffe",
  ]);
});

test("a client certificate with two URI names is refused", async () => {
  const double = await testLeaf(root, [A, B]);
  expect(await refusedBy((s) => dial(s.port, double))).toEqual(["not_spiffe"]);
});

test("a root without an endorsement key gives no identity", async () => {
  const server = serve(echo, b, [root.pem]);
  for (const alpn of [MESH_ALPN_STREAMS, "h2"]) await dial(server.port, a, { alpn });
  expect(server.refused).toEqual(["not_endorsed", "untrusted_namespace"]);
  server.stop();
});

describe("under a root that other CAs share", () => {
  const HOST = hostIdentity("test.mesh", "vm1");
  const endorsementKeyPem = createStatementKey();

  /** The server presents `own`. */
  async function serveShared(own = B, isEndorsed = own === B) {
    const request = { trustDomain: "test.mesh", nowMs: Date.now(), lifetimeMs: 3_600_000 };
    const shared = await createRoot(request);
    const [ca, other] = [
      await createIntermediate(shared, request),
      await createIntermediate(shared, request),
    ];
    const anchor = writeAnchor(shared.certificatePem, publicEndorsementKey(endorsementKeyPem));
    const key = {
      ...(await issueBy(ca, own, isEndorsed ? { endorsementKeyPem } : {})),
      identity: B,
    };
    const roots = [anchor];
    return { server: serve(echo, key, roots), ca, other, anchor, key, roots };
  }

  test("the mesh's own workloads and hosts are accepted", async () => {
    const { server, ca, anchor } = await serveShared();
    for (const key of [
      await issueBy(ca, A, { endorsementKeyPem }),
      await issueBy(ca, HOST, { endorsementKeyPem }),
    ])
      expect((await dial(server.port, key, {}, anchor)).text).toBe("hello");
    server.stop();
  });

  for (const [identity, reason] of [
    ["spiffe://other.mesh/ns/default/sa/a", "wrong_trust_domain"],
    ["spiffe://test.mesh.example/ns/default/sa/a", "wrong_trust_domain"],
    [HOST, "not_endorsed"],
    ["spiffe://test.mesh/x/ns/ironmesh-system/sa/host.vm1", "not_endorsed"],
  ] as const)
    test(`${identity} of another CA is rejected by both ends, with every ALPN`, async () => {
      const { server, ca, other, anchor } = await serveShared(identity);
      const forged = await issueBy(other, identity, { endorsementKeyPem: createStatementKey() });
      const proof = { cert: forged.certificates.join(""), key: forged.keyPem, servername: NAME };
      for (const alpn of MESH_ALPNS)
        await plainTls(server.port, { ...proof, ALPNProtocols: [alpn] });
      await until(() => server.refused.length === MESH_ALPNS.length);
      expect(server.refused).toEqual(MESH_ALPNS.map(() => reason));
      const dialled = await dial(server.port, await issueBy(ca, A), { peers: [identity] }, anchor);
      expect(dialled.reason).toEqual({ is: "connect_failed", code: reason });
      server.stop();
    });

  const HBONE = { alpn: "h2" };

  test("another CA's client is valid only while its namespace is trusted, also when it resumes", async () => {
    const { server, other, anchor } = await serveShared();
    const pod = new MeshTls(loop, MESH_ALPNS);
    pod.setKeys({ identities: [await issueBy(other, A)], trustBundle: [anchor] });
    const call = async () => (await dialBy(pod, server.port, { as: A, ...HBONE })).text;
    expect(await call()).toBe("");
    server.setTrustedNamespaces(["default"]);
    expect([await call(), await call()]).toEqual(["hello", "hello"]);
    expect(server.resumed).toBe(isBun ? 1 : 0);
    server.setTrustedNamespaces(["defaul", "default2"]);
    expect(await call()).toBe("");
    const refusal = ["untrusted_namespace", "127.0.0.1", NAME, A] as const;
    expect(server.peers).toEqual([refusal, refusal]);
    server.stop();
  });

  test("a trusted namespace gives no agent protocol, and no second namespace", async () => {
    const { server, other, anchor } = await serveShared();
    server.setTrustedNamespaces(["default"]);
    const pod = await issueBy(other, A, { endorsementKeyPem: createStatementKey() });
    for (const alpn of [MESH_ALPN_STREAMS, MESH_ALPN_DATAGRAMS])
      await dial(server.port, pod, { alpn }, anchor);
    await dial(server.port, await issueBy(other, `${A}/ns/bank/sa/b`), HBONE, anchor);
    expect(server.refused).toEqual(["not_endorsed", "not_endorsed", "untrusted_namespace"]);
    server.stop();
  });

  test("another CA's server is valid only in a trusted namespace, and never as an agent", async () => {
    const { server, ca, anchor } = await serveShared(B, false);
    const mesh = new MeshTls(loop, MESH_ALPNS);
    mesh.setKeys({
      identities: [await issueBy(ca, A, { endorsementKeyPem })],
      trustBundle: [anchor],
    });
    const call = (target = {}) => dialBy(mesh, server.port, { as: A, ...target });
    expect((await call(HBONE)).reason).toMatchObject({ code: "untrusted_namespace" });
    mesh.setTrustedNamespaces(["default"]);
    expect((await call(HBONE)).text).toBe("hello");
    expect((await call()).reason).toMatchObject({ code: "not_endorsed" });
    server.stop();
  });

  test("removing a namespace resets only the connections of its foreign identities", async () => {
    const { server, ca, other } = await serveShared();
    server.setTrustedNamespaces(["default", "shop"]);
    for (const { certificates, keyPem } of [
      await issueBy(other, A),
      await issueBy(other, "spiffe://test.mesh/ns/shop/sa/a"),
      await issueBy(ca, A, { endorsementKeyPem }),
    ]) {
      const before = server.accepted.length;
      const proof = { cert: certificates.join(""), key: keyPem, servername: NAME };
      tls
        .connect(server.port, "127.0.0.1", {
          ...proof,
          ALPNProtocols: ["h2"],
          rejectUnauthorized: false,
        })
        .on("error", () => undefined);
      await until(() => server.accepted.length > before);
    }
    server.setTrustedNamespaces(["shop"]);
    expect(server.accepted.map(({ isOpen }) => isOpen)).toEqual([false, true, true]);
    server.stop();
  });

  test("a resumed session gets the same checks", async () => {
    const { server, ca, anchor, key, roots } = await serveShared();
    const mesh = new MeshTls(loop, MESH_ALPNS);
    const identities = [
      await issueBy(ca, HOST, { endorsementKeyPem }),
      await issueBy(ca, A, { endorsementKeyPem }),
    ];
    mesh.setKeys({ identities, trustBundle: [anchor] });
    for (const as of [HOST, HOST, A, A]) await dialBy(mesh, server.port, { as });
    expect(server.resumed).toBe(isBun ? 2 : 0); // Deno's client resumes no session
    // Both change in place, because setKeys() would end the sessions.
    roots[0] = rootOf(anchor);
    await dialBy(mesh, server.port, { as: HOST });
    key.identity = "spiffe://other.mesh/ns/default/sa/b";
    await dialBy(mesh, server.port, { as: A });
    expect(server.refused).toEqual(["not_endorsed", "wrong_trust_domain"]);
    server.stop();
  });

  test("a DNS name that looks like a SPIFFE ID is no identity", async () => {
    const forged = await testLeaf(root, [`a.example, URI:${A}`]);
    expect(await refusedBy((s) => dial(s.port, { ...forged, identity: A }))).toEqual([
      "not_spiffe",
    ]);
  });
});

const plainTls = (port: number, options: tls.ConnectionOptions): Promise<void> =>
  new Promise((resolve) => {
    const socket = tls.connect({ host: "127.0.0.1", port, rejectUnauthorized: false, ...options });
    socket.on("error", () => resolve());
    socket.on("close", () => resolve());
    socket.on("secureConnect", () => socket.write("GET / HTTP/1.1\r\n\r\n"));
  });
const ours = () => ({ key: a.keyPem, cert: a.certificates[0] ?? "" });

test("a client without a certificate is refused", async () => {
  const refused = await refusedBy((s) =>
    plainTls(s.port, { servername: NAME, ALPNProtocols: [MESH_ALPN_STREAMS] }),
  );
  expect(refused).toEqual(["no_certificate"]);
});

test("an HBONE client without SNI is served by the listener's default identity", async () => {
  const server = serve();
  await new Promise<void>((resolve, reject) => {
    const options = { ...ours(), servername: "", ALPNProtocols: ["h2"] };
    const socket = tls.connect({
      host: "127.0.0.1",
      port: server.port,
      rejectUnauthorized: false,
      ...options,
    });
    socket.on("error", reject);
    socket.on("secureConnect", () => socket.write("hello"));
    socket.on("data", () => resolve());
  });
  expect(server.accepted[0]?.mesh).toEqual({
    identity: A,
    serverName: "",
    alpn: "h2",
    as: B,
    at: "127.0.0.1",
    tls: { version: "TLSv1.3", cipher: expect.stringMatching(/^TLS_/) },
  });
  server.stop();
});

test("a mesh client without SNI is rejected", async () => {
  const refused = await refusedBy((s) =>
    plainTls(s.port, { ...ours(), servername: "", ALPNProtocols: [MESH_ALPN_STREAMS] }),
  );
  expect(refused).toEqual(["no_server_name"]);
});

test("a client that names an unknown server is refused", async () => {
  const refused = await refusedBy((s) =>
    plainTls(s.port, {
      ...ours(),
      servername: "1.x.y.z.ironmesh",
      ALPNProtocols: [MESH_ALPN_STREAMS],
    }),
  );
  expect(refused).toEqual(["unknown_server_name"]);
});

test("a dial to an unknown server name fails with a code that causes a failover", async () => {
  const server = serve();
  const { reason } = await dial(server.port, a, { serverName: "1.x.y.z.ironmesh" });
  server.stop();
  const code = reason?.is === "connect_failed" ? reason.code : "";
  expect(isRejectedByAgent({ is: "mesh" } as MeshTarget, code)).toBe(true);
});

test("a client that offers no mesh ALPN is rejected", async () => {
  const refused = await refusedBy((s) => plainTls(s.port, { ...ours(), servername: NAME }));
  expect(refused).toEqual(["no_alpn"]);
});

describe("a second connection to the same target", () => {
  /** Creates a client that caches sessions across dials. */
  const client = (...identities: TestLeaf[]): MeshTls => {
    const mesh = new MeshTls(loop, MESH_ALPNS);
    mesh.setKeys({ identities, trustBundle: [root.anchor] });
    return mesh;
  };
  const callers = (server: Server) => server.accepted.map((stream) => stream.mesh?.identity);

  test("is resumed, and both ends see the same identities", async () => {
    const server = serve();
    const mesh = client(a);
    await dialBy(mesh, server.port, { as: A });
    const { stream, text } = await dialBy(mesh, server.port, { as: A });
    expect(text).toBe("hello");
    expect(stream.mesh).toEqual({ identity: B, serverName: NAME, alpn: MESH_ALPN_STREAMS });
    expect([callers(server), server.resumed]).toEqual([[A, A], 1]);
    server.stop();
  });

  test("is rejected by either end after a revocation, although its session is cached", async () => {
    const idOf = ({ certificates: [leaf = ""] }: TestLeaf): string =>
      new X509Certificate(leaf).serialNumber.toLowerCase().slice(0, 20);
    const [server, mesh] = [serve(), client(a)];
    for (const _ of [1, 2]) await dialBy(mesh, server.port, { as: A });
    server.setRevoked([idOf(a)]);
    const { text } = await dialBy(mesh, server.port, { as: A });
    expect([text, server.refused]).toEqual(["", ["revoked"]]);
    expect(server.resumed).toBe(isBun ? 1 : 0); // Deno's client resumes no session
    server.setRevoked([]);
    mesh.setRevoked([idOf(b)]);
    const { reason } = await dialBy(mesh, server.port, { as: A });
    expect(reason).toEqual({ is: "connect_failed", code: "revoked" });
    server.stop();
  });

  test("is not resumed if the session cache is disabled", async () => {
    const server = serve();
    const mesh = new MeshTls(loop, MESH_ALPNS, 0);
    mesh.setKeys({ identities: [a], trustBundle: [root.anchor] });
    await dialBy(mesh, server.port, { as: A });
    const { text } = await dialBy(mesh, server.port, { as: A });
    expect([text, callers(server), server.resumed]).toEqual(["hello", [A, A], 0]);
    server.stop();
  });

  test("is not resumed by another identity, for another peer or with another certificate", async () => {
    const server = serve();
    const other = await testLeaf(root, ["spiffe://test.mesh/ns/default/sa/c"]);
    const mesh = client(a, other);
    await dialBy(mesh, server.port, { as: A });
    await dialBy(mesh, server.port, { as: other.identity });
    const wider = [B, "spiffe://test.mesh/ns/default/sa/d"];
    await dialBy(mesh, server.port, { as: A, peers: wider });
    mesh.setKeys({ identities: [await testLeaf(root, [A]), other], trustBundle: [root.anchor] });
    await dialBy(mesh, server.port, { as: A });
    expect([callers(server), server.resumed]).toEqual([[A, other.identity, A, A], 0]);
    server.stop();
  });

  test("is not resumed after either end's trust bundle or the server's certificate changed", async () => {
    const server = serve();
    const second = await testCa("second");
    const both = [root.anchor, second.anchor];
    server.setKeys({ identities: [b], trustBundle: both });
    const leaf = await testLeaf(second, [A]);
    const mesh = client(leaf);
    await dialBy(mesh, server.port, { as: A });
    await dialBy(mesh, server.port, { as: A });
    expect(server.resumed).toBe(1);
    server.setKeys({ identities: [await testLeaf(root, [B])], trustBundle: both });
    await dialBy(mesh, server.port, { as: A });
    expect([server.accepted.length, server.proven, server.resumed]).toEqual([3, 3, 1]);
    server.setKeys({ identities: [b], trustBundle: [root.anchor] });
    await dialBy(mesh, server.port, { as: A });
    expect([server.refused, server.accepted.length]).toEqual([["untrusted_issuer"], 3]);
    mesh.setKeys({ identities: [leaf], trustBundle: [second.anchor] });
    const { reason } = await dialBy(mesh, server.port, { as: A });
    expect(reason).toEqual({ is: "connect_failed", code: "untrusted_issuer" });
    server.stop();
  });

  test("is rejected once the certificate that created the session has expired", async () => {
    const server = serve();
    const lifetimeMs = 60_000;
    const mesh = client(await testLeaf(root, [A], lifetimeMs));
    await dialBy(mesh, server.port, { as: A });
    expect(server.accepted.length).toBe(1);
    const { wallMs } = loop;
    loop.wallMs = () => Date.now() + lifetimeMs;
    try {
      await dialBy(mesh, server.port, { as: A });
      await until(() => server.refused.length > 0);
    } finally {
      loop.wallMs = wallMs;
    }
    expect([server.refused, server.accepted.length]).toEqual([["expired"], 1]);
    server.stop();
  });

  test("is rejected once an intermediate of the session has expired", async () => {
    const server = serve();
    const mesh = client(await leafOfIntermediate(60_000));
    await dialBy(mesh, server.port, { as: A });
    const { wallMs } = loop;
    loop.wallMs = () => Date.now() + 60_000;
    try {
      await dialBy(mesh, server.port, { as: A });
      await until(() => server.refused.length > 0);
    } finally {
      loop.wallMs = wallMs;
    }
    expect([server.refused, server.accepted.length]).toEqual([["expired"], 1]);
    server.stop();
  });

  test("is verified anew if the first one was rejected", async () => {
    const server = serve();
    const second = await testCa("second");
    const mesh = client(await testLeaf(second, [A]));
    await dialBy(mesh, server.port, { as: A });
    await until(() => server.refused.length === 1);
    server.setKeys({ identities: [b], trustBundle: [root.anchor, second.anchor] });
    await dialBy(mesh, server.port, { as: A });
    expect([callers(server), server.resumed]).toEqual([[A], 0]);
    server.stop();
  });
});

test("a TLS context is created at its identity's first use, and survives other identities' keys", async () => {
  const server = serve();
  const { createSecureContext } = tls;
  let created = 0;
  tls.createSecureContext = (options) => {
    created++;
    return createSecureContext(options);
  };
  try {
    const mesh = new MeshTls(loop, MESH_ALPNS, 0);
    mesh.setKeys({ identities: [a], trustBundle: [root.anchor] });
    expect(created).toBe(0);
    await dialBy(mesh, server.port, { as: A });
    expect(created).toBe(2);
    mesh.setKeys({ identities: [{ ...a }, b], trustBundle: [root.anchor] });
    expect((await dialBy(mesh, server.port, { as: A })).text).toBe("hello");
    expect(created).toBe(2);
  } finally {
    tls.createSecureContext = createSecureContext;
    server.stop();
  }
});

test("a silent host behind a gateway does not block dials to other hosts behind it", async () => {
  const silent = createServer().listen(0, "127.0.0.1");
  await once(silent, "listening");
  const { port } = silent.address() as AddressInfo;
  const server = serve();
  const mesh = new MeshTls(loop, MESH_ALPNS);
  mesh.setKeys({ identities: [a], trustBundle: [root.anchor] });
  const behind = (host: string) => ({
    as: A,
    crossNetwork: { host, gateways: [], connectTimeoutMs: 1_000 },
  });
  for (let i = 0; i < WINDOW_MIN; i++) void dialBy(mesh, port, behind("silent"));
  expect((await dialBy(mesh, server.port, behind("live"))).text).toBe("hello");
  server.stop();
  silent.close();
});

test("a paused stream delivers nothing until it is resumed, then everything in order", async () => {
  // The size of the last read varies with the length.
  for (let bytes = 500_000; bytes < 640_000; bytes += 7_001) await sendToPausingReader(bytes);
});

async function sendToPausingReader(length: number): Promise<void> {
  const sent = new Uint8Array(length).map((_, i) => (i * 7) & 255);
  const got: Uint8Array[] = [];
  const ended = Promise.withResolvers<void>();
  const server = serve((stream) => {
    let isPaused = false;
    stream.handler = {
      ...quiet,
      onData: (s, bytes, start, end) => {
        expect(isPaused).toBe(false);
        got.push(bytes.slice(start, end));
        isPaused = true;
        s.pause();
        loop.again({
          onReady: () => {
            isPaused = false;
            s.resume();
          },
        });
      },
      onEnd: () => ended.resolve(),
    };
  });
  const mesh = new MeshTls(loop, MESH_ALPNS);
  mesh.setKeys({ identities: [a], trustBundle: [root.anchor] });
  let at = 0;
  const push = (stream: Stream): void => {
    at += stream.write(sent, at, sent.length);
    if (at === sent.length) stream.endWrite();
  };
  const target = { address: "127.0.0.1", port: server.port, serverName: NAME };
  mesh.dial(
    { is: "mesh", as: A, alpn: MESH_ALPN_STREAMS, peers: [B], ...target },
    { ...quiet, onOpen: push, onWritable: push },
  );
  await ended.promise;
  expect(Buffer.concat(got).equals(Buffer.from(sent))).toBe(true);
  server.stop();
}

test("a peer whose app reads nothing for seconds keeps its connection and every byte, whether or not all fits into the kernel's buffers", async () => {
  const received: { stream: Stream; count: number; reason: CloseReason | undefined }[] = [];
  const server = serve((stream) => {
    const one: (typeof received)[number] = { stream, count: 0, reason: undefined };
    stream.handler = {
      ...quiet,
      onData: (_s, _bytes, start, end) => {
        one.count += end - start;
      },
      onClose: (_s, reason) => {
        one.reason = reason;
      },
    };
    stream.pause();
    received.push(one);
  });
  const mesh = new MeshTls(loop, MESH_ALPNS);
  mesh.setKeys({ identities: [a], trustBundle: [root.anchor] });
  const wanted = [700_000, 24_000_000];
  const piece = new Uint8Array(100_000);
  const ends: CloseReason[] = [];
  for (const bytes of wanted) {
    let left = bytes;
    const pour = (s: Stream): void => {
      while (left > 0) {
        const sent = s.write(piece, 0, Math.min(left, piece.length));
        if (sent === 0) return;
        left -= sent;
      }
    };
    const target = {
      address: "127.0.0.1",
      port: server.port,
      serverName: NAME,
      alpn: MESH_ALPN_STREAMS,
    };
    mesh.dial(
      { is: "mesh", ...target, as: A, peers: [B] },
      { ...quiet, onOpen: pour, onWritable: pour, onClose: (_s, reason) => ends.push(reason) },
    );
  }
  await until(() => received.length === wanted.length);
  // Checks that nothing happens for longer than TCP_USER_TIMEOUT plus the grace period after it.
  await new Promise((resolve) => setTimeout(resolve, 5_500));
  expect([...ends, ...received.map(({ reason }) => reason)]).toEqual([undefined, undefined]);
  for (const { stream } of received) stream.resume();
  const counts = (): number[] => received.map(({ count }) => count).toSorted((x, y) => x - y);
  await until(() => counts().join() === wanted.join());
  for (const { stream } of received) stream.close();
  server.stop();
});
