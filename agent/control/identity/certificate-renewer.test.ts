// Tests requesting, storing and renewing workload certificates.
import { beforeEach, expect, test } from "bun:test";
import type { CertificateRequest } from "#agent/api/messages/host-requests.ts";
import { BACKDATE_MS, SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { RequestFailure } from "#agent/control/client/server-client.ts";
import { TrustBundle } from "#agent/pki/trust-bundle.ts";
import { createRoot } from "#agent/pki/x509.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import {
  CertificateRenewer,
  POLL_INTERVAL_MS,
  RETRY_MAX_MS,
  URGENT_RETRY_MAX_MS,
} from "./certificate-renewer.ts";
import type { StoredIdentity } from "./identity-files.ts";

const HOUR = 3_600_000;
const LIFETIME = 24 * HOUR;
const HOST = "spiffe://mesh.test/ns/ironmesh-system/sa/host.vm-1";
const A = "spiffe://mesh.test/ns/default/sa/a";
const B = "spiffe://mesh.test/ns/default/sa/b";
const settled = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));
const root = (await createRoot({ trustDomain: "mesh.test", nowMs: 0, lifetimeMs: HOUR }))
  .certificatePem;

/**
 * Keys are numbered and certificates only name their identity, because the renewer parses neither.
 */
class World {
  lifetimeMs = LIFETIME;
  readonly clock = new VirtualClock();
  readonly disk = new Map<string, StoredIdentity>();
  readonly requests: string[][] = [];
  readonly emitted: string[][] = [];
  response: "issue" | "unreachable" | "too soon" | "deny B" | "wrong" = "issue";
  keys = 0;
  revokedKey = "";
  /** False if only the host's clock is wrong. */
  sharesClock = true;
  serverBehindMs = 0;
  renewer = this.open();

  open(): CertificateRenewer {
    const trust = new TrustBundle("mesh.test");
    trust.replace([root]);
    return new CertificateRenewer(
      { host: "vm-1" },
      {
        files: {
          load: async () => [...this.disk.values()],
          write: (held) => void this.disk.set(held.identity, held),
          remove: (identity) => void this.disk.delete(identity),
        },
        client: { post: async (_path, body) => this.#post(body as CertificateRequest) },
        maker: {
          createCsr: async (identity) => ({ csrPem: identity, keyPem: `key ${++this.keys}` }),
          check: async ({ identity }, [leaf]) =>
            leaf === `certificate of ${identity}` ? ok(this.#validity()) : err("it is for another"),
        },
        revocations: { isRevoked: (one) => one.isRevoked ?? one.keyPem === this.revokedKey },
        trust,
        clock: this.clock,
        timers: this.clock,
        random: new SeededRandom(5),
        log: SILENT_LOG,
        onIdentities: (held) =>
          this.emitted.push(held.map(({ identity, keyPem }) => `${identity} ${keyPem}`)),
        onTrust() {},
      },
    );
  }

  #validity() {
    const behindMs = this.serverBehindMs + (this.sharesClock ? 0 : this.clock.wallAheadMs);
    const signedAtMs = this.clock.wallMs() - behindMs;
    return { notBeforeMs: signedAtMs - BACKDATE_MS, notAfterMs: signedAtMs + this.lifetimeMs };
  }

  #post({ csrs }: CertificateRequest): Result<unknown, RequestFailure> {
    this.requests.push([...csrs]);
    if (this.response === "unreachable") return err({ is: "unreachable", reason: "away" });
    if (this.response === "too soon")
      return err({ is: "too_soon", reason: "asked too often", retryAfterMs: 90_000 });
    if (this.response === "deny B" && csrs.includes(B))
      return err({ is: "refused", status: 403, code: "identity_not_granted", message: "no" });
    const of = (csr: string): string => `certificate of ${this.response === "wrong" ? "x" : csr}`;
    const issued = csrs.map((csr) => ({ identity: csr, certificates: [of(csr), root] }));
    return ok({ issued, trust: { sequence: 0, roots: [root], issuing: 0, spreadMs: 0 } });
  }

  async pass(ms: number, stepMs = 10_000): Promise<void> {
    for (let passed = 0; passed < ms; passed += stepMs) {
      this.clock.pass(Math.min(stepMs, ms - passed));
      await settled();
    }
  }

  /** Starts as a joined host, with the host's own identity on disk. */
  async start(): Promise<void> {
    const issuedAtMs = this.clock.wallMs();
    this.disk.set(HOST, {
      identity: HOST,
      certificates: ["c", root],
      keyPem: "key 0",
      issuedAtMs,
      ...this.#validity(),
    });
    await this.renewer.boot();
    this.renewer.start();
  }
}

let world: World;
beforeEach(async () => {
  world = new World();
  await world.start();
});

test("a new workload gets a key and certificate at once, and both are stored", async () => {
  await world.renewer.setIdentities([A]);
  expect(world.requests).toEqual([[A]]);
  expect(world.disk.get(A)?.keyPem).toBe("key 1");
  expect(world.emitted.at(-1)).toEqual([`${HOST} key 0`, `${A} key 1`]);
});

