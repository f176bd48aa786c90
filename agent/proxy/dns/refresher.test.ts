// Tests resolving and refreshing endpoint host names: TTLs, failover, backoff and limits.
import { expect, test } from "bun:test";
import { type Answer, decode, encode, type Packet } from "dns-packet";
import { SeededRandom } from "#agent/base/clock.ts";
import type { ResolutionEvent } from "#agent/policy/resolved-hosts.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { type ForwardEvents, RESOLVER_TIMEOUT_MS } from "./forwarder.ts";
import { lookUp } from "./lookup.ts";
import {
  DnsRefresher,
  LOOKUP_TTL_SECONDS_MAX,
  LOOKUP_TTL_SECONDS_MIN,
  LOOKUPS_AT_ONCE_MAX,
  UNUSED_MS,
  WATCHED_NAMES_MAX,
} from "./refresher.ts";

interface Query {
  readonly resolver: string;
  readonly transport: "udp" | "tcp";
  readonly name: string;
  readonly type: string;
  respond(answers: readonly Answer[], more?: Partial<Packet>): void;
  fail(): void;
}

/** Creates fake resolvers. They respond when the test calls them, or at once through `always`. */
function watching(
  options: {
    hasIpv6?: boolean;
    resolvers?: readonly string[];
    searchDomains?: readonly string[];
    hostsFile?: Readonly<Record<string, readonly string[]>>;
    always?: (query: Query) => void;
  } = {},
) {
  const clock = new VirtualClock();
  const query: Query[] = [];
  const results: ResolutionEvent[] = [];
  let id = 1;
  const open = (resolver: string, transport: "udp" | "tcp", events: ForwardEvents) => ({
    send(message: Uint8Array): void {
      const packet = decode(Buffer.from(message));
      const [question] = packet.questions ?? [];
      const one: Query = {
        resolver,
        transport,
        name: question?.name ?? "",
        type: question?.type ?? "",
        respond: (answers, more = {}) =>
          events.onMessage(
            encode({
              type: "response",
              id: packet.id ?? 0,
              flags: 0x180,
              questions: packet.questions ?? [],
              answers: [...answers],
              ...more,
            }),
          ),
        fail: () => events.onFailed(),
      };
      query.push(one);
      options.always?.(one);
    },
    close() {},
  });
  const deps = { forwarders: { open }, timers: clock, randomId: () => id++ };
  const watch = new DnsRefresher(
    { hasIpv6: options.hasIpv6 ?? false, searchDomains: options.searchDomains ?? [] },
    {
      lookUp: (question, done) =>
        lookUp(
          { ...question, isOutsideMesh: true },
          options.resolvers ?? ["10.0.0.53", "10.0.0.54"],
          deps,
          done,
        ),
      timers: clock,
      random: new SeededRandom(1),
      nowMs: () => clock.nowMs(),
      staticAddresses: (name) => options.hostsFile?.[name] ?? [],
      report: (news) => results.push(news),
    },
  );
  return { clock, query, results, watch };
}

const a = (name: string, data: string, ttl = 60): Answer => ({ type: "A", name, ttl, data });
const aaaa = (name: string, data: string): Answer => ({ type: "AAAA", name, ttl: 60, data });

test("a name is resolved at once and again when its TTL expires, but not on each use", () => {
  const { clock, query: queries, results, watch } = watching();
  watch.want("db.example");
  expect(queries).toMatchObject([{ resolver: "10.0.0.53", name: "db.example", type: "A" }]);
  watch.want("db.example");
  queries[0]?.respond([a("db.example", "192.0.2.1", 30), a("db.example", "192.0.2.2", 40)]);
  expect(results).toEqual([
    {
      is: "resolved",
      name: "db.example",
      addresses: ["192.0.2.1", "192.0.2.2"],
      refused: [],
      ttlSeconds: 30,
      resolver: "10.0.0.53",
    },
  ]);
  clock.pass(29_000);
  watch.want("db.example");
  expect(queries).toHaveLength(1);
  clock.pass(1_000);
  expect(queries).toHaveLength(2);
});

