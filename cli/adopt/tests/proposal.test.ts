// Tests how `meshctl adopt` reads observed traffic and proposes Workloads and
// AuthorizationPolicies.
import { expect, test } from "bun:test";
import { type Observation, parseObservation } from "#agent/api/operator/observation.ts";
import { readResources } from "#agent/api/read-yaml.ts";
import { parseSocketTable } from "#agent/io/socket-table.ts";
import { propose } from "#agent/policy/adopt/proposal.ts";
import { SharedAccounts } from "#agent/policy/adopt/shared-accounts.ts";
import { writeProposal } from "#agent/policy/adopt/write.ts";
import { Containers } from "#cli/adopt/containers.ts";
import { readCounters } from "#cli/adopt/counters.ts";
import { establishedIn, withEstablished } from "#cli/adopt/established.ts";
import { gather } from "#cli/adopt/observe.ts";

const TIMES = { from: "2026-12-24T13:00:00.000Z", until: "2026-12-24T14:00:00.000Z" };
const listener = (program: string, port: number, more: object = {}) => ({
  protocol: "tcp" as const,
  port,
  addresses: ["0.0.0.0"],
  program,
  uid: 1_001,
  user: program,
  ...more,
});
const seen = (host: string, address: string, more: Partial<Observation> = {}): Observation => ({
  host,
  ...TIMES,
  addresses: [address],
  listeners: [],
  received: [],
  opened: [],
  ...more,
});

const DB = seen("db", "10.0.0.2", {
  listeners: [
    listener("postgres", 5432, { unit: "postgresql@15-main.service" }),
    listener("sshd", 22, { uid: 0, user: "root" }),
    listener("redis", 6379, { uid: 1_002, addresses: ["127.0.0.1"] }),
    listener("nft", 15_008, { uid: 0 }),
    listener("idle", 7000, { uid: 1_003 }),
    listener("in-mesh", 7001, { uid: 1_004, isDeclared: true }),
  ],
  received: [
    { protocol: "tcp", port: 5432, from: "10.0.0.1", count: 12 },
    { protocol: "tcp", port: 5432, from: "10.0.0.9", count: 3 },
    { protocol: "tcp", port: 22, from: "10.0.0.1", count: 1 },
    { protocol: "tcp", port: 6379, from: "127.0.0.1", count: 1 },
    { protocol: "tcp", port: 7001, from: "10.0.0.1", count: 1 },
  ],
});
const WEB = seen("web", "10.0.0.1", {
  listeners: [listener("apache2", 80, { uid: 33, user: "www-data", unit: "apache2.service" })],
  received: [{ protocol: "tcp", port: 80, from: "11.0.0.7", count: 900 }],
  opened: [
    { uid: 33, user: "www-data", to: "10.0.0.2", port: 5432, count: 12 },
    { uid: 0, user: "root", to: "10.0.0.2", port: 22, count: 1 },
  ],
});

test("clients on observed hosts are allowed by service account, and others by address", async () => {
  const text = writeProposal(propose([DB, WEB]), [DB, WEB]);
  const { resources, problems } = readResources(text, "proposal.yaml");
  expect(problems).toEqual([]);
  expect(resources.map(({ kind, metadata }) => `${kind} ${metadata.name}`)).toEqual([
    "Workload www-data",
    "AuthorizationPolicy www-data",
    "Workload postgres",
    "AuthorizationPolicy postgres",
  ]);
  const [, open, db, policy] = resources.map(({ spec }) => spec);
  expect(db).toMatchObject({
    hosts: ["db"],
    process: { user: "postgres" },
    services: [{ name: "postgresql", ports: [{ port: 5432, protocol: "TCP" }] }],
  });
  expect(policy).toMatchObject({
    selector: { matchLabels: { app: "postgres" } },
    rules: [
      {
        from: [
          { source: { serviceAccounts: ["www-data"] } },
          { source: { ipBlocks: ["10.0.0.9"] } },
        ],
        to: [{ operation: { ports: ["5432"] } }],
      },
    ],
  });
  // Callers from the internet cannot be listed.
  expect(open).toHaveProperty("rules", [{ to: [{ operation: { ports: ["80"] } }] }]);
  expect(text).toContain("- name: postgresql # unit postgresql@15-main.service");
  expect(text).toContain("# 12 calls by www-data on web");
  expect(text).toContain("#   meshctl host grant add db default/postgres");
});

