// Tests the config server's rate limits on connections, requests, sessions, joins and certificates.
import { expect, test } from "bun:test";
import { hashOfSecret } from "#registry/ca/secrets.ts";
import { type AgentRoutesDeps, agentRoutes } from "#registry/hosts/agent-routes.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { CERTIFICATES, CONNECTIONS, Limits, REFUSED_JOINS, REQUESTS, SESSIONS } from "./limits.ts";

const peer = (identity: string) =>
  ({ is: "verified", identity, notBeforeMs: 0, notAfterMs: 1, serial: "01" }) as const;
const ANONYMOUS = { is: "none" } as const;

test("an address that keeps connecting is limited, but not other addresses or the server's own machine", () => {
  const limits = new Limits(new VirtualClock());
  for (let i = 0; i < CONNECTIONS.burst; i++) expect(limits.connection("10.0.0.1")).toBe(0);
  expect(limits.connection("10.0.0.1")).toBe(CONNECTIONS.refillMs);
  expect([limits.connection("10.0.0.2"), limits.connection(undefined)]).toEqual([0, 0]);
});

test("addresses in one IPv6 /64 share one limit", () => {
  const limits = new Limits(new VirtualClock());
  for (let i = 0; i < CONNECTIONS.burst; i++) limits.connection(`2001:db8::${i.toString(16)}`);
  expect(limits.connection("2001:db8::1:2:3:4")).toBeGreaterThan(0);
  expect(limits.connection("2001:db8:0:1::1")).toBe(0);
});

test("a host's requests share one limit across addresses, separate from anonymous clients at its address", () => {
  const limits = new Limits(new VirtualClock());
  const at = (identity: string, remoteAddress: string) => ({ peer: peer(identity), remoteAddress });
  for (let i = 0; i < REQUESTS.burst; i++) limits.request(at("a", `10.0.0.${i % 4}`));
  expect(limits.request(at("a", "10.0.0.9"))).toBeGreaterThan(0);
  expect(limits.request(at("b", "10.0.0.1"))).toBe(0);
  for (let i = 0; i < REQUESTS.burst; i++)
    limits.request({ peer: ANONYMOUS, remoteAddress: "10.0.0.1" });
  expect(limits.request({ peer: ANONYMOUS, remoteAddress: "10.0.0.1" })).toBeGreaterThan(0);
  expect(limits.request(at("b", "10.0.0.1"))).toBe(0);
});

test("another server's queries use up neither requests nor connections", () => {
  const limits = new Limits(new VirtualClock(), "server");
  const isLimited = (identity: string, remoteAddress: string) =>
    Array.from(
      { length: 2 * REQUESTS.burst },
      () =>
        limits.connection(remoteAddress) + limits.request({ peer: peer(identity), remoteAddress }),
    ).some((waitMs) => waitMs > 0);
  expect([isLimited("server", "10.0.0.1"), isLimited("host", "10.0.0.2")]).toEqual([false, true]);
});

test("a host with 64 workloads can fetch and renew its certificates, also one by one, without being limited", () => {
  const clock = new VirtualClock();
  const limits = new Limits(clock);
  const request = (...counts: readonly number[]) =>
    counts.map((n) => limits.certificates("a", "10.0.0.1", n));
  const oneByOne = Array.from({ length: 64 }, () => 1);
  expect(new Set(request(64, ...oneByOne, 1))).toEqual(new Set([0]));
  clock.pass(12 * 3_600_000);
  expect(new Set(request(64, ...oneByOne, 1))).toEqual(new Set([0]));
  expect(CERTIFICATES.burst).toBeGreaterThanOrEqual(3 * 64 + 1);
});

test("a clone that keeps reconnecting does not use up the original's session limit", () => {
  const limits = new Limits(new VirtualClock());
  for (let i = 0; i <= SESSIONS.burst; i++) limits.session("a", "10.0.0.2");
  expect(limits.session("a", "10.0.0.2")).toBeGreaterThan(0);
  expect(limits.session("a", "10.0.0.1")).toBe(0);
});

test("successful joins from one address are not limited, but token guesses are", () => {
  const limits = new Limits(new VirtualClock());
  for (let i = 0; i < 200; i++) {
    expect(limits.join("10.0.0.1")).toBe(0);
    limits.joined("10.0.0.1");
  }
  for (let i = 0; i < REFUSED_JOINS.burst; i++) limits.join("10.0.0.1");
  expect(limits.join("10.0.0.1")).toBeGreaterThan(0);
});

