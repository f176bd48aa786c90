// Tests the agent's DNS server: mesh names, search domains and forwarding.
import { describe, expect, test } from "bun:test";
import { decode, encode } from "dns-packet";
import fc from "fast-check";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { serverWorkload, service } from "#test/support/mesh/mesh-fixture.ts";
import { dnsQuery, dnsResponseTo } from "#test/support/network/dns-messages.ts";
import { type ForwardEvents, RESOLVER_TIMEOUT_MS } from "./forwarder.ts";
import { DnsServer, FORWARDS_MAX, MESH_NAME_TTL_SECONDS, namesOf } from "./server.ts";

const RESOLVERS = ["10.0.0.1", "10.0.0.2"];
const REVIEWS = { vip4: "240.240.0.7", vip6: "2001:2::7" };

interface Sent {
  readonly resolver: string;
  readonly transport: string;
  readonly events: ForwardEvents;
  readonly message: Buffer;
  isClosed: boolean;
}

function setUp(hasIpv6 = true, fallbackResolvers = RESOLVERS) {
  const clock = new VirtualClock();
  const sent: Sent[] = [];
  let id = 100;
  const names = new DnsServer(
    { fallbackResolvers, searchDomains: ["corp.example"], hasIpv6 },
    {
      resolveName: (name) => (name === "reviews" ? Object.values(REVIEWS) : "not_ours"),
      timers: clock,
      randomId: () => id++,
      forwarders: {
        open(resolver, transport, events) {
          let entry: Sent | undefined;
          return {
            send: (message) => {
              entry = {
                resolver,
                transport,
                events,
                message: Buffer.from(message),
                isClosed: false,
              };
              sent.push(entry);
            },
            close: () => {
              if (entry !== undefined) entry.isClosed = true;
            },
          };
        },
      },
    },
  );
  const replies: Buffer[] = [];
  const send = (bytes: Uint8Array, resolver = "10.0.0.1"): void =>
    names.handleQuery(bytes, "udp", resolver, (message) => replies.push(Buffer.from(message)));
  return { clock, sent, names, replies, send };
}

const only = <T>(list: readonly T[]): T => {
  expect(list).toHaveLength(1);
  return list[0] as T;
};

describe("names of the mesh", () => {
  test("are resolved at once, by type, with a short TTL and the query's letter case", () => {
    const { send, replies, sent } = setUp();
    send(dnsQuery("rEvIeWs"));
    send(dnsQuery("reviews", "AAAA"));
    const [a, aaaa] = replies.map((reply) => decode(reply));
    expect(a?.answers).toMatchObject([
      { name: "rEvIeWs", type: "A", data: "240.240.0.7", ttl: MESH_NAME_TTL_SECONDS },
    ]);
    expect(aaaa?.answers).toMatchObject([{ type: "AAAA", data: "2001:2::7" }]);
    expect(sent).toHaveLength(0);
  });

  test("have no AAAA on a host that has no IPv6", () => {
    const { send, replies } = setUp(false);
    send(dnsQuery("reviews", "AAAA"));
    expect(decode(only(replies))).toMatchObject({ rcode: "NOERROR", answers: [] });
  });

  test("get other record types from the host's resolver, and still exist if it has none", () => {
    const { send, replies, sent } = setUp();
    for (const code of [0, 3, 2]) {
      send(dnsQuery("reviews", "TXT"));
      const { events, message } = sent.at(-1) as Sent;
      const response = dnsResponseTo(message);
      response[3] = 0x80 | code;
      events.onMessage(response);
    }
    const [known, ...unknown] = replies.map((reply) => decode(reply));
    expect(known?.answers).toHaveLength(1);
    expect(unknown).toMatchObject([
      { rcode: "NOERROR", answers: [] },
      { rcode: "NOERROR", answers: [] },
    ]);
  });

  test("come from the snapshot alone, by every name of a service", () => {
    const service = {
      host: "reviews.default.mesh",
      name: "reviews",
      namespace: "default",
      names: ["reviews.default.mesh", "reviews"],
      ...REVIEWS,
      isExternal: false,
      ports: [],
    };
    const external = { ...service, names: ["api.example.org"], vip4: undefined, vip6: undefined };
    const resolve = namesOf({ services: [service, external] });
    expect(resolve("reviews")).toEqual(Object.values(REVIEWS));
    expect(resolve("api.example.org")).toBe("not_ours");
  });

  test("of the host's own services resolve to addresses that a program can listen on", () => {
    const own = { ...service(), names: ["server"], vip4: "240.240.0.1", vip6: "2001:2::1" };
    const resolve = namesOf({ services: [own], workloads: [serverWorkload()] });
    expect(resolve("server")).toEqual(["240.240.0.1"]);
  });

  test("of a service that no local client can see are left to the resolvers", () => {
    const unseen = { ...service(), names: ["git.example.com"], isUnseen: true as const };
    expect(namesOf({ services: [unseen] })("git.example.com")).toBe("not_ours");
  });

  test("of a headless service resolve to its hosts, and each host has qualified names", () => {
    const names = ["zk.default.mesh", "zk.default", "zk.service.consul", "zk"];
    const instances = [
      { host: "One", address: "10.0.0.1" },
      { host: "two", address: "fd00::2" },
    ];
    const headless = { ...service(), names, vip4: undefined, vip6: undefined, instances };
    const entry = { ...service(), names: ["two.zk.default"], vip4: "240.240.0.1", vip6: undefined };
    const resolve = namesOf({ services: [headless, entry] });
    expect(resolve("zk")).toEqual(["10.0.0.1", "fd00::2"]);
    expect(resolve("one.zk.default")).toEqual(["10.0.0.1"]);
    expect(resolve("two.zk.default.mesh")).toEqual(["fd00::2"]);
    expect(resolve("two.zk.default")).toEqual(["240.240.0.1"]);
    for (const name of ["one.zk", "one.zk.service.consul", "three.zk.default.mesh"])
      expect(resolve(name)).toBe("not_ours");
  });
});

