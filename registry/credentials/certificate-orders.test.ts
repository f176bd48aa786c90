// Tests certificate orders and renewals over a real store, with a stub ACME server and a virtual
// clock.
import { beforeEach, expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { ok } from "#agent/base/result.ts";
import { SecretCipher } from "#registry/keys/secret-cipher.ts";
import { challengeOf, orderOf, secretOf } from "#registry/model/gateway-secrets.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import type { AccessChange } from "#registry/store/store.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { type TestCa, testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { AcmeFailure, type orderCertificate } from "./acme-order.ts";
import { CertificateOrders } from "./certificate-orders.ts";
import { type Order, renewalMs } from "./renewal.ts";
import { SecretCodec, type StoredCredential } from "./stored-secrets.ts";

const DAY = 86_400_000;
const SERVER = { directory: "https://acme.test/dir" };
const secretCodec = new SecretCodec(new SecretCipher(new Uint8Array(32).fill(1)));

/** The wall clock starts at the real time, because the certificates are real. */
class Clock extends VirtualClock {
  readonly #beganMs = Date.now() - super.nowMs();
  /** Virtual time since the test began. */
  get passedMs(): number {
    return this.wallMs() - Date.now();
  }
  override wallMs(): number {
    return this.#beganMs + this.nowMs() + this.wallAheadMs;
  }
}

let clock: Clock;
let store: SqliteStore;
let ca: TestCa;
/** The host names of each order. */
let ordered: string[];
let refusal: Error | undefined;
/** Overrides for issued certificates: names that differ from the order, and the lifetime. */
let given: readonly string[] | undefined;
let lifeMs: number;
/** Runs while the ACME server validates the challenges. */
let duringValidation: () => Promise<unknown>;

const change = (parts: Partial<AccessChange>) =>
  store.changeAccess(() =>
    ok({
      putOperators: [],
      removeOperators: [],
      removeTokens: [],
      actions: [],
      user: "ann",
      atMs: 0,
      ...parts,
    }),
  );
const putOrder = (parts: Partial<Order> = {}) =>
  change({
    putSecrets: [
      secretCodec.seal(orderOf("shop"), {
        hosts: ["shop.example.com"],
        server: SERVER,
        atMs: 0,
        user: "ann",
        ...parts,
      }),
    ],
  });
const secrets = async () => (await store.access()).secrets;
const certificate = async () =>
  secretCodec.read<StoredCredential>(await secrets(), secretOf("shop"))?.certificate;

const order: typeof orderCertificate = async (hosts, _server, _account, { publish }) => {
  ordered.push(hosts.join());
  await publish([{ token: "a-token-for-the-shop", keyAuthorization: "yes" }]);
  await duringValidation();
  if (refusal !== undefined) throw refusal;
  const names = given ?? hosts;
  const { certificates, keyPem } = await testLeaf(ca, names, lifeMs + clock.passedMs);
  return { certificate: certificates.join(""), key: keyPem };
};
const makeOrders = () =>
  new CertificateOrders({
    store,
    secretCodec,
    order,
    clock,
    timers: clock,
    random: new SeededRandom(1),
    log: SILENT_LOG,
    changeAccess: (compute) => store.changeAccess(compute),
    hosts: async () => [],
  });

/** Runs one poll of the orders, and schedules no further one. */
async function poll(): Promise<void> {
  const orders = makeOrders();
  await orders.reconcile();
  orders.stop();
}

beforeEach(async () => {
  clock = new Clock();
  store = new SqliteStore({ path: ":memory:", epoch: 1 });
  ca = await testCa();
  [ordered, refusal, given, lifeMs] = [[], undefined, undefined, 90 * DAY];
  duringValidation = () => Promise.resolve();
});

test("a certificate is ordered once, and again only in the last third of its life", async () => {
  await putOrder();
  await poll();
  await poll();
  expect(ordered).toEqual(["shop.example.com"]);
  expect((await certificate())?.names).toEqual(["shop.example.com"]);
  clock.pass(59 * DAY);
  await poll();
  expect(ordered).toHaveLength(1);
  clock.pass(6 * DAY);
  await poll();
  expect(ordered).toHaveLength(2);
  const audit = (await store.audit(9)).map(({ action }) => action);
  expect(audit[0]).toBe("get certificate for secret shop by ACME");
});

test("a renewal starts when it is due, and not at the next periodic check", async () => {
  await putOrder();
  await poll();
  const first = await certificate();
  if (first === undefined) throw new Error("no certificate was stored");
  clock.pass(Math.ceil(renewalMs(first)) - clock.wallMs() - 2_000);
  const orders = makeOrders();
  await orders.reconcile();
  expect(ordered).toHaveLength(1);
  const renewing = Promise.withResolvers<void>();
  duringValidation = async () => renewing.resolve();
  clock.pass(2_000);
  await renewing.promise;
  expect(ordered).toHaveLength(2);
  await orders.reconcile();
  orders.stop();
});

test("a new host name causes a new order, with the same account", async () => {
  await putOrder();
  await poll();
  const accounts = async () =>
    (await secrets()).filter(({ name }) => name.startsWith("account/")).length;
  await putOrder({ hosts: ["shop.example.com", "www.example.com"] });
  await poll();
  expect(ordered[1]).toBe("shop.example.com,www.example.com");
  expect(await accounts()).toBe(1);
});

test("challenge responses exist during validation and are removed afterwards, also on failure", async () => {
  const challengeCount = async () =>
    (await secrets()).filter(({ name }) => name.startsWith(challengeOf("shop", ""))).length;
  await putOrder();
  for (const outcome of [new AcmeFailure("no"), undefined]) {
    refusal = outcome;
    let seen = 0;
    duringValidation = async () => {
      seen = await challengeCount();
    };
    await poll();
    expect([seen, await challengeCount()]).toEqual([1, 0]);
    clock.pass(DAY);
  }
});

test("an order that failed while the clock was ahead is retried once the clock is set", async () => {
  await putOrder();
  refusal = new AcmeFailure("the CA's certificate has expired");
  clock.wallAheadMs = 200 * DAY;
  await poll();
  clock.wallAheadMs = 0;
  await poll();
  expect(ordered).toHaveLength(2);
});

test("failed orders are retried with backoff, and Retry-After is honoured", async () => {
  await putOrder();
  const waits: number[] = [];
  for (const retryAfterMs of [undefined, undefined, undefined, 2 * DAY]) {
    refusal = new AcmeFailure("rate limited", retryAfterMs);
    await poll();
    const { failed } = secretCodec.read<Order>(await secrets(), orderOf("shop")) ?? {};
    expect(failed?.reason).toBe("rate limited");
    const waitMs = (failed?.nextMs ?? 0) - clock.wallMs();
    waits.push(waitMs / 60_000);
    await poll();
    clock.pass(Math.ceil(waitMs));
  }
  expect(ordered).toHaveLength(4);
  const [first = 0, second = 0, third = 0, retryAfter] = waits;
  expect([first >= 1, second >= 5, third >= 25, third < 30]).toEqual([true, true, true, true]);
  expect(retryAfter).toBe(2 * 24 * 60);
});

test("only one of two servers orders, and an order that is deleted meanwhile stores nothing", async () => {
  await putOrder();
  let other: Promise<void> | undefined;
  duringValidation = async () => {
    other ??= poll();
    await other;
    await change({ removeSecrets: [orderOf("shop")] });
  };
  await poll();
  expect(ordered).toHaveLength(1);
  expect(await certificate()).toBeUndefined();
});

test("a certificate that would need renewal at once is rejected, so orders do not loop", async () => {
  for (const wrong of [["other.example.com"], undefined]) {
    await putOrder();
    given = wrong;
    lifeMs = wrong === undefined ? 600_000 : 90 * DAY;
    const before = ordered.length;
    await poll();
    await poll();
    expect(ordered).toHaveLength(before + 1);
    const { failed } = secretCodec.read<Order>(await secrets(), orderOf("shop")) ?? {};
    expect(failed?.reason).toContain(
      wrong === undefined ? "too soon to renew it" : "does not cover shop.example.com",
    );
    expect(await certificate()).toBeUndefined();
  }
});

test("a certificate of one day is renewed in time after its CA was down for five hours", async () => {
  lifeMs = DAY;
  await putOrder();
  await poll();
  const first = await certificate();
  for (let minutes = 10; minutes <= 23 * 60; minutes += 10) {
    clock.wallAheadMs = minutes * 60_000;
    refusal = minutes < 22 * 60 ? new AcmeFailure("down") : undefined;
    await poll();
  }
  expect((await certificate())?.notAfterMs).toBeGreaterThan(first?.notAfterMs ?? Infinity);
});
