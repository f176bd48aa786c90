// Tests the cache of resolved endpoint host names.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import { ADDRESSES_PER_NAME_MAX, type NameLookup } from "#agent/policy/clusters.ts";
import { keysOf } from "#agent/policy/lookup/snapshot-parts.ts";
import { withRows } from "#agent/policy/packed-table.ts";
import type { ResolvedHost } from "#agent/policy/resolved-hosts.ts";
import { endpoint, service } from "#test/support/mesh/mesh-fixture.ts";
import { DnsCache, STALE_MS_MAX, WILDCARD_NAMES_MAX } from "./dns-cache.ts";

const NAME = "db.example";
const LOOKUP: NameLookup = {
  takes: "all",
  slots: Array.from({ length: ADDRESSES_PER_NAME_MAX }, (_, i) => 200 + i * 5),
};

function setUp(lookup: NameLookup = LOOKUP) {
  const slots = new SharedSlots(new ArrayBuffer(4096));
  const updates: ResolvedHost[] = [];
  const requests: string[] = [];
  const logged: string[] = [];
  const time = { ms: 1_000 };
  const cache = new DnsCache({
    slots,
    log: {
      ...SILENT_LOG,
      warn: (message) => void logged.push(message),
      info: (message) => void logged.push(message),
    },
    nowMs: () => time.ms,
    want: (name) => requests.push(`want ${name}`),
    drop: (name) => requests.push(`drop ${name}`),
    publish: (names) => updates.push(...names),
  });
  cache.apply({
    services: [],
    endpoints: [endpoint(0, { id: `${NAME}:8080`, address: NAME, lookup })],
  });
  const resolveTo = (addresses: readonly string[], refused: readonly string[] = []): void =>
    cache.onLookupEvent({
      is: "resolved",
      name: NAME,
      addresses,
      refused,
      ttlSeconds: 30,
      resolver: "r",
    });
  const fail = (): void =>
    cache.onLookupEvent({ is: "failed", name: NAME, reason: "r responds with SERVFAIL" });
  const last = (): readonly (string | undefined)[] | undefined =>
    updates.at(-1)?.positions?.filter((one) => one !== undefined);
  return { cache, slots, updates, requests, logged, time, resolveTo, fail, last };
}

test("a name is resolved on first use, and only if an endpoint has it", () => {
  const { cache, requests } = setUp();
  expect(cache.names).toMatchObject([{ name: NAME, isUsed: false, addresses: [] }]);
  cache.used(NAME);
  cache.used("other.example");
  expect([requests, cache.wanted]).toEqual([["want db.example"], [NAME]]);
});

test("an address keeps its index and counters, and a replacement starts with reset counters", () => {
  const { cache, slots, updates, resolveTo } = setUp();
  cache.used(NAME);
  resolveTo(["192.0.2.1", "192.0.2.2"]);
  for (const slot of [201, 203, 205, 206, 208]) slots.write(slot, 9);
  resolveTo(["192.0.2.3", "192.0.2.2"]);
  expect(updates.at(-1)?.positions?.slice(0, 3)).toEqual(["192.0.2.3", "192.0.2.2", undefined]);
  expect([201, 203, 206, 208].map((slot) => slots.read(slot))).toEqual([0, 0, 9, 9]);
  expect(slots.read(205)).toBe(9); // Requests in progress decrement this counter themselves.
});

test("addresses beyond the limit per name are dropped", () => {
  const { cache, resolveTo, last } = setUp();
  cache.used(NAME);
  resolveTo(Array.from({ length: 40 }, (_, i) => `192.0.2.${i + 1}`));
  expect(last()).toHaveLength(ADDRESSES_PER_NAME_MAX);
});

test("the last good result is served as stale while resolvers fail, for at most a day", () => {
  const { cache, time, resolveTo, fail, last, logged } = setUp();
  cache.used(NAME);
  resolveTo(["192.0.2.1"]);
  time.ms += 60_000;
  fail();
  fail();
  expect(last()).toEqual(["192.0.2.1"]);
  expect(logged).toEqual(["cannot resolve a host name"]);
  expect(cache.names).toMatchObject([
    {
      addresses: ["192.0.2.1"],
      ageSeconds: 60,
      resolver: "r",
      failure: "r responds with SERVFAIL",
    },
  ]);
  time.ms += STALE_MS_MAX;
  fail();
  expect(last()).toEqual([]);
  resolveTo(["192.0.2.2"]);
  expect(last()).toEqual(["192.0.2.2"]);
  expect(logged.at(-1)).toBe("host name resolves again");
});