/**
 * Maps a zone's names to addresses. `*` matches every name that does not exist, as on a conforming
 * server.
 */
type Zone = Readonly<Record<string, string>>;
function conforming(zone: Zone): (name: string) => string | undefined {
  return (name) => {
    if (zone[name] !== undefined) return zone[name];
    const isBelowOne = Object.keys(zone).some((one) => name.endsWith(`.${one}`));
    return isBelowOne ? undefined : zone["*"];
  };
}

describe("a mesh name with a search domain appended", () => {
  const NAME = "reviews.corp.example";
  function addressOf(find: (name: string) => string | undefined, type: "A" | "AAAA" = "A") {
    const { send, sent, replies } = setUp(true, []);
    send(dnsQuery(NAME, type));
    for (let at = 0; at < sent.length; at++) {
      const { message, events } = sent[at] as Sent;
      const forwarded = decode(message).questions?.[0];
      const found = forwarded?.type === "A" ? find(forwarded.name) : undefined;
      const response = dnsResponseTo(message, found);
      if (found === undefined) response[3] = 0x80 | 3; // NXDOMAIN, so the response's records do not count.
      events.onMessage(found === undefined ? withoutRecords(response) : response);
    }
    const response = decode(only(replies));
    const code = (response.flags ?? 0) & 15;
    return response.answers?.map((one) => ("data" in one ? one.data : "")).join() || `code ${code}`;
  }
  const withoutRecords = (response: Buffer): Buffer => {
    const { id, questions } = decode(response);
    return encode({ type: "response", id: id ?? 0, flags: 0x183, questions: questions ?? [] });
  };

  test.each([
    ["resolves to the mesh if the zone has no such name", conforming({}), "240.240.0.7"],
    [
      "resolves to the mesh if only a wildcard record matches",
      conforming({ "*": "10.0.0.1" }),
      "240.240.0.7",
    ],
    [
      "resolves to the zone's record if the name exists there",
      conforming({ "*": "10.0.0.1", [NAME]: "10.0.0.9" }),
      "10.0.0.9",
    ],
    [
      "resolves to the zone's record even if it has the wildcard's address",
      conforming({ "*": "10.0.0.1", [NAME]: "10.0.0.1" }),
      "10.0.0.1",
    ],
    [
      "resolves to the zone's record if the resolver answers for every name in the zone",
      (name: string) => (name === NAME ? "10.0.0.9" : "10.0.0.1"),
      "10.0.0.9",
    ],
  ])("%s", (_, find, expected) => {
    expect(addressOf(find)).toBe(expected);
  });

  test("resolves to the mesh if a wildcard rotates its addresses", () => {
    let next = 0;
    expect(addressOf(() => `10.0.0.${++next}`)).toBe("240.240.0.7");
  });

  test("gets no AAAA from the mesh if the zone has an A record for it", () => {
    expect(addressOf(conforming({ [NAME]: "10.0.0.9" }), "AAAA")).toBe("code 3");
  });
});