test("a TTL is clamped to a minimum and a maximum, and a negative result is retried within a minute", () => {
  for (const [ttl, seconds] of [
    [0, LOOKUP_TTL_SECONDS_MIN],
    [604_800, LOOKUP_TTL_SECONDS_MAX],
  ] as const) {
    const { results, watch } = watching({
      always: (one) => one.respond([a("x", "192.0.2.1", ttl)]),
    });
    watch.want("x");
    expect(results).toMatchObject([{ ttlSeconds: seconds }]);
  }
  const soa = { mname: "ns", rname: "x", minimum: 86_400 };
  const authorities: Answer[] = [{ type: "SOA", name: "", ttl: 86_400, data: soa }];
  const { results, watch } = watching({
    always: (one) => one.respond([], { flags: 0x183, authorities }),
  });
  watch.want("x");
  expect(results).toMatchObject([{ is: "resolved", addresses: [], ttlSeconds: 60 }]);
});

test("a dual-stack host queries both families, IPv4 first, and one failure matters only without any address", () => {
  const both = watching({ hasIpv6: true });
  both.watch.want("x");
  expect(both.query.map(({ type }) => type)).toEqual(["A", "AAAA"]);
  both.query[1]?.respond([aaaa("x", "2001:db8::2")]);
  expect(both.results).toEqual([]);
  both.query[0]?.respond([a("x", "192.0.2.1")]);
  expect(both.results).toMatchObject([{ addresses: ["192.0.2.1", "2001:db8::2"] }]);
  for (const [answers, news] of [
    [[a("x", "192.0.2.1")], { is: "resolved", addresses: ["192.0.2.1"] }],
    [[], { is: "failed", reason: "10.0.0.54 responds with SERVFAIL" }],
  ] as const) {
    const { watch, results } = watching({
      hasIpv6: true,
      always: (one) =>
        one.type === "A" ? one.respond(answers) : one.respond([], { flags: 0x182 }),
    });
    watch.want("x");
    expect(results).toMatchObject([news]);
  }
});

test("a failing, silent or unreachable resolver is skipped, and a truncated response is retried over TCP", () => {
  const { clock, query: queries, results, watch } = watching({ resolvers: ["a", "b", "c", "d"] });
  watch.want("x");
  queries[0]?.respond([], { flags: 0x182 });
  clock.pass(RESOLVER_TIMEOUT_MS);
  queries[2]?.fail();
  queries[3]?.respond([], { flags: 0x380 });
  queries[4]?.respond([a("x", "192.0.2.1")]);
  expect(queries.map(({ resolver, transport }) => `${resolver} ${transport}`)).toEqual([
    "a udp",
    "b udp",
    "c udp",
    "d udp",
    "d tcp",
  ]);
  expect(results).toMatchObject([{ is: "resolved", addresses: ["192.0.2.1"], resolver: "d" }]);
  const alone = watching({ resolvers: [] });
  alone.watch.want("x");
  expect(alone.results).toEqual([
    { is: "failed", name: "x", reason: "resolv.conf of this host names no resolver" },
  ]);
});

test("failed lookups are retried with bounded exponential backoff until one succeeds", () => {
  let works = false;
  const {
    clock,
    query: queries,
    results,
    watch,
  } = watching({
    resolvers: ["a"],
    always: (one) => (works ? one.respond([a("x", "192.0.2.1")]) : one.fail()),
  });
  watch.want("x");
  const waits: number[] = [];
  for (let at = clock.nowMs(), count = queries.length; waits.length < 10; ) {
    clock.pass(100);
    watch.want("x");
    if (queries.length === count) continue;
    count = queries.length;
    waits.push(clock.nowMs() - at);
    at = clock.nowMs();
  }
  expect(waits[0]).toBeLessThanOrEqual(1_100);
  expect(Math.max(...waits)).toBeLessThanOrEqual(60_100);
  expect(waits.at(-1)).toBeGreaterThanOrEqual(30_000);
  works = true;
  clock.pass(60_000);
  expect(results.at(-1)).toMatchObject({ is: "resolved" });
});

test("a name unused for ten minutes is reported as unused and no longer resolved", () => {
  const {
    clock,
    query: queries,
    results,
    watch,
  } = watching({
    always: (one) => one.respond([a("x", "192.0.2.1")]),
  });
  watch.want("x");
  clock.pass(300_000);
  watch.want("x");
  clock.pass(UNUSED_MS);
  expect(results.at(-1)).toEqual({ is: "unused", name: "x" });
  const count = queries.length;
  clock.pass(UNUSED_MS);
  expect(queries).toHaveLength(count);
  watch.want("x");
  expect(queries).toHaveLength(count + 1);
});