test("a denied identity is requested again soon after a new version, which may grant it", async () => {
  world.response = "deny B";
  void world.renewer.setIdentities([B]);
  await world.pass(600_000);
  world.response = "issue";
  world.requests.length = 0;
  void world.renewer.setIdentities([B]);
  await world.pass(2_000, 500);
  expect(world.requests).toEqual([[B]]);
  expect(world.disk.has(B)).toBe(true);
});

test("a new version does not cause a retry before the server's retry-after time", async () => {
  world.response = "too soon";
  void world.renewer.setIdentities([B]);
  await world.pass(5_000, 500);
  world.requests.length = 0;
  void world.renewer.setIdentities([B]);
  await world.pass(60_000);
  expect(world.requests).toEqual([]);
});

test("a host that was off for days renews its own certificate first, then those of its workloads", async () => {
  await world.renewer.setIdentities([A]);
  world.renewer.stop();
  world.clock.pass(3 * LIFETIME);
  world.requests.length = 0;
  world.response = "unreachable";
  world.renewer = world.open();
  await world.renewer.boot();
  world.renewer.start();
  void world.renewer.setIdentities([A]);
  await world.pass(20_000, 500);
  expect(new Set(world.requests.flat())).toEqual(new Set([HOST]));
  expect(world.requests.length).toBeLessThan(10);
  world.response = "issue";
  world.requests.length = 0;
  await world.pass(60_000);
  expect(world.requests).toEqual([[HOST], [A]]);
});

test("a certificate is renewed with a new key between half and six tenths of its life, the old one serving until then", async () => {
  await world.renewer.setIdentities([A]);
  await world.pass(0.499 * LIFETIME, 60_000);
  expect(world.requests).toHaveLength(1);
  expect(world.renewer.identities.map(({ keyPem }) => keyPem)).toEqual(["key 0", "key 1"]);
  await world.pass(0.102 * LIFETIME, 60_000);
  expect(world.requests.slice(1).flat().sort()).toEqual([A, HOST].sort());
  const keys = world.renewer.identities.map(({ keyPem }) => keyPem).sort();
  expect(keys).toEqual(["key 2", "key 3"]);
});

test("a certificate of a week is renewed as early as one of a day", async () => {
  world.lifetimeMs = 7 * LIFETIME;
  await world.renewer.setIdentities([A]);
  await world.pass(11.9 * HOUR, 60_000);
  expect(world.requests).toHaveLength(1);
  await world.pass(2.6 * HOUR, 60_000);
  expect(world.requests.slice(1).flat()).toContain(A);
});

test("renewAll renews all certificates before they are due", async () => {
  await world.renewer.setIdentities([A]);
  expect(world.renewer.renewAll()).toBe(2);
  await world.pass(100, 10);
  expect(world.requests.slice(1).flat().sort()).toEqual([A, HOST].sort());
  expect(world.renewer.own?.keyPem).not.toBe("key 0");
});

test("while the server is unreachable, renewals back off and the old certificate stays in use", async () => {
  world.response = "unreachable";
  await world.pass(0.61 * LIFETIME, 60_000);
  const before = world.requests.length;
  await world.pass(HOUR);
  const tries = world.requests.length - before;
  expect(tries).toBeGreaterThanOrEqual(HOUR / RETRY_MAX_MS - 2);
  expect(tries).toBeLessThan((2 * HOUR) / RETRY_MAX_MS + 2);
  expect(world.renewer.own?.keyPem).toBe("key 0");
  world.response = "issue";
  await world.pass(2 * RETRY_MAX_MS);
  expect(world.renewer.own?.keyPem).not.toBe("key 0");
});

test("an expired certificate is renewed within 10 s of the server's return, however long it was away", async () => {
  world.response = "unreachable";
  await world.pass(LIFETIME, 60_000);
  const before = world.requests.length;
  await world.pass(10 * URGENT_RETRY_MAX_MS);
  expect(world.requests.length - before).toBeWithin(9, 22);
  world.response = "issue";
  await world.pass(URGENT_RETRY_MAX_MS + 1_000);
  expect(world.renewer.own?.keyPem).not.toBe("key 0");
});

test("a rate-limited request is retried after the given time, with all identities in one batch", async () => {
  world.response = "too soon";
  void world.renewer.setIdentities([A, B]);
  await world.pass(89_000);
  expect(world.requests).toEqual([[A, B]]);
  world.response = "issue";
  await world.pass(62_000);
  expect(world.requests).toEqual([
    [A, B],
    [A, B],
  ]);
});

test("a denied identity does not block the other identities", async () => {
  world.response = "deny B";
  const all = world.renewer.setIdentities([A, B]);
  await world.pass(100, 10);
  expect(world.renewer.identities.map(({ identity }) => identity)).toEqual([HOST, A]);
  world.response = "issue";
  await world.pass(10_000, 100);
  await all;
  expect(world.renewer.identities.map(({ identity }) => identity)).toEqual([HOST, A, B]);
});