describe("other names", () => {
  test("are forwarded to the original resolver unchanged except for the id, and so is the response", () => {
    const { send, sent, replies } = setUp();
    const query = dnsQuery("example.org", "A", {
      additionals: [
        {
          type: "OPT",
          name: ".",
          udpPayloadSize: 1400,
          extendedRcode: 0,
          ednsVersion: 0,
          flags: 0,
          flag_do: true,
          options: [],
        },
      ],
    });
    send(query, "10.0.0.2");
    const out = only(sent);
    expect(out.resolver).toBe("10.0.0.2");
    expect(out.message.readUInt16BE(0)).toBe(100);
    expect(out.message.subarray(2)).toEqual(query.subarray(2));
    const response = dnsResponseTo(out.message);
    out.events.onMessage(response);
    expect(only(replies).readUInt16BE(0)).toBe(7);
    expect(only(replies).subarray(2)).toEqual(response.subarray(2));
    expect(out.isClosed).toBe(true);
  });

  test("a zone update goes only to its server, and its response may omit the question", () => {
    const { send, sent, replies, clock } = setUp();
    const update = dnsQuery("corp.example");
    update.writeUInt16BE(0x2800, 2);
    send(update, "10.0.0.2");
    const { message, events } = only(sent);
    expect(message.subarray(2)).toEqual(update.subarray(2));
    const done = Buffer.alloc(12);
    done.writeUInt16BE(message.readUInt16BE(0), 0);
    done.writeUInt16BE(0xa800, 2);
    events.onMessage(done);
    expect(only(replies).readUInt16BE(0)).toBe(7);
    send(update, "10.0.0.2");
    clock.pass(2 * RESOLVER_TIMEOUT_MS);
    expect(sent.map(({ resolver }) => resolver)).toEqual(["10.0.0.2", "10.0.0.2"]);
  });

  test("a forged response is ignored: wrong id, question or letter case, or a query", () => {
    const { send, sent, replies, clock } = setUp();
    send(dnsQuery("eXample.org"));
    const out = only(sent);
    const good = dnsResponseTo(out.message);
    const wrongId = Buffer.from(good);
    wrongId.writeUInt16BE(101, 0);
    const noResponse = Buffer.from(good);
    noResponse.writeUInt16BE(0x0100, 2);
    const otherLetters = Buffer.from(good);
    otherLetters.write("Example", 13, "latin1");
    for (const forged of [wrongId, noResponse, otherLetters, Buffer.alloc(0), good.subarray(0, 14)])
      out.events.onMessage(forged);
    expect(replies).toHaveLength(0);
    clock.pass(10);
    out.events.onMessage(good);
    expect(replies).toHaveLength(1);
  });

  test("a silent resolver is skipped after its timeout, and SERVFAIL follows the last one", () => {
    const { send, sent, replies, clock, names } = setUp();
    send(dnsQuery("example.org"));
    clock.pass(RESOLVER_TIMEOUT_MS);
    expect(sent.map(({ resolver, isClosed }) => [resolver, isClosed])).toEqual([
      ["10.0.0.1", true],
      ["10.0.0.2", false],
    ]);
    expect(sent[0]?.message.readUInt16BE(0)).not.toBe(sent[1]?.message.readUInt16BE(0));
    clock.pass(RESOLVER_TIMEOUT_MS);
    expect(decode(only(replies))).toMatchObject({ rcode: "SERVFAIL", id: 7 });
    expect(names.pending).toBe(0);
    sent[1]?.events.onMessage(dnsResponseTo(sent[1].message));
    expect(replies).toHaveLength(1);
  });

  test("a local resolver has no fallback, and is given more time", () => {
    const { send, sent, replies, clock } = setUp(true, []);
    send(dnsQuery("example.org"), "127.0.0.1");
    clock.pass(2 * RESOLVER_TIMEOUT_MS);
    expect([only(sent).resolver, replies.length]).toEqual(["127.0.0.1", 0]);
  });

  test("a resolver that refuses is skipped at once", () => {
    const { send, sent } = setUp();
    send(dnsQuery("example.org"));
    sent[0]?.events.onFailed();
    expect(sent[1]?.resolver).toBe("10.0.0.2");
  });

  test("pending queries are bounded and the oldest is dropped, so unresolved names block no others", () => {
    const { send, sent, replies, names } = setUp();
    for (let i = 0; i <= FORWARDS_MAX; i++) send(dnsQuery(`n${i}.example.org`));
    expect(sent.map(({ isClosed }) => isClosed)).toEqual([
      true,
      ...Array(FORWARDS_MAX).fill(false),
    ]);
    expect(decode(only(replies)).id).toBe(7);
    expect(names.counts.failed).toBe(1);
  });

  test("a sender with many pending queries does not displace another sender's", () => {
    const { send, sent, names } = setUp();
    names.handleQuery(dnsQuery("bank.example.org"), "udp", "10.0.0.1", () => {}, "bank/web");
    for (let i = 0; i < 2 * FORWARDS_MAX; i++) send(dnsQuery(`n${i}.example.org`));
    expect([sent[0]?.isClosed, names.pending]).toEqual([false, FORWARDS_MAX]);
  });

  test("garbage gets no response, and never throws", () => {
    const { names } = setUp();
    fc.assert(
      fc.property(fc.uint8Array({ maxLength: 600 }), (bytes) => {
        names.handleQuery(bytes, "udp", "10.0.0.1", () => {});
      }),
    );
    const { send, sent, replies } = setUp();
    send(dnsResponseTo(dnsQuery("reviews")));
    send(Buffer.from("hello"));
    expect([sent.length, replies.length]).toEqual([0, 0]);
  });
});
