// Tests drains through the CLI and a real config server. test/vm/drain.test.ts has real traffic.
import { afterAll, beforeAll, beforeEach, expect, spyOn, test } from "bun:test";
import type { AppHealth, RemainingTraffic } from "#agent/api/messages/drain-reports.ts";
import { Mesh } from "#registry/changes/mesh.ts";
import { OtherServers } from "#registry/peers/other-servers.ts";
import { RECONNECT_MAX_MS } from "#registry/push/clone-detector.ts";
import { from, getting, istio, RECORDING_HELLO, recordOf } from "#test/support/replay/records.ts";
import { sample } from "#test/support/server/reporting-mesh.ts";
import { app, openRepository } from "#test/support/server/resource-repository.ts";

const HOSTS = ["a", "b"];
const CLOSED = { closedPorts: [{ port: 8080, isUdp: false }] };
let repo: Awaited<ReturnType<typeof openRepository>>;
let faults: Record<string, Partial<AppHealth>>;
let remaining: RemainingTraffic[];
/** The number of queries that b's agent cannot answer. */
let stalls = 0;
/** The addresses that clients can connect to, and the number of queries that they answer. */
let reachable: string[];
let routeReplies: number;
let onPoll: (() => unknown) | undefined;

/** Each host has a Workload of its own name, and both back the service `hello`. */
const backend = (host: string) => ({
  ...app(host),
  spec: { ...app(host).spec, services: app("hello").spec.services },
});
const drain = (words: string) => repo.admin(`host drain ${words} --no-wait`);
const undrain = (words: string, timeout = "1m") =>
  repo.admin(`host undrain ${words} --delay 0s --timeout ${timeout}`);
const drainsOf = async (host: string) =>
  JSON.parse((await repo.admin(`host describe ${host} -o json`)).out).drained;

async function join(host: string): Promise<void> {
  await repo.mesh.join(host, `10.0.0.${HOSTS.indexOf(host) + 1}`, host);
  const healthy = { workload: `default/${host}`, isTask: false, closedPorts: [] };
  repo.mesh
    .agent(host)
    .serve("apps", () =>
      host === "b" && stalls-- > 0
        ? { error: "a data thread did not reply" }
        : { result: [{ ...healthy, ...faults[host] }] },
    );
  repo.mesh.agent(host).serve("route", (targets) => {
    if (routeReplies-- <= 0) return { error: "a data thread did not reply" };
    const connects = targets.some(({ address }) => reachable.includes(address));
    return { result: connects ? "connected" : "ETIMEDOUT" };
  });
  repo.mesh.agent(host).serve("drain", () => {
    onPoll?.();
    return { result: { workloads: remaining, oldConnections: 0 } };
  });
}

beforeAll(async () => {
  repo = await openRepository();
  for (const host of HOSTS) await join(host);
});
afterAll(() => repo.close());
beforeEach(async () => {
  faults = {};
  stalls = 0;
  reachable = ["10.0.0.1", "10.0.0.2"];
  routeReplies = Number.POSITIVE_INFINITY;
  remaining = [];
  onPoll = undefined;
  await repo.reset();
  await repo.mesh.apply(HOSTS.map(backend));
  for (const host of HOSTS)
    await repo.mesh.request("POST", `/v1/hosts/${host}/undrain`, { isForced: true });
});

test("only one of two concurrent drains succeeds, and --skip-check takes the last endpoint", async () => {
  const results = await Promise.all(
    HOSTS.map((host) => repo.mesh.request("POST", `/v1/hosts/${host}/drain`, { isForced: false })),
  );
  expect(results.map(({ status }) => status).sort()).toEqual([200, 409]);
  for (const host of HOSTS) expect((await drain(`${host} --skip-check`)).exitCode).toBe(0);
  expect((await repo.admin("auth audit")).out).toMatch(/ drain host . \(forced\)/);
  expect((await drain("a")).exitCode).toBe(0);
});

