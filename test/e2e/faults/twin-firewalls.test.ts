// Beside other programs' rules, each call must have the result that it has on hosts without agents.
// Host a redirects by nft, and host b by iptables.
import { afterAll, afterEach, beforeAll, expect, test } from "bun:test";
import { isDeepStrictEqual } from "node:util";
import { addContainer } from "#test/e2e/support/container.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import {
  ADDRESS,
  ADDRESS6,
  canRun,
  eventually,
  HOST_NAMES,
  type HostName,
  Hosts,
} from "#test/support/hosts/hosts.ts";
import { PeerPrograms } from "#test/support/hosts/peer-programs.ts";
import type { Remote } from "#test/support/hosts/remote.ts";
import type { Kit } from "#test/support/hosts/remote-kit.ts";
import {
  APP_PORT,
  addResolver,
  HOST_PROGRAMS,
  HostPrograms,
  MEMBERS,
  type Tunnel,
} from "./host-programs.ts";

const LOOPBACK_PORT = APP_PORT + 1;
const OUTSIDE = "192.0.2.53";
const APPS = [
  { name: "open", uid: UID.postgres, port: APP_PORT, bind: "::", more: "" },
  {
    name: "local",
    uid: UID.redis,
    port: LOOPBACK_PORT,
    bind: "127.0.0.1",
    more: "address: loopback",
  },
];
const RESOURCES = MEMBERS.flatMap((host) =>
  APPS.map(
    ({ name, uid, port, more }) => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name}-${host}, labels: { app: ${name} } }