test("system, loopback-only, idle and already declared listeners are excluded, each with a reason", () => {
  const { excluded } = propose([DB]);
  expect(excluded.map(({ listener, reason }) => `${listener}: ${reason}`)).toEqual([
    "sshd at TCP 22: it is a system service of the host",
    "redis at TCP 6379: it listens only on loopback",
    "idle at TCP 7000: nothing called it",
    "in-mesh at TCP 7001: a Workload already declares it",
  ]);
});

test("one user's programs are one workload, and two users' programs of one name are two services", () => {
  const own = (uid: number, port: number) => listener("python3", port, { uid, user: `app${uid}` });
  const call = (port: number) => ({ protocol: "tcp" as const, port, from: "10.0.0.9", count: 1 });
  const host = seen("a", "10.0.0.1", {
    listeners: [own(1, 8001), own(1, 8002), own(2, 8003)],
    received: [8001, 8002, 8003].map(call),
  });
  const [one, two] = propose([host]).workloads;
  expect(one?.services.map(({ name, ports }) => [name, ports.length])).toEqual([["python3", 2]]);
  expect(two?.services.map(({ name }) => name)).toEqual(["python3-app2"]);
});

test("of two programs on the same port at different addresses, one is proposed and the other excluded", () => {
  const at = (address: string, uid: number) =>
    listener("shop", 8001, { uid, user: `app${uid}`, addresses: [address] });
  const received = [{ protocol: "tcp" as const, port: 8001, from: "10.0.0.9", count: 2 }];
  const host = seen("a", "10.0.0.1", {
    listeners: [at("10.0.0.1", 1), at("10.0.0.2", 2)],
    received,
  });
  const { workloads, excluded } = propose([host]);
  expect(workloads.map(({ name }) => name)).toEqual(["app1"]);
  expect(excluded).toMatchObject([{ reason: "app1 has the same port at another address" }]);
  const reversed = { ...host, listeners: host.listeners.toReversed() };
  expect(propose([reversed])).toEqual({ workloads, excluded, separated: [] });
});

test("an account counts as used if a policy names it in any form, and not by its own holder", () => {
  const { resources } = readResources(
    `apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: vault, namespace: bank }
spec:
  rules:
    - from: [{ source: { serviceAccounts: [default/one] } }]
    - from: [{ source: { notPrincipals: [td/ns/default/sa/two, "*/sa/three", td/ns/default/sa/fo*] } }]
    - from: [{ source: { principals: ["*", td/ns/default/*] } }]
      when: [{ key: source.principal, values: [td/ns/default/sa/five] }]`,
    "vault.yaml",
  );
  const shared = new SharedAccounts([{ host: "a", serviceAccounts: ["default/six"] }], resources);
  const names = ["one", "two", "three", "four", "five", "six"];
  const flagged = (host: string) =>
    [...names, "free"].filter((name) => shared.warning(host, `default/${name}`));
  expect([flagged("b"), flagged("a")]).toEqual([names, names.slice(0, -1)]);
});

test("a port that root opened is attributed to the user of the worker processes", () => {
  const process = (pid: number, uid: number, name: string) => ({ pid, uid, name, args: [] });
  const row = { protocol: "tcp" as const, address: "::", port: 80, uid: 0, pids: [-1, -2] };
  const names = { of: (uid: number) => ({ user: uid === 33 ? "www-data" : "root" }) };
  const workers = [process(-1, 0, "nginx"), process(-2, 33, "nginx")];
  expect(gather([row], workers, names)).toMatchObject([{ uid: 33, user: "www-data", port: 80 }]);
});

test("an invalid observation file is rejected with the field path", () => {
  expect(parseObservation(JSON.stringify(DB)).ok).toBe(true);
  expect(parseObservation("{")).toEqual({ ok: false, error: "is not valid JSON" });
  const wrong = parseObservation(JSON.stringify({ ...DB, listeners: [{ port: 0 }] }));
  expect(wrong).toMatchObject({ ok: false, error: expect.stringContaining("listeners.0.") });
  const hostile = parseObservation(JSON.stringify({ ...DB, host: "db; reboot" }));
  expect(hostile).toEqual({ ok: false, error: "host: must be a host's name" });
});