test.each([
  CLOSED,
  { problem: "its readiness probe does not pass" },
  { workload: "default/other" },
])("an app that reports %j replaces no endpoint, and stays drained", async (fault) => {
  faults = { b: fault };
  expect((await drain("a")).err).toContain("last healthy endpoint of hello.default.mesh:80");
  await drain("b");
  const refused = await repo.mesh.request("POST", "/v1/hosts/b/undrain", { isForced: false });
  expect([refused.status, await drainsOf("b")]).toEqual([409, ["*"]]);
  faults = {};
  expect((await undrain("b")).out).toContain("ended the drain of b");
});

test.each([
  ["host remove a", ""],
  ["host grant remove a a", "host grant add a a"],
  ["host grant set a other", "host grant set a a"],
  ["host set a --unlabel role --confirm weaker-security", ""],
])("`%s` takes the last endpoint only with a confirmation", async (command, undo) => {
  const { hosts: _, ...spec } = backend("a").spec;
  await repo.admin("host set a --label role=a");
  await repo.mesh.apply([
    { ...backend("a"), spec: { ...spec, hostSelector: { matchLabels: { role: "a" } } } },
  ]);
  const restore = async () => {
    if (command.startsWith("host remove")) await join("a");
    await repo.admin(undo || "host set a --label role=a");
  };
  expect((await repo.admin(command)).exitCode).toBe(0);
  await restore();
  faults = { b: CLOSED };
  const { exitCode, err } = await repo.admin(command);
  expect([exitCode, ...err.split("\n")]).toEqual([
    1,
    ...(command.startsWith("host set") ? [expect.stringContaining("would lose Workload")] : []),
    "fails the calls to hello.default.mesh:80 (a has its last healthy endpoint)",
    expect.stringContaining("nothing was changed: this change breaks live calls"),
    expect.stringContaining("add --confirm broken-calls"),
  ]);
  expect((await drain("a")).err).toContain("last healthy endpoint");
  stalls = 1;
  expect((await repo.admin(`${command} --confirm broken-calls`)).exitCode).toBe(0);
  expect(stalls).toBe(1); // it queried no agent
  await restore();
});

test("a removal is checked again if another server removes a host during its check", async () => {
  const confirmed = "/v1/hosts/b?confirm=broken-calls";
  const { changeHosts } = Mesh.prototype;
  using commit = spyOn(Mesh.prototype, "changeHosts");
  // Like a request at another server, a confirmed one does not wait for this server's checks.
  commit.mockImplementationOnce(async function (this: Mesh, ...change) {
    expect((await repo.mesh.request("DELETE", confirmed)).status).toBe(200);
    return changeHosts.call(this, ...change);
  });
  expect((await repo.admin("host remove a")).err).toContain("a has its last healthy endpoint");
  await join("b");
});

test("only one of two concurrent removals of the last two endpoints succeeds", async () => {
  const results = await Promise.all(
    HOSTS.map((host) => repo.mesh.request("DELETE", `/v1/hosts/${host}`)),
  );
  expect(results.map(({ status }) => status).sort()).toEqual([200, 409]);
  await join(HOSTS[results.findIndex(({ status }) => status === 200)] ?? "");
});

test("a revocation, a further grant and the removal of a drained host need no confirmation", async () => {
  faults = { b: CLOSED };
  for (const command of [
    "host grant add a other",
    "host grant remove a other",
    "ca revoke a a",
    "host grant add a a",
  ])
    expect(await repo.admin(command)).toMatchObject({ exitCode: 0 });
  for (const commands of [
    ["ca revoke a"],
    ["host drain a --no-wait --skip-check", "host remove a"],
  ]) {
    for (const command of commands)
      expect(await repo.admin(command)).toMatchObject({ exitCode: 0 });
    await join("a");
  }
});

test("the last host of a known client needs a confirmation", async () => {
  await repo.mesh.joinAs("cron", "10.0.0.7", RECORDING_HELLO, "cron");
  await repo.mesh.apply([{ ...app("cron"), spec: { ...app("cron").spec, services: undefined } }]);
  const outbound = from("cron", { side: "outbound", workload: "default/cron", port: 80 });
  repo.mesh.callRecords.set("cron", recordOf(getting(outbound, "/")));
  expect((await repo.admin("host grant remove cron cron")).err).toContain(
    "fails the calls of default/cron to hello.default.mesh (cron is its last host)",
  );
  repo.mesh.callRecords.delete("cron");
  expect((await repo.admin("host remove cron")).exitCode).toBe(0);
});