test.each(["issue", "deny B", "wrong", "unreachable", "too soon"] as const)(
  "new identities count as being issued until the server's first response is: %s",
  async (response) => {
    world.response = response;
    world.renewer.addIdentities([B, ...Array.from({ length: 200 }, (_, i) => `${A}${i}`)]);
    expect(world.renewer.isIssuing).toBe(true);
    await world.pass(100, 10);
    expect(world.renewer.isIssuing).toBe(false);
  },
);

test("adding an identity keeps the keys of the others", async () => {
  await world.renewer.setIdentities([A]);
  world.renewer.addIdentities([B]);
  await world.pass(100, 10);
  expect(world.renewer.identities.map(({ identity }) => identity)).toEqual([HOST, A, B]);
});

test("a certificate for another identity is rejected", async () => {
  world.response = "wrong";
  void world.renewer.setIdentities([A]);
  await world.pass(100, 10);
  expect(world.disk.has(A)).toBe(false);
  expect(world.renewer.identities.map(({ identity }) => identity)).toEqual([HOST]);
});

test("the key of a removed workload is deleted from memory and disk, and the host's key stays", async () => {
  await world.renewer.setIdentities([A, B]);
  await world.renewer.setIdentities([B]);
  await settled();
  expect([...world.disk.keys()]).toEqual([HOST, B]);
  expect(world.emitted.at(-1)?.map((text) => text.split(" ")[0])).toEqual([HOST, B]);
});

test("a restart uses the stored certificates and requests none that is not due", async () => {
  await world.renewer.setIdentities([A]);
  world.renewer.stop();
  const again = world.open();
  await again.boot();
  again.start();
  await again.setIdentities([A]);
  await settled();
  expect(again.identities.map(({ keyPem }) => keyPem)).toEqual(["key 0", "key 1"]);
  expect(world.requests).toHaveLength(1);
});

for (const [side, aheadMs] of [
  ["ahead", 2 * LIFETIME],
  ["behind", -2 * LIFETIME],
] as const) {
  test(`after a minute with a clock that was two days ${side}, renewal is on time`, async () => {
    world.response = "unreachable"; // the server's certificate looks invalid
    world.clock.wallAheadMs = aheadMs;
    await world.pass(60_000, 1_000);
    world.clock.wallAheadMs = 0;
    world.response = "issue";
    world.requests.length = 0;
    await world.pass(0.49 * LIFETIME, 600_000);
    expect(world.requests).toEqual([]);
    await world.pass(0.13 * LIFETIME, 600_000);
    expect(world.requests).toEqual([[HOST]]);
  });

  test(`a certificate from clocks that were two days ${side} gives way to the previous one, also after a restart`, async () => {
    world.clock.wallAheadMs = aheadMs;
    await world.pass(2 * POLL_INTERVAL_MS, 1_000);
    expect(world.renewer.own?.keyPem).toBe("key 1");
    world.response = "unreachable";
    world.clock.wallAheadMs = 0;
    await world.pass(POLL_INTERVAL_MS, 1_000);
    expect(world.emitted.at(-1)).toEqual([`${HOST} key 0`]);
    const restarted = world.open();
    await restarted.boot();
    expect(restarted.own?.keyPem).toBe("key 0");
    world.response = "issue";
    await world.pass(RETRY_MAX_MS, 1_000);
    expect(world.disk.get(HOST)?.previous?.keyPem).toBe("key 0");
    expect(world.renewer.own?.notAfterMs).toBeGreaterThan(world.clock.wallMs() + LIFETIME / 2);
    expect(world.renewer.own?.notBeforeMs).toBeLessThan(world.clock.wallMs());
  });
}

test("a host whose clock is 16 hours ahead renews once, not in a loop", async () => {
  world.sharesClock = false;
  world.clock.wallAheadMs = 16 * HOUR;
  await world.pass(HOUR);
  expect(world.requests).toEqual([[HOST]]);
});

test("a certificate from a server whose clock was 16 hours behind is renewed before it expires", async () => {
  world.serverBehindMs = 16 * HOUR;
  world.renewer.renewAll();
  await settled();
  expect(world.renewer.own?.keyPem).toBe("key 1");
  world.serverBehindMs = 0;
  await world.pass(7 * HOUR, 600_000);
  expect(world.renewer.own?.keyPem).toBe("key 2");
});

test("a host whose clock falls behind renews after half the lifetime has really passed", async () => {
  await world.pass(0.4 * LIFETIME, 600_000);
  world.sharesClock = false;
  world.clock.wallAheadMs = -0.39 * LIFETIME;
  await world.pass(0.22 * LIFETIME, 600_000);
  expect(world.requests[0]).toEqual([HOST]);
});

test("a revoked certificate stays marked after its entry has expired, until it is replaced", async () => {
  await world.renewer.setIdentities([B]);
  [world.response, world.revokedKey] = ["deny B", "key 1"];
  world.renewer.renewRevoked();
  await settled();
  world.renewer.stop();
  world.revokedKey = "";
  world.renewer = world.open();
  await world.start();
  await world.pass(1_000);
  expect(world.renewer.identities[1]?.isRevoked).toBe(true);
  world.response = "issue";
  await world.pass(RETRY_MAX_MS);
  expect(world.renewer.identities[1]).not.toHaveProperty("isRevoked");
});