spec:
  hosts: [${host}]
  serviceAccount: ${host === "a" ? "client" : "backend"}
  process: { uid: ${uid} }
  ${more}
  services:
    - name: ${name}-${host}
      ports: [{ name: t, port: ${port}, protocol: TCP }, { name: u, port: ${port}, protocol: UDP }]`,
  ),
).join("\n---");

const ADMIT_TO_LOOPBACK = `
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: local }
spec: { selector: { matchLabels: { app: local } }, rules: [{}] }`;

const strictness = (mode: string): string => `
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: default }
spec: { mtls: { mode: ${mode} } }`;

/** Replies with the client's address, over TCP and UDP. */
function serve(kit: Kit, port: number, address: string): void {
  const text = (client = ""): string => `seen ${client.replace("::ffff:", "")}`;
  kit
    .createServer((one) => one.on("error", () => {}).end(text(one.remoteAddress)))
    .listen(port, address);
  const socket = kit.createSocket(address === "::" ? "udp6" : "udp4").bind(port, address);
  socket.on("message", (_, from) =>
    socket.send(text(from.address), from.port, from.address, () => {}),
  );
}

/** Returns the replies over TCP and UDP. */
async function call(kit: Kit, host: string, port: number): Promise<string> {
  const tcp = kit.connect({ host, port, family: host.includes(":") ? 6 : 4 });
  const udp = kit.createSocket(host.includes(":") ? "udp6" : "udp4");
  udp.connect(port, host);
  udp.on("connect", () => udp.send("hello", () => {}));
  const replies = [tcp, udp].map(
    (socket: NodeJS.EventEmitter) =>
      new Promise((resolve) => {
        socket
          .on("data", resolve)
          .on("message", resolve)
          .on("error", () => resolve("failed"));
        setTimeout(resolve, 1_500, "failed");
      }),
  );
  const text = (await Promise.all(replies)).join(", ");
  tcp.destroy();
  udp.close();
  return text;
}

type Clients = Readonly<Record<HostName, Remote>>;

async function startApps(hosts: Hosts): Promise<Clients> {
  for (const host of MEMBERS)
    for (const { uid, port, bind } of APPS)
      await (await hosts.remote(host, uid)).run(serve, port, bind);
  const client = (host: HostName) => hosts.remote(host, UID.client);
  return { a: await client("a"), b: await client("b"), c: await client("c") };
}

const lookup = (client: Remote, name: string, resolver: string = ADDRESS.c): Promise<string> =>
  client.run((kit, ...query) => kit.query(query[0], query[1]), resolver, name);

/** Every host calls the others at each of their addresses. The members also resolve a name. */
function callsByAddress(clients: Clients, tunnel?: Tunnel): Promise<string[]> {
  const calls = HOST_NAMES.flatMap((from) =>
    MEMBERS.filter((to) => to !== from)
      .flatMap((to) => [ADDRESS[to], ADDRESS6[to], ...(tunnel ? [tunnel[to]] : [])])
      .map(async (to) => `${from} to ${to}: ${await clients[from].run(call, to, APP_PORT)}`),
  );
  const lookups = MEMBERS.map(async (from) => {
    const found = await lookup(clients[from], "www.example.org", tunnel?.resolver);
    return `lookup on ${from}: ${found === OUTSIDE ? found : `failed with ${found}`}`;
  });
  return Promise.all([...calls, ...lookups]);
}

const callsByName = (clients: Clients): Promise<string[]> =>
  Promise.all(
    MEMBERS.flatMap((from) =>
      MEMBERS.flatMap((to) =>
        APPS.map(
          async ({ name, port }) =>
            `${from} to ${name}-${to}: ${await clients[from].run(call, `${name}-${to}`, port)}`,
        ),
      ),
    ),
  );

const failures = (results: readonly string[]): string[] =>
  results.filter((result) => result.includes("failed"));

/** Tunnels and repairs take a moment. A timeout shows the difference. */
async function untilEqual(poll: () => Promise<unknown>, wanted: unknown): Promise<void> {
  const isEqual = async () => isDeepStrictEqual(await poll(), wanted);
  await eventually("the same results", isEqual, 15_000).catch(async () =>
    expect(await poll()).toEqual(wanted),
  );
}

timed(await canRun("twin-firewalls"), "other programs' rules", () => {
  let mesh: Mesh;
  let bare: Hosts;
  let peers: PeerPrograms;
  let clients: Clients;
  let twinClients: Clients;
  const started: HostPrograms[] = [];
  const programsOn = (hosts: Hosts): HostPrograms => {
    const programs = new HostPrograms(hosts, peers);
    started.push(programs);
    return programs;
  };
  const warningOf = async (host: "a" | "b"): Promise<string | undefined> =>
    (await mesh.status(host))?.warnings.find(({ code }) => code === "local_path_blocked")?.message;
  const untilWorking = async (): Promise<void> => {
    await untilEqual(async () => failures(await callsByName(clients)), []);
    await untilEqual(() => Promise.all(MEMBERS.map(warningOf)), [undefined, undefined]);
  };

  beforeAll(async () => {
    [mesh, bare] = await Promise.all([
      Mesh.up({
        agentArgsOnA: ["--redirect", "nft"],
        agentArgs: ["--redirect", "iptables", "--workers", "1"],
      }),
      Hosts.up(),
    ]);
    peers = await PeerPrograms.unpack(bare, "firewalls");
    const resolver = await bare.remote("c", 0);
    await resolver.run((kit, at, data) => kit.serveNames(at, data), ADDRESS.c, OUTSIDE);
    [clients, twinClients] = await Promise.all([startApps(mesh.hosts), startApps(bare)]);
    await mesh.apply(RESOURCES + ADMIT_TO_LOOPBACK);
  }, 180_000);
  afterEach(async () => {
    await Promise.all(started.splice(0).map((programs) => programs.stop()));
    await untilWorking();
  }, 120_000);
  afterAll(() => Promise.all([bare?.down(), mesh?.down()]), 60_000);

  test.each(Object.entries(HOST_PROGRAMS))(
    "beside %s",
    async (_, start) => {
      const meshed = programsOn(mesh.hosts);
      const [tunnel] = await Promise.all([start(meshed), start(programsOn(bare))]);
      if (tunnel?.resolver !== undefined) addResolver(meshed, tunnel.resolver);
      const wanted = await eventually(
        "all calls succeed without the mesh",
        async () => {
          const results = await callsByAddress(twinClients, tunnel);
          return failures(results).length === 0 && results;
        },
        30_000,
      );
      await untilEqual(() => callsByAddress(clients, tunnel), wanted);
      await untilWorking();
      // Now the mesh's rules come after the program's.
      await Promise.all(
        MEMBERS.map(async (host) => {
          await mesh.kill(host);
          const removed = await mesh.redirect(host, "remove");
          mesh.startAgent(host);
          await mesh.untilServing(host);
          expect(removed).toMatchObject({ code: 0, stderr: "" });
        }),
      );
      await untilEqual(() => callsByAddress(clients, tunnel), wanted);
      await untilWorking();
    },
    300_000,
  );

  test("a NAT rule that forwards another port to a declared one keeps working, with policies", async () => {
    const rules = `for t in iptables ip6tables; do for p in tcp udp; do
      $t -t nat -A PREROUTING -p $p --dport 80 -j REDIRECT --to-ports ${APP_PORT}; done
      $t -t nat -A OUTPUT -o lo -p tcp --dport 80 -j REDIRECT --to-ports ${APP_PORT}; done`;
    await Promise.all([mesh.hosts, bare].map((hosts) => programsOn(hosts).onMembers(rules)));
    const calls = (all: Clients) =>
      Promise.all(
        HOST_NAMES.flatMap((from) =>
          MEMBERS.flatMap((to) => [ADDRESS[to], ADDRESS6[to]]).map(
            async (to) => `${from} to ${to}: ${await all[from].run(call, to, 80)}`,
          ),
        ),
      );
    const wanted = await calls(twinClients);
    expect(wanted.filter((result) => !result.includes(": seen"))).toEqual([]);
    await untilEqual(() => calls(clients), wanted);
    const served = async () => (await calls(clients)).filter((result) => result.includes("seen"));
    await mesh.kill("a");
    await mesh.kill("b");
    expect(await served()).toEqual([]);
    for (const host of MEMBERS) mesh.startAgent(host);
    for (const host of MEMBERS) await mesh.untilServing(host);
    await mesh.apply(strictness("STRICT"));
    await untilEqual(served, []);
    await mesh.apply(strictness("PERMISSIVE"));
  });

  test("NOTRACK rules for DNS and for a service's port leave calls by name intact", async () => {
    await programsOn(mesh.hosts).run(
      "a",
      `for port in 53 ${APP_PORT}; do for p in tcp udp; do
        iptables -t raw -A OUTPUT -p $p --dport $port -j NOTRACK
        iptables -t raw -A PREROUTING -p $p --sport $port -j NOTRACK; done; done`,
    );
    expect(await clients.a.run(call, "open-b", APP_PORT)).not.toContain("failed");
    const overTcp = { uid: UID.client, env: { RES_OPTIONS: "use-vc" } };
    const { stdout } = await mesh.hosts.run("a", ["getent", "ahostsv4", "open-b"], overTcp);
    expect(stdout).toStartWith("240.");
  });

  test("a rule that denies one member a port still does so beside anti-spoofing rules", async () => {
    await programsOn(mesh.hosts).run(
      "b",
      `iptables -A INPUT -s 240.0.0.0/4 -j DROP
      for p in tcp udp; do iptables -A INPUT -s ${ADDRESS.a} -p $p --dport ${APP_PORT} -j DROP; done`,
    );
    await untilEqual(
      async () => failures(await callsByName(clients)),
      ["a to open-b: failed, failed"],
    );
  });

  test.each([...MEMBERS])(
    "agent %s names a rule that blocks loopback, and ends its DNS capture",
    async (host) => {
      const programs = programsOn(mesh.hosts);
      await programs.run(
        host,
        "iptables -N strict; iptables -A strict -i lo -j DROP; iptables -I INPUT -j strict",
      );
      const warning = await eventually("the warning", () => warningOf(host), 20_000);
      expect(warning).toContain('chain strict of table ip filter has `iifname "lo" drop`');
      expect(await mesh.isReady(host)).toBe(false);
      await untilEqual(() => lookup(clients[host], "www.example.org"), OUTSIDE);
      expect(await clients.c.run(call, ADDRESS[host], APP_PORT)).not.toContain("seen");
      expect((await mesh.check(host)).stdout).toContain("chain strict of table ip filter");
      await programs.run(host, "iptables -F strict");
      await untilWorking();
      expect(await mesh.isReady(host)).toBe(true);
    },
  );

  test("outside names resolve if a legacy rule denies only the agent its queries", async () => {
    const rule = `OUTPUT -p udp --dport 53 -m owner --uid-owner ${UID.agent} -j DROP`;
    await programsOn(mesh.hosts).run(
      "a",
      `iptables-legacy -A ${rule}`,
      `iptables-legacy -D ${rule}`,
    );
    expect(await eventually("the warning", () => warningOf("a"), 30_000)).toContain("legacy");
    await untilEqual(() => lookup(clients.a, "www.example.org"), OUTSIDE);
  });

  // Debian's Docker is older than this rule.
  test("a container calls an app of its host beside the rule of Docker 28", async () => {
    const container = await addContainer(mesh.hosts, "a");
    const programs = programsOn(mesh.hosts);
    programs.onStop(() => container.remove());
    await programs.run(
      "a",
      `iptables -t raw -A PREROUTING -d ${container.address} ! -i docker0 -j DROP`,
    );
    const client = await container.remote();
    await untilEqual(async () => failures([await client.run(call, "open-a", APP_PORT)]), []);
  });
});