test("a writer drains and undrains its own instance, and nothing else", async () => {
  const own = (name: string, spec: object) => ({
    ...app(name, "team"),
    spec: { ...app(name).spec, serviceAccount: "api", ...spec },
  });
  const services = [{ name: "api", ports: [{ port: 9090 }] }];
  await repo.admin("host grant add a team/api");
  await repo.mesh.apply([
    own("api", { hosts: ["a"], services }),
    own("edge", { hosts: ["a"], process: { agent: true }, services: undefined }),
  ]);
  const team = (words: string) => repo.writer(`host ${words} --delay 0s --timeout 1s`);
  for (const verb of ["drain", "undrain"])
    for (const what of [
      "a",
      "a --workload default/a",
      "a --workload team/edge",
      "a --workload team/none",
    ])
      expect((await team(`${verb} ${what} --skip-check`)).err).toContain("a writer may drain only");
  expect((await team("drain b --workload team/api --skip-check")).err).toContain(
    "runs no Workload",
  );
  expect((await team("drain a --workload team/api")).err).toContain("last healthy endpoint");
  expect(await drainsOf("a")).toBeUndefined();
  remaining = [{ workload: "default/a", requests: 1, connections: 1, hasNewTraffic: true }];
  expect((await team("drain a --workload team/api --skip-check")).exitCode).toBe(0);
  expect(await drainsOf("a")).toEqual(["team/api"]);
  await drain("a");
  faults = { a: { workload: "team/api" } };
  expect((await team("undrain a --workload team/api")).err).toContain(
    "still drained on a: whole host",
  );
  expect(await drainsOf("a")).toEqual(["*"]);
  await repo.admin("host grant remove a team/api --yes");
});

test("a short stall of the other agent neither refuses a drain nor rolls it back", async () => {
  stalls = 1;
  onPoll = () => (stalls = 1);
  expect((await repo.admin("host drain a --delay 0s")).err).toContain("no traffic remains");
});

test("an agent that stays stalled replaces no endpoint", async () => {
  stalls = Number.POSITIVE_INFINITY;
  expect((await drain("a")).err).toContain("last healthy endpoint");
});

test("a subset's last endpoint is protected only if a route uses the subset", async () => {
  const subsets = HOSTS.map((name) => ({ name, labels: { app: name } }));
  const route = HOSTS.map((subset) => ({
    destination: { host: "hello", subset },
    weight: subset === "a" ? 100 : 0,
  }));
  await repo.mesh.apply([
    istio("networking", "DestinationRule", { host: "hello", subsets }),
    istio("networking", "VirtualService", { hosts: ["hello"], http: [{ route }] }),
  ]);
  expect((await drain("a")).err).toContain("subset a of hello.default.mesh:80");
  expect(await drain("b")).toMatchObject({ exitCode: 0 });
});

test("a subset is protected if only another service routes to it", async () => {
  const route = [{ destination: { host: "hello", subset: "a" } }];
  await repo.mesh.apply([
    app("front"),
    istio("networking", "DestinationRule", {
      host: "hello",
      subsets: [{ name: "a", labels: { app: "a" } }],
    }),
    istio("networking", "VirtualService", { hosts: ["front"], http: [{ route }] }),
  ]);
  expect((await drain("a")).err).toContain("subset a of hello.default.mesh:80");
});

