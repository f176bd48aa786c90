// Tests that a UDP flow keeps its socket at the app while its session gets new keys.
import { describe, expect, test } from "bun:test";
import type { SessionRekey } from "#agent/base/net/datagrams.ts";
import { SealedDatagrams } from "#agent/protocol/mesh/datagram-cipher.ts";
import { UDP_BOUNDS } from "#agent/proxy/udp/udp-context.ts";
import { CLIENT_ID, SERVER_ID } from "#test/support/mesh/mesh-fixture.ts";
import { UdpMesh } from "#test/support/mesh/udp-mesh.ts";

const LIFETIME_MS = 400_000;

function withFlow(): UdpMesh {
  const mesh = new UdpMesh();
  mesh.send("first");
  mesh.settle();
  return mesh;
}

function renew(mesh: UdpMesh, ...identities: string[]): void {
  for (const plane of [mesh.caller, mesh.called, ...mesh.otherThreads])
    plane.onCertificatesRenewed(new Set(identities));
}

const toServer = (mesh: UdpMesh) => mesh.cable.sent.filter(({ path }) => path.endsWith(":15008"));
/** The key phase of each datagram from the client's agent. */
const phases = (mesh: UdpMesh): number[] => toServer(mesh).map(({ bytes }) => (bytes[0] ?? 0) >> 7);

describe.each(["the session's", "another"])("a rekey that reaches %s thread", (thread) => {
  test.each([
    ["the client's certificate", [CLIENT_ID]],
    ["the server's certificate", [SERVER_ID]],
    ["both certificates", [CLIENT_ID, SERVER_ID]],
  ])("after a renewal of %s loses no datagram, and keeps the source port", (_, identities) => {
    const mesh = withFlow();
    if (thread === "another") mesh.addServerThread();
    for (let i = 0; i < 300; i++) {
      if (i % 100 === 0) renew(mesh, ...identities);
      mesh.send(`${i}`);
      mesh.settle(2);
    }
    mesh.settle(UDP_BOUNDS.dialTimeoutMs * 2);
    mesh.send("last");
    mesh.settle();
    const rekeys = 3 * identities.length;
    expect([mesh.callers.size, mesh.sessions]).toEqual([1, 1 + rekeys]);
    expect([mesh.atApp.length, mesh.atClient.replies.length]).toEqual([302, 302]);
    expect(phases(mesh).at(-1)).toBe(rekeys % 2);
    expect([mesh.called.accepted, mesh.otherThreads[0]?.accepted ?? 0]).toEqual([1, 0]);
  });

  test("extends the session to the end of the new certificate, and no further", () => {
    const mesh = new UdpMesh();
    const issue = () => mesh.fabric.notAfterMs.set(CLIENT_ID, mesh.clock.wallMs() + LIFETIME_MS);
    issue();
    for (let second = 0; second < 640; second += 10) {
      if (second === 200) {
        if (thread === "another") mesh.addServerThread();
        issue();
        renew(mesh, CLIENT_ID);
      }
      mesh.send(`${second}`);
      mesh.settle(10_000);
    }
    expect([mesh.texts().length, mesh.texts().at(-1), mesh.callers.size]).toEqual([60, "590", 1]);
  });
});

test("a flow that only receives gets new keys before the server's certificate ends", () => {
  const mesh = new UdpMesh();
  const issue = () => mesh.fabric.notAfterMs.set(SERVER_ID, mesh.clock.wallMs() + LIFETIME_MS);
  issue();
  mesh.send("subscribe");
  mesh.settle();
  const path = `10.0.0.2:8080>${[...mesh.callers][0]}`;
  for (let second = 0; second < 500; second += 10) {
    if (second === 200) issue();
    mesh.cable.deliver({ path, bytes: Uint8Array.of(1) });
    mesh.settle(10_000);
  }
  expect(mesh.atClient.replies).toHaveLength(51);
});