const listing = (...texts: string[]) => readCounters(async () => texts.shift());
const EMPTY_TALLY = "table inet t {\n\tset in4 {\n\t\tflags dynamic\n\t}\n}\n";

test("empty nft sets are read as no connections", async () => {
  expect(await listing(EMPTY_TALLY)).toEqual({
    received: [],
    opened: [],
    openings: [],
    published: [],
    ofContainers: [],
  });
});

test("a failed nft listing is retried, so the observation is not lost", async () => {
  expect(await listing("", EMPTY_TALLY)).toMatchObject({ received: [] });
  await expect(listing("", "table inet t {")).rejects.toThrow("cut off after 14 characters");
});

test("connections established before the observation count once, as inbound or outbound", () => {
  // 10.0.0.2:5432 and 10.0.0.9:40000; 10.0.0.2:50000 by uid 33 to 10.0.0.3:6379; one that is closing.
  const text = `  sl  local_address rem_address   st
   0: 0200000A:1538 0900000A:9C40 01 00000000:00000000 00:00000000 00000000   106        0 1
   1: 0200000A:C350 0300000A:18EB 01 00000000:00000000 00:00000000 00000000    33        0 2
   2: 0200000A:1538 0900000A:9C41 06 00000000:00000000 00:00000000 00000000     0        0 0`;
  const established = establishedIn(parseSocketTable(text, "established"), (port) => port === 5432);
  const [db, cache] = [
    { protocol: "tcp" as const, port: 5432, from: "10.0.0.9", count: 1 },
    { uid: 33, to: "10.0.0.3", port: 6379, count: 1 },
  ];
  expect(established).toEqual({ received: [db], opened: [cache] });
  const counted = { received: [{ ...db, count: 7 }], opened: [] };
  expect(withEstablished(counted, established)).toEqual({
    received: [{ ...db, count: 7 }],
    opened: [cache],
  });
});

test("an established IPv4 connection to a dual-stack socket is recorded by its IPv4 address", () => {
  const mapped = "0000000000000000FFFF0000";
  const text = `   0: ${mapped}0200000A:0050 ${mapped}0900000A:9C40 01 00000000:00000000 00:00000000 00000000    33        0 1`;
  expect(establishedIn(parseSocketTable(text, "established"), () => true).received).toMatchObject([
    { from: "10.0.0.9", port: 80 },
  ]);
});

const portsOf = (...observations: readonly Observation[]) =>
  propose(observations, { shared: ["app"] }).workloads.flatMap(({ services }) =>
    services.flatMap(({ ports }) => ports),
  );

test("a port is HTTP only if every connection on every host began with HTTP", () => {
  const at = (host: string, openings: object) =>
    seen(host, `10.0.0.${host.length}`, {
      listeners: [listener("app", 8001, { openings })],
      received: [{ protocol: "tcp", port: 8001, from: "10.0.0.9", count: 2 }],
    });
  expect(portsOf(at("a", { http: 9 }))).toMatchObject([{ appProtocol: "HTTP" }]);
  expect(portsOf(at("a", { tls: 9 }))).toMatchObject([{ appProtocol: "TLS" }]);
  expect(portsOf(at("a", { http: 9 }), at("bb", { other: 1 }))).toMatchObject([
    { appProtocol: "TCP", reason: "connections began with HTTP/1 (9), other bytes (1)" },
  ]);
});

test("root's connections are allowed by address, even if another user of its host also connects", () => {
  const opened = [...WEB.opened, { uid: 0, user: "root", to: "10.0.0.2", port: 5432, count: 1 }];
  const { callers = [] } = portsOf(DB, { ...WEB, opened }).find(({ port }) => port === 5432) ?? {};
  expect(callers.map(({ account, address }) => account ?? address)).toEqual([
    ...["www-data", "10.0.0.1", "10.0.0.9"],
  ]);
});