test("two waves of 1,000 hosts join from one address at 100 a second; further joins are limited", () => {
  const clock = new VirtualClock();
  const limits = new Limits(clock);
  const remoteAddress = "10.0.0.1";
  const waits: number[] = [];
  for (let host = 0; host < 4_000; host++) {
    for (let connection = 0; connection < 6; connection++)
      waits.push(limits.connection(remoteAddress));
    waits.push(limits.request({ peer: ANONYMOUS, remoteAddress }), limits.groupJoin("id", 1_000));
    limits.admitted(remoteAddress);
    clock.pass(10);
    if (host === 1_999) expect(Math.max(...waits)).toBe(0);
  }
  expect(waits.filter((ms) => ms > 0).length).toBeGreaterThan(500);
});

test("one successful join raises an address's connection limit for 1,000 joins, for a short time", () => {
  const clock = new VirtualClock();
  const limits = new Limits(clock);
  const accepted = (): number => {
    let count = 0;
    while (limits.connection("10.0.0.1") === 0) count++;
    return count;
  };
  limits.admitted("10.0.0.1");
  expect(accepted()).toBeWithin(3_000, 5_000);
  clock.pass(120_000);
  expect(accepted()).toBe(CONNECTIONS.burst);
});

test("a host that ignores Retry-After soon has its connections rejected", () => {
  const limits = new Limits(new VirtualClock());
  let refusals = 0;
  while (limits.connection("10.0.0.1") === 0) {
    if (limits.certificates("a", "10.0.0.1", 64) > 0) refusals++;
  }
  expect(refusals).toBeLessThan(30);
  expect(limits.connection("10.0.0.2")).toBe(0);
});

test("hosts with expired certificates do not use up the join limit of their address", async () => {
  const limits = new Limits(new VirtualClock());
  const routes = agentRoutes({
    limits,
    roots: { formerRoots: [] },
    issuer: {},
  } as unknown as AgentRoutesDeps);
  const from = { peer: { is: "expired", chain: [] }, remoteAddress: "10.0.0.1" };
  const statuses = new Set<number>();
  for (let i = 0; i < 100; i++)
    statuses.add((await routes.request("/v1/membership", {}, from)).status);
  expect([...statuses]).toEqual([200, 429]);
  expect(limits.join("10.0.0.1")).toBe(0);
});

test("hosts that retry revoked or expired tokens do not throttle a valid token from their address", async () => {
  const clock = new VirtualClock();
  const store = new SqliteStore({ path: ":memory:", epoch: 1 });
  const createdAtMs = clock.wallMs();
  for (const [secret, ttlMs] of Object.entries({ valid: 60_000, expired: 0 }))
    await store.addToken({
      secretSha256: hashOfSecret(secret),
      host: "vm",
      serviceAccounts: [],
      addresses: [],
      createdBy: "ann",
      createdAtMs,
      expiresAtMs: createdAtMs + ttlMs,
    });
  const deps: Partial<AgentRoutesDeps> = { limits: new Limits(clock), store, clock };
  const routes = agentRoutes(deps as AgentRoutesDeps);
  const outcomesOf = async (secret: string): Promise<string[]> => {
    // The server checks the clock only after it has accepted the token.
    const body = JSON.stringify({ secret, host: "vm", csr: "", wallMs: createdAtMs + 86_400_000 });
    const from = { peer: ANONYMOUS, remoteAddress: "10.0.0.1" };
    const codes = new Set<string>();
    for (let i = 0; i < 2 * REFUSED_JOINS.burst; i++) {
      const response = await routes.request("/v1/join", { method: "POST", body }, from);
      codes.add(((await response.json()) as { error: { code: string } }).error.code);
    }
    return [...codes];
  };
  expect(await outcomesOf("revoked")).toEqual(["token_unknown", "too_many_requests"]);
  expect(await outcomesOf("guessed")).toEqual(["too_many_requests"]);
  expect(await outcomesOf("expired")).toEqual(["token_expired", "too_many_requests"]);
  expect(await outcomesOf("valid")).toEqual(["wrong_clock"]);
  await store.close();
});