test("a broken listener blocks a drain and its end, unless it is broken everywhere", async () => {
  const ports = [80, 443];
  await repo.mesh.apply([
    ...HOSTS.map((host) => ({
      ...app(host),
      spec: { hosts: [host], serviceAccount: host, process: { agent: true } },
    })),
    {
      ...istio("networking", "Gateway", {
        gatewayClassName: "ironmesh",
        listeners: ports.map((port) => ({ name: `p${port}`, port, protocol: "HTTP" })),
      }),
      apiVersion: "gateway.networking.k8s.io/v1",
    },
  ]);
  let broken = ["b:443"];
  const problem = { code: "gateway_port_unavailable", message: "in use", hint: "" } as const;
  const listenersOn = (host: string) =>
    ports.map((port) => ({
      resource: "Gateway default/hello",
      port,
      protocol: "HTTP",
      hostnames: ["*"],
      routes: [],
      certificates: [],
      problems: broken.includes(`${host}:${port}`) ? [problem] : [],
    }));
  for (const host of HOSTS)
    repo.mesh.agent(host).serve("gateways", () => ({
      result: [
        { gateway: `default/${host}`, isReady: true, problems: [], listeners: listenersOn(host) },
      ],
    }));
  expect((await drain("a")).err).toContain(
    "last healthy endpoint of Gateway default/hello port 443",
  );
  expect((await repo.admin("status --gateways")).out).toMatch(
    / 443 .* Gateway default\/hello [\s\S]*p443 .*Programmed=False \(PortUnavailable/,
  );
  expect((await repo.admin("get gtw -o json")).out).toContain("on b: in use");
  expect((await drain("b")).exitCode).toBe(0);
  expect((await undrain("b", "1s")).err).toContain("port 443 works on a, but not here");
  broken = ["a:443", "b:443"];
  expect((await undrain("b")).exitCode).toBe(0);
  expect((await drain("a")).exitCode).toBe(0);
});

test("the drains of a host and of its Workload end separately", async () => {
  expect((await drain("a --workload b")).err).toContain("host a runs no Workload default/b");
  await drain("a");
  expect((await undrain("a --workload a", "1s")).err).toContain("the whole host a is drained");
  await drain("a --workload a");
  for (const command of ["host list", "status"])
    expect((await repo.admin(command)).out).toMatch(/^a .*whole host, default\/a/m);
  expect((await undrain("a")).err).toContain("still drained on a: default/a");
  expect((await drain("b")).exitCode).toBe(1);
  await undrain("a --workload default/a");
  expect(await drainsOf("a")).toBeUndefined();
});

test("drain waits while traffic arrives, and ignores a report on another host's Workload", async () => {
  const wait = () => repo.admin("host drain a --delay 0s --timeout 1s");
  const traffic = { requests: 0, connections: 0, hasNewTraffic: true };
  remaining = [{ workload: "default/a", ...traffic }];
  expect(await wait()).toMatchObject({ exitCode: 5, err: expect.stringContaining("still arrive") });
  remaining = [{ workload: "default/b", ...traffic }];
  expect((await wait()).err).toContain("no traffic remains");
});

test.each(["a", "a --workload a"])(
  "the drain of %s is rolled back if the other endpoint fails during the wait",
  async (words) => {
    onPoll = () => (faults = { b: CLOSED });
    expect(await repo.admin(`host drain ${words} --delay 0s`)).toMatchObject({
      exitCode: 1,
      err: expect.stringMatching(/rolled back: .* last healthy endpoint of hello.default.mesh:80/),
    });
    expect(await drainsOf("a")).toBeUndefined();
  },
);

test("a drain is rolled back if the other app freezes before any call has ended", async () => {
  onPoll = () => (faults = { b: { unread: [{ port: 8080, count: 70 }] } });
  expect((await repo.admin("host drain a --delay 0s")).err).toContain("rolled back");
});

test("an earlier drain of a last endpoint stays, and is no success unless it was accepted", async () => {
  await drain("a --workload a");
  faults = { b: CLOSED };
  const wait = (words: string) => repo.admin(`host drain a ${words} --delay 0s`);
  expect((await wait("--workload a")).err).toContain("the earlier drain stays");
  expect(await drainsOf("a")).toEqual(["default/a"]);
  expect((await wait("--workload a --skip-check")).exitCode).toBe(0);
  // The drain of the whole host removes no further endpoint.
  expect((await wait("--timeout 1s")).exitCode).toBe(0);
  await undrain("a --workload a");
});

test("a drain outlasts a new join and a restart of the server", async () => {
  await drain("a");
  await join("a");
  await repo.mesh.registry.close();
  await repo.mesh.restart();
  await expect(join("a")).rejects.toThrow("a may still reconnect");
  repo.mesh.pass(RECONNECT_MAX_MS);
  expect(await drainsOf("a")).toEqual(["*"]);
});

test("an app that listens but does not respond replaces no endpoint, and may itself be drained", async () => {
  const failedResponses = [{ status: 0, flags: "DC", count: 600 }];
  const abandoned = sample("a", "b", {
    reporter: "destination",
    service: "hello.default.mesh",
    failedResponses,
  });
  for (const host of HOSTS) await join(host); // the previous test has restarted the server
  await repo.mesh.steady({ b: [abandoned] });
  expect((await drain("a")).err).toContain("last healthy endpoint of hello.default.mesh:80");
  expect((await drain("b")).exitCode).toBe(0);
});

test("an app that has just begun to fail replaces no healthy endpoint", async () => {
  const served = (host: string, failed: number) => [
    sample("a", host, { reporter: "destination", service: "hello.default.mesh", failed }),
  ];
  await repo.mesh.steady({ a: served("a", 0), b: served("b", 100) });
  expect((await drain("a")).err).toContain("last healthy endpoint");
  await repo.mesh.steady({ a: served("a", 100), b: served("b", 100) });
  expect((await drain("a")).exitCode).toBe(0);
});

test("an endpoint that a client cannot reach replaces none that it can reach", async () => {
  reachable = ["10.0.0.1"];
  await repo.mesh.steady({ a: [sample("a", "a", { service: "hello.default.mesh" })] });
  expect((await drain("a")).err).toContain("hello.default.mesh:80 that a can reach");
  reachable = [];
  expect((await drain("a")).exitCode).toBe(0);
});

test.each([
  ["the first check", 0, "--no-wait"],
  ["any check", 0, "--delay 0s"],
  ["a later check", 2, "--delay 0s"],
])("a drain warns once of a client that does not reply to %s", async (_, replies, option) => {
  routeReplies = replies;
  await repo.mesh.steady({ a: [sample("a", "a", { service: "hello.default.mesh" })] });
  const { exitCode, err } = await repo.admin(`host drain a ${option}`);
  expect([exitCode, err.match(/clients reach another endpoint: a;/g)?.length]).toEqual([0, 1]);
});

test("if another server does not reply, a drain checks this one's clients and warns of the rest", async () => {
  reachable = ["10.0.0.1"];
  await repo.mesh.steady({ a: [sample("a", "a", { service: "hello.default.mesh" })] });
  using query = spyOn(OtherServers.prototype, "query");
  query.mockResolvedValue({ shares: [], missing: ["s2 is down."] });
  expect((await drain("a")).err).toContain("that a can reach");
  reachable = ["10.0.0.1", "10.0.0.2"];
  expect((await drain("a")).err).toContain(": the clients at other config servers (s2 is down.);");
});

test.each([
  ["host grant remove b b", "host grant add b b"],
  ["host set b --unlabel role", "host set b --label role=b"],
])("after `%s`, `%s` asks if no app listens for the live calls", async (remove, add) => {
  const { hosts: _, ...spec } = backend("b").spec;
  const selecting = (more = {}) => ({
    ...backend("b"),
    spec: { ...spec, hostSelector: { matchLabels: { role: "b" } }, ...more },
  });
  const addAgain = async (options = "") => {
    await repo.admin(`${remove} --yes`);
    return repo.admin(add + options);
  };
  await repo.admin("host set b --label role=b --yes");
  await repo.mesh.apply([selecting()]);
  await repo.mesh.steady({ a: [sample("a", "a", { service: "hello.default.mesh" })] });
  expect((await addAgain()).exitCode).toBe(0);
  reachable = [];
  const { exitCode, err } = await addAgain();
  expect([exitCode, err.split("\n")[0]]).toEqual([
    1,
    "fails some calls to hello.default.mesh (no app listens on port 8080 of b)",
  ]);
  expect((await addAgain(" --confirm broken-calls")).exitCode).toBe(0);
  await repo.mesh.apply([selecting({ probe: { tcpSocket: { port: 8080 } } })]);
  expect((await addAgain()).exitCode).toBe(0);
});

test("a grant for a service without calls needs no app", async () => {
  reachable = [];
  const idle = (host: string) => ({
    ...backend(host),
    spec: { ...backend(host).spec, services: app("idle").spec.services },
  });
  await repo.mesh.apply(HOSTS.map(idle));
  await repo.admin("host grant remove b b --yes");
  expect((await repo.admin("host grant add b b")).exitCode).toBe(0);
});