test("an empty result clears a strict DNS name, but a logical DNS name keeps its address (as in Envoy)", () => {
  const { cache, updates, resolveTo, last } = setUp();
  cache.used(NAME);
  resolveTo(["192.0.2.2", "192.0.2.1"]);
  resolveTo([]);
  expect([last(), updates.at(-1)?.first]).toEqual([[], "192.0.2.2"]);
});

test("a first failure is published, so that waiting clients stop waiting", () => {
  const { cache, fail, last } = setUp();
  cache.used(NAME);
  fail();
  expect(last()).toEqual([]);
  expect(cache.results).toHaveLength(1);
});

test("a name that is unused or has no endpoint is removed everywhere", () => {
  for (const forget of [
    ({ cache }: ReturnType<typeof setUp>) => cache.onLookupEvent({ is: "unused", name: NAME }),
    ({ cache }: ReturnType<typeof setUp>) =>
      cache.apply({ services: [], endpoints: [endpoint(0)] }),
  ]) {
    const one = setUp();
    one.cache.used(NAME);
    one.resolveTo(["192.0.2.1"]);
    forget(one);
    expect(one.updates.at(-1)).toEqual({ name: NAME, positions: undefined, first: undefined });
    expect([one.requests.at(-1), one.cache.wanted, one.cache.results]).toEqual([
      "drop db.example",
      [],
      [],
    ]);
    one.resolveTo(["192.0.2.1"]); // This result was already in flight.
    expect(one.cache.results).toEqual([]);
  }
});

test("a forbidden address is logged once and always appears in the status", () => {
  const { cache, resolveTo, logged } = setUp();
  cache.used(NAME);
  resolveTo([], ["127.0.0.1: loopback"]);
  resolveTo([], ["127.0.0.1: loopback"]);
  expect(logged).toEqual(["host name resolves to a forbidden address"]);
  expect(cache.names).toMatchObject([{ refused: ["127.0.0.1: loopback"] }]);
});

test("names under a wildcard are resolved on demand, up to a limit", () => {
  const { cache, requests, updates } = setUp();
  const wild = endpoint(1, { address: "*.example", lookup: { takes: "first" } });
  const named = endpoint(0, { address: NAME, lookup: LOOKUP });
  cache.apply({ services: [], endpoints: [wild, named] });
  for (const name of ["a.example", "example", "a..example", "a.other"]) cache.used(name);
  expect(requests).toEqual(["want a.example"]);
  for (let i = 0; i < WILDCARD_NAMES_MAX + 10; i++) cache.used(`n${i}.example`);
  expect(cache.wanted).toHaveLength(WILDCARD_NAMES_MAX);
  cache.used(NAME);
  expect(cache.wanted).toContain(NAME);
  cache.apply({ services: [], endpoints: [named] });
  expect(cache.wanted).toEqual([NAME]);
  expect(updates.at(-1)?.positions).toBeUndefined();
});

test("the host of a service whose undeclared ports pass through is resolved, also from a packed part", () => {
  const { cache, requests } = setUp();
  const passing = (host: string) => service({ host, undeclaredPorts: "host" });
  const part = { services: [passing("packed.example")], clusters: [], endpoints: [], hides: [] };
  const table = withRows(undefined, [], [{ id: 0, keys: keysOf(part), value: part }]);
  const parts = { table, viewers: [], limited: [], httpPorts: [], tlsPorts: [], names: 0 };
  const services = [passing("core.example"), service({ host: "closed.example" })];
  cache.apply({ services, endpoints: [], parts });
  for (const name of ["core", "packed", "closed"]) cache.used(`${name}.example`);
  expect(requests).toEqual(["want core.example", "want packed.example"]);
});
