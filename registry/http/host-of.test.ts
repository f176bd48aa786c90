// Tests which client certificates identify a host.
import { expect, test } from "bun:test";
import { BACKDATE_MS } from "#agent/base/clock.ts";
import { serialFor } from "#registry/ca/membership-serial.ts";
import type { HostRecord, Store } from "#registry/store/store.ts";
import { hostOf, NOT_A_MEMBER } from "./host-of.ts";
import type { Peer } from "./peer.ts";

const HOST = { name: "vm-1", memberSinceMs: 5_000_500 } as HostRecord;
const PEER = {
  is: "verified",
  identity: "spiffe://mesh/ns/ironmesh-system/sa/host.vm-1",
  notBeforeMs: 5_000_000 - BACKDATE_MS,
  notAfterMs: 9_000_000,
  serial: serialFor(HOST, "ironmesh-system/host.vm-1"),
} as const;

async function authenticate(peer: Peer, host = HOST): Promise<string> {
  const store = { host: async (name) => (name === host.name ? host : undefined) } as Store;
  const found = await hostOf(peer, "mesh", store);
  return found.ok ? found.value.name : found.error;
}

test("a host's certificate identifies it only while it is a member", async () => {
  expect(await authenticate(PEER)).toBe("vm-1");
  expect(await authenticate(PEER, { ...HOST, name: "vm-2" })).toBe(NOT_A_MEMBER);
});

test.each([
  "spiffe://mesh/ns/default/sa/host.vm-1",
  "spiffe://other/ns/ironmesh-system/sa/host.vm-1",
  "spiffe://mesh/ns/ironmesh-system/sa/node.vm-1",
  "host.vm-1",
])("a certificate for %s identifies no host", async (identity) => {
  expect(await authenticate({ ...PEER, identity })).toContain("does not belong to a host");
});

test("a certificate of an earlier membership identifies no host", async () => {
  const serial = serialFor({ ...HOST, memberSinceMs: 1 }, "");
  expect(await authenticate({ ...PEER, serial })).toContain("earlier host");
  expect(await authenticate({ ...PEER, notBeforeMs: PEER.notBeforeMs - 1_000 })).toContain(
    "earlier host",
  );
  expect(await authenticate(PEER, { ...HOST, minIssuedAtMs: 5_001_000 })).toContain("earlier host");
});

test.each<[Peer, string]>([
  [{ is: "none" }, "needs the host's client certificate"],
  [{ is: "refused", reason: "CERT_UNTRUSTED" }, "rejected: CERT_UNTRUSTED"],
  [{ is: "expired", chain: [] }, "it has expired"],
])("the unverified peer %j gets the reason for its rejection", async (peer, reason) => {
  expect(await authenticate(peer)).toContain(reason);
});