test("a container is named only while no other container has had its address", () => {
  const containers = new Containers(() => {});
  const reportContainer = (name: string) =>
    containers.onLine(JSON.stringify({ runtimes: [], containers: [[name, "172.17.0.2"]] }));
  const call = { protocol: "tcp" as const, port: 7300, count: 3 };
  const counted = {
    received: [],
    opened: [],
    openings: [],
    published: [{ ...call, from: "10.0.0.9", to: "172.17.0.2" }],
    ofContainers: [{ ...call, from: "172.17.0.2", to: "10.0.0.2" }],
  };
  reportContainer("shop");
  const named = [{ container: "shop", port: 7300 }];
  expect(containers.callsIn(counted)).toMatchObject({ listeners: named, opened: named });
  reportContainer("other");
  expect(containers.callsIn(counted).listeners).toEqual([]);
  expect(containers.callsIn(counted).opened[0]).not.toHaveProperty("container");
});

test("a service whose instances connect to each other is headless, and one that others call is not", () => {
  const member = (host: string, address: string, peer: string, user: string) =>
    seen(host, address, {
      listeners: [listener("zookeeper", 3888)],
      received: [{ protocol: "tcp", port: 3888, from: peer, count: 1 }],
      opened: [{ uid: 1_001, user, to: peer, port: 3888, count: 1 }],
    });
  const servicesWithCallsBy = (user: string) => {
    const all = [
      member("a", "10.0.0.1", "10.0.0.2", user),
      member("b", "10.0.0.2", "10.0.0.1", user),
    ];
    const { resources, problems } = readResources(
      writeProposal(propose(all, { shared: ["zookeeper"] }), all),
      "proposal.yaml",
    );
    expect(problems).toEqual([]);
    return resources.flatMap(({ spec }) => (spec as { services?: object[] }).services ?? []);
  };
  expect(servicesWithCallsBy("zookeeper")).toMatchObject([{ name: "zookeeper", headless: true }]);
  expect(servicesWithCallsBy("monitor")).toEqual([{ name: "zookeeper", ports: expect.anything() }]);
});

const site = (host: string, n: number, user = "www-data") =>
  seen(host, `10.0.0.${n}`, {
    listeners: [listener("nginx", 80, { user })],
    received: [{ protocol: "tcp", port: 80, from: `10.0.1.${n}`, count: 1 }],
  });
const summaryOf = (...args: Parameters<typeof propose>) =>
  propose(...args).workloads.map(({ account, hosts, services: [one] }) =>
    [account, hosts, one?.name, one?.ports[0]?.callers.map((c) => c.account ?? c.address)].join(
      " ",
    ),
  );

test("one user name on two hosts gets two accounts, services and policies, unless the operator joins them", () => {
  const sites = [site("a", 1), site("b", 3)];
  const apart = ["www-data-a a nginx-a 10.0.1.1", "www-data-b b nginx-b 10.0.1.3"];
  expect(summaryOf(sites)).toEqual(apart);
  expect(writeProposal(propose(sites), sites)).toContain("add --share-accounts www-data");
  expect(summaryOf(sites, { shared: ["www-data"] })).toEqual([
    "www-data a,b nginx 10.0.1.1,10.0.1.3",
  ]);
  expect(summaryOf([DB, WEB, site("b", 3)])).toContain(
    "postgres db postgresql www-data-web,10.0.0.9",
  );

  const granted = (account: string) => ({
    grants: [{ host: "a", serviceAccounts: [`default/${account}`] }],
  });
  expect(summaryOf(sites, granted("www-data-a"))).toEqual(apart);
  // Host a was adopted earlier, with or without an observation that still lists its site.
  expect(summaryOf(sites, granted("www-data"))).toEqual([
    "www-data a nginx 10.0.1.1",
    ...apart.slice(1),
  ]);
  expect(summaryOf(sites.slice(1), granted("www-data"))).toEqual(apart.slice(1));
});

test("neither a chosen user name nor long host names make two hosts share an account or a service", () => {
  const long = "x".repeat(55);
  const { workloads } = propose([
    site("a", 1),
    site(`${long}1`, 2),
    site(`${long}2`, 3),
    site("thief", 4, "www-data-a"),
  ]);
  expect(new Set(workloads.map(({ account }) => account)).size).toBe(4);
  expect(new Set(workloads.map(({ name }) => name)).size).toBe(4);
  expect(new Set(workloads.map(({ services }) => services[0]?.name)).size).toBe(4);
});