test("a client that only receives loses its session once its certificate has ended", () => {
  const mesh = new UdpMesh();
  mesh.fabric.notAfterMs.set(CLIENT_ID, mesh.clock.wallMs() + LIFETIME_MS);
  mesh.send("subscribe");
  mesh.settle();
  const path = `10.0.0.2:8080>${[...mesh.callers][0]}`;
  for (let second = 0; second < 500; second += 10) {
    mesh.cable.deliver({ path, bytes: Uint8Array.of(1) });
    mesh.settle(10_000);
  }
  // The first reply, and those until the sweep at 405 s.
  expect([mesh.atClient.replies.length, mesh.called.accepted]).toEqual([42, 0]);
});

test("keys at half of their usage limit are replaced in place", () => {
  // The real limit takes millions of datagrams. Here the first keys of both ends have reached it.
  const { prototype } = SealedDatagrams;
  const real = Object.getOwnPropertyDescriptor(prototype, "isHalfSpent") as PropertyDescriptor;
  const mesh = withFlow();
  Object.defineProperty(prototype, "isHalfSpent", { get: () => mesh.sessions === 1 });
  try {
    for (const text of ["worn", "fresh"]) {
      mesh.send(text);
      mesh.settle();
    }
  } finally {
    Object.defineProperty(prototype, "isHalfSpent", real);
  }
  expect([mesh.atClient.replies.length, mesh.callers.size]).toEqual([3, 1]);
  expect(mesh.sessions).toBeGreaterThan(1);
});

test("the previous keys open delayed datagrams for a short time, and each only once", () => {
  const mesh = withFlow();
  const delays = [UDP_BOUNDS.lingerMs / 2, UDP_BOUNDS.lingerMs * 2];
  mesh.cable.fate = () => delays.shift() ?? true;
  for (const text of ["late", "too late"]) mesh.send(text);
  renew(mesh, CLIENT_ID);
  mesh.settle();
  for (const sent of toServer(mesh).slice(0, 1)) mesh.cable.deliver(sent);
  mesh.settle(UDP_BOUNDS.lingerMs * 2);
  expect(mesh.texts()).toEqual(["first", "late"]);
  expect([mesh.dropped("replayed"), mesh.dropped("forged")]).toEqual([1, 1]);
});

test.each([
  ["peerAddress", "10.0.0.3"],
  ["port", 1],
  ["identity", SERVER_ID],
  ["serverName", "other"],
] as const)(
  "a rekey with another %s is ignored, and the flow keeps its port in a new session",
  (field, value) => {
    const mesh = withFlow();
    mesh.addServerThread();
    mesh.relay = (rekey: SessionRekey) => mesh.called.rekey({ ...rekey, [field]: value });
    renew(mesh, CLIENT_ID);
    for (let i = 0; i < 100; i++) {
      mesh.send(`${i}`);
      mesh.settle(100);
    }
    expect(phases(mesh)).not.toContain(1);
    expect([mesh.atApp.length, mesh.callers.size, mesh.sessions]).toEqual([101, 1, 3]);
  },
);

test("a renewal during the first dial loses no queued datagram", () => {
  const mesh = new UdpMesh();
  mesh.send("queued");
  renew(mesh, CLIENT_ID);
  mesh.settle();
  expect([mesh.texts(), mesh.sessions]).toEqual([["queued"], 2]);
});

test("a session without flows is closed instead of rekeyed", () => {
  const mesh = withFlow();
  mesh.settle(UDP_BOUNDS.flowIdleMs * 1.5);
  expect(mesh.called.accepted).toBe(1);
  renew(mesh, CLIENT_ID);
  mesh.settle(UDP_BOUNDS.lingerMs * 2);
  expect([mesh.called.accepted, mesh.sessions]).toEqual([0, 1]);
});

test.each(["atClient", "atServer"] as const)(
  "no key repeats across directions and rekeys, even if the secret %s never changes",
  (end) => {
    const mesh = new UdpMesh();
    const keys = new Set<string>();
    const real = mesh[end].crypto;
    mesh[end].crypto = {
      ...real,
      randomBytes: (length) => new Uint8Array(length),
      aead: (key) => {
        keys.add(key.join());
        return real.aead(key);
      },
    };
    for (let round = 0; round < 3; round++) {
      mesh.send("text");
      mesh.settle();
      renew(mesh, CLIENT_ID);
      mesh.settle();
    }
    expect([mesh.atClient.replies.length, mesh.sessions, keys.size]).toEqual([3, 4, 8]);
  },
);
