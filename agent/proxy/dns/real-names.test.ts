// Tests the CNAME and PTR records of a ServiceEntry's host, through the DNS server.
import { expect, test } from "bun:test";
import { type Answer, decode, encode } from "dns-packet";
import { reverseName } from "#agent/protocol/dns-reverse.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { ALIASES_WAIT_MS, REAL_NAMES_MS } from "./real-names.ts";
import { DnsServer } from "./server.ts";

const VIPS = ["240.240.0.7", "2001:2::7"] as const;
const record = (name: string, type: "A" | "CNAME" | "PTR", data: string): Answer => ({
  name,
  type,
  data,
});
const alias = (to: string) => [record("db.corp", "CNAME", to), record(to, "A", "10.0.0.9")];

function setUp(records: Answer[]) {
  const clock = new VirtualClock();
  const zone = { records, isDown: false };
  const server = new DnsServer(
    { fallbackResolvers: [], searchDomains: [], hasIpv6: false },
    {
      resolveName: (name) => (name === "db.corp" ? VIPS : "not_ours"),
      realHostAt: (address) => (VIPS.some((vip) => vip === address) ? "db.corp" : undefined),
      timers: clock,
      randomId: () => 1,
      forwarders: {
        open: (_resolver, _transport, events) => ({
          send(query) {
            const response = { ...decode(Buffer.from(query)), answers: zone.records };
            if (!zone.isDown) events.onMessage(encode({ ...response, type: "response" }));
          },
          close() {},
        }),
      },
    },
  );
  /** The list is filled when the response arrives: its code, then `DATA TTL` for each record. */
  const query = (name: string, type: "A" | "AAAA" | "PTR" = "A") => {
    const seen: unknown[] = [];
    server.handleQuery(encode({ questions: [{ name, type }] }), "udp", "10.0.0.1", (message) => {
      const { flags = 0, answers = [] } = decode(Buffer.from(message));
      seen.push(
        flags & 15,
        ...answers.map((found) => "data" in found && `${found.data} ${found.ttl}`),
      );
    });
    return seen;
  };
  return { clock, zone, query };
}

test("an alias follows its CNAME, and no cache may keep the response", () => {
  const { clock, zone, query } = setUp(alias("pg1.corp"));
  expect(query("db.corp")).toEqual([0, "pg1.corp 0", `${VIPS[0]} 0`]);
  zone.records = alias("pg2.corp");
  clock.pass(REAL_NAMES_MS);
  expect(query("db.corp")).toContain("pg2.corp 0");
});

test("a response without addresses has no CNAME that leads around the mesh", () => {
  expect(setUp(alias("pg1.corp")).query("db.corp", "AAAA")).toEqual([0]);
});

test("only the first lookup waits for a dead resolver, and its return is noticed", () => {
  const { clock, zone, query } = setUp(alias("pg1.corp"));
  zone.isDown = true;
  const first = query("db.corp");
  clock.pass(ALIASES_WAIT_MS);
  expect(first).toEqual([0, `${VIPS[0]} 5`]);
  clock.pass(60_000);
  expect(query("db.corp")).toEqual(first);
  const pointer = query(reverseName(VIPS[0]), "PTR");
  clock.pass(5_000);
  expect(pointer).toEqual([2]);
  zone.isDown = false;
  expect(query("db.corp")).toContain("pg1.corp 0");
});

test("a chain too long for UDP keeps its canonical name", () => {
  const names = [..."abcde"].map((letter) => `${letter.repeat(60)}.corp`);
  const { query } = setUp(names.map((to, at) => record(names[at - 1] ?? "db.corp", "CNAME", to)));
  expect(query("db.corp")).toEqual([0, `${names[4]} 0`, `${VIPS[0]} 0`]);
});

test("both virtual IPs have the PTR of an IPv4 address with a classless delegation", () => {
  const delegated = "9.0/25.0.0.10.in-addr.arpa";
  const { query } = setUp([
    ...alias("pg1.corp"),
    record("9.0.0.10.in-addr.arpa", "CNAME", delegated),
    record(delegated, "PTR", "machine.corp"),
  ]);
  for (const vip of VIPS) expect(query(reverseName(vip), "PTR")).toEqual([0, "machine.corp 5"]);
});

test("a virtual IP has no PTR if the real address has none", () => {
  expect(setUp(alias("pg1.corp")).query(reverseName(VIPS[0]), "PTR")).toEqual([3]);
});