test("a dropped name is not queried again, and its pending response is ignored", () => {
  const { clock, query: queries, results, watch } = watching();
  watch.want("x");
  watch.drop("x");
  queries[0]?.respond([a("x", "192.0.2.1", 5)]);
  clock.pass(60_000);
  expect([queries.length, results]).toEqual([1, []]);
});

test("forbidden addresses are dropped, each with a reason", () => {
  const found = ["127.0.0.1", "192.0.2.1", "240.0.0.3"].map((ip) => a("x", ip));
  const { results, watch } = watching({ always: (one) => one.respond(found) });
  watch.want("x");
  expect(results).toMatchObject([
    {
      addresses: ["192.0.2.1"],
      refused: ["127.0.0.1: loopback", "240.0.0.3: reserved, or a virtual address of a mesh"],
    },
  ]);
});

test("a resolver that returns a virtual IP is skipped, because it forwards to an agent", () => {
  const always = (one: Query) =>
    one.respond([a("x", one.resolver === "10.0.0.53" ? "240.240.0.3" : "192.0.2.1")]);
  const { results, watch } = watching({ always });
  watch.want("x");
  expect(results).toMatchObject([{ addresses: ["192.0.2.1"], resolver: "10.0.0.54" }]);
});

test("a name in /etc/hosts needs no query, may be loopback, and is blocked by 0.0.0.0", () => {
  const hostsFile = { local: ["0:0::1", "127.0.1.1", "junk"], blocked: ["0.0.0.0"] };
  const { query: queries, results, watch } = watching({ hostsFile, hasIpv6: true });
  for (const name of Object.keys(hostsFile)) watch.want(name);
  expect(queries).toEqual([]);
  expect(results).toMatchObject([
    { addresses: ["127.0.1.1", "::1"], resolver: "/etc/hosts" },
    { addresses: [], refused: ["0.0.0.0: no host"] },
  ]);
});

test("search domains come before a name without a dot and after any other, and a failure ends the search", () => {
  const search = (name: string, known: string, failing?: string) => {
    const always = (one: Query): void =>
      one.name === failing
        ? one.fail()
        : one.respond(one.name === known ? [a(known, "192.0.2.1")] : []);
    const searchDomains = ["one.test", "two.test"];
    const { query, results, watch } = watching({ always, searchDomains, resolvers: ["10.0.0.53"] });
    watch.want(name);
    return [query.map((one) => one.name).join(" "), results[0]];
  };
  const found = (name: string) => ({ name, addresses: ["192.0.2.1"] });
  expect(search("db", "db")).toMatchObject(["db.one.test db.two.test db", found("db")]);
  expect(search("db.eu", "db.eu.one.test")).toMatchObject(["db.eu db.eu.one.test", found("db.eu")]);
  expect(search("db", "db.two.test", "db.one.test")).toMatchObject([
    "db.one.test",
    { is: "failed" },
  ]);
});

test("the numbers of names and of concurrent lookups are bounded, and queued names are all resolved", () => {
  const { query: queries, results, watch } = watching();
  for (let i = 0; i < WATCHED_NAMES_MAX; i++) watch.want(`n${i}`);
  expect(queries).toHaveLength(LOOKUPS_AT_ONCE_MAX);
  watch.want("one-too-many");
  expect(results).toEqual([
    {
      is: "failed",
      name: "one-too-many",
      reason: "this host has reached its limit of 1024 resolved names",
    },
  ]);
  for (let i = 0; i < WATCHED_NAMES_MAX; i++) queries[i]?.respond([a(`n${i}`, "192.0.2.1")]);
  expect(new Set(queries.map(({ name }) => name)).size).toBe(WATCHED_NAMES_MAX);
  expect(results).toHaveLength(1 + WATCHED_NAMES_MAX);
});

test("a name dropped while queued is not queried", () => {
  const { query: queries, watch } = watching();
  for (let i = 0; i <= LOOKUPS_AT_ONCE_MAX; i++) watch.want(`n${i}`);
  watch.want("last");
  watch.drop(`n${LOOKUPS_AT_ONCE_MAX}`);
  queries[0]?.respond([a("n0", "192.0.2.1")]);
  expect(queries.slice(LOOKUPS_AT_ONCE_MAX).map(({ name }) => name)).toEqual(["last"]);
});
