// A program's own TCP keepalive and user timeout end the same connections with and without the mesh.
// The cases are in test/e2e/programs/keepalive-cases.py.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { GATEWAY_WORKLOAD, gatewayMesh } from "#test/e2e/support/gateway-mesh.ts";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { PEERS, UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { ADDRESS, canRun, eventually, type HostName, Hosts } from "#test/support/hosts/hosts.ts";
import { PeerPrograms } from "#test/support/hosts/peer-programs.ts";
import { dropping } from "./network-faults.ts";
import { startPostgres } from "./twin-lab.ts";

const LIMIT_MS = 300_000;
const PROGRAM = new URL("../programs/keepalive-cases.py", import.meta.url).pathname;
const GATEWAY_PORT = 7_777;
const PATHS = [
  { name: "two agents", from: "a", to: "b", port: 11_001, protocol: "TCP" },
  { name: "two agents, HTTP", from: "a", to: "b", port: 11_002, protocol: "HTTP" },
  { name: "a client without an agent", from: "c", to: "b", port: 11_003, protocol: "TCP" },
  { name: "a client without an agent, HTTP", from: "c", to: "b", port: 11_004, protocol: "HTTP" },
  { name: "a ServiceEntry", from: "a", to: "c", port: 11_005, protocol: "TCP" },
  { name: "a gateway", from: "c", to: "a", port: 11_006, protocol: "TCP" },
  { name: "two agents, WebSocket", from: "a", to: "b", port: 11_007, protocol: "HTTP" },
  {
    name: "a client without an agent, WebSocket",
    from: "c",
    to: "b",
    port: 11_008,
    protocol: "HTTP",
  },
] as const;
const isWebSocket = (name: string): boolean => name.endsWith("WebSocket");
const portsOn = (host: HostName) =>
  JSON.stringify(
    PATHS.filter(({ to }) => to === host).map(({ port, protocol }) => ({ port, protocol })),
  );

const RESOURCES = `${GATEWAY_WORKLOAD}
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: cases }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { user: root }
  services: [{ name: cases, ports: ${portsOn("b")} }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: site }
spec:
  hosts: [a]
  serviceAccount: edge
  process: { user: root }
  services: [{ name: site, ports: ${portsOn("a")} }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: pg }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.postgres} }
  services: [{ name: pg, ports: [{ port: ${PEERS.postgres}, protocol: TCP }] }]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: outside }
spec:
  hosts: [outside.test]
  addresses: [${ADDRESS.c}]
  resolution: STATIC
  ports: [{ number: 11005, name: tcp, protocol: TCP }]
  endpoints: [{ address: ${ADDRESS.c} }]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: raw }
spec: { gatewayClassName: ironmesh, listeners: [{ name: tcp, port: ${GATEWAY_PORT}, protocol: TCP }] }
---
apiVersion: gateway.networking.k8s.io/v1alpha2
kind: TCPRoute
metadata: { name: raw }
spec: { parentRefs: [{ name: raw }], rules: [{ backendRefs: [{ name: site, port: 11006 }] }] }
`;

/** The results of the client and of the server. */
const RESULTS = {
  "no keepalive": ["kept", "kept"],
  patient: ["kept", "kept"],
  "short client": ["timed out", "ended"],
  "short server": ["ended", "timed out"],
  "client's user timeout with keepalive": ["timed out", "ended"],
  "server's user timeout": ["ended", "timed out"],
};
const EXPECTED = PATHS.flatMap(({ name, protocol }) =>
  Object.entries(RESULTS)
    .filter(([title]) => protocol === "TCP" || isWebSocket(name) || !title.includes("user timeout"))
    .flatMap(([title, [client, server]]) => [
      `${name}, ${title}, client: ${client}`,
      `${name}, ${title}, server: ${server}`,
    ]),
).sort();

const linesOf = (hosts: Hosts, log: string): string[] =>
  readFileSync(`${hosts.directory}/${log}.log`, "utf8").split("\n").slice(0, -1);
const isolated = (hosts: Hosts, during: () => Promise<void>) =>
  dropping(hosts, "a", 100, () => dropping(hosts, "b", 100, during));

timed(await canRun("twin keepalive"), "a program's own keepalive decides", () => {
  let mesh: Mesh;
  let bare: Hosts;
  let env: PeerPrograms["env"];
  const onBoth = <T>(run: (hosts: Hosts) => Promise<T>) => Promise.all([mesh.hosts, bare].map(run));

  beforeAll(async () => {
    [mesh, bare] = await Promise.all([gatewayMesh(), Hosts.up()]);
    ({ env } = await PeerPrograms.unpack(mesh.hosts, undefined, /^(lib|postgresql)/));
    await onBoth((hosts) => startPostgres(hosts, "b", env));
    await mesh.apply(RESOURCES);
  }, LIMIT_MS);
  afterAll(() => Promise.all([bare?.down(), mesh?.down()]), LIMIT_MS);

  async function resultsOn(hosts: Hosts, upgrades: boolean): Promise<string[]> {
    const log = `cases-${upgrades}`;
    const paths = PATHS.map(({ name, from, to, port, protocol }) => ({
      name,
      client: hosts.namespaceOf(from),
      server: hosts.namespaceOf(to),
      address: ADDRESS[to],
      port: name === "a gateway" && hosts !== bare ? GATEWAY_PORT : port,
      listen: port,
      protocol,
      isWebSocket: isWebSocket(name),
    }));
    const command = ["python3", PROGRAM, JSON.stringify(paths)];
    const program = hosts.spawn("c", command, { uid: 0, log });
    const results = () => linesOf(hosts, log).filter((line) => line !== "open");
    const timeouts = (lines: string[]) => lines.filter((line) => line.endsWith("timed out")).length;
    /** The comparison shows what is missing. */
    const until = (isDone: () => boolean) => eventually("", isDone, 30_000).catch(() => {});
    await eventually("all connections open", () => linesOf(hosts, log).length > 0);
    expect(linesOf(hosts, log)).toEqual(["open"]);
    await isolated(hosts, async () => {
      program.kill("SIGUSR1");
      await sleep(6_000);
      if (upgrades && hosts !== bare)
        for (const host of ["a", "b"] as const) expect((await mesh.upgrade(host)).code).toBe(0);
      await sleep(9_000);
      await until(() => timeouts(results()) >= timeouts(EXPECTED));
    });
    program.kill("SIGUSR2");
    await until(() => results().length >= EXPECTED.length);
    program.kill("SIGKILL");
    return results().sort();
  }

  test.each([
    ["an outage", false],
    ["an outage with upgrades", true],
  ])(
    "%s ends the same connections, and both of their ends learn of it",
    async (_, upgrades) => {
      const [meshed, withoutMesh] = await onBoth((hosts) => resultsOn(hosts, upgrades));
      expect(withoutMesh).toEqual(EXPECTED);
      expect(meshed).toEqual(EXPECTED);
    },
    LIMIT_MS,
  );

  test(
    "PostgreSQL frees the locks of clients whose machines have died",
    async () => {
      const keepalive =
        "-c tcp_keepalives_idle=2 -c tcp_keepalives_interval=1 -c tcp_keepalives_count=3";
      await onBoth(async (hosts) => {
        const as = { uid: UID.client, env: { ...env, PGUSER: "postgres", PGOPTIONS: keepalive } };
        const locks = async (): Promise<string> => {
          const query = "select count(*) from pg_locks where locktype = 'advisory'";
          const psql = ["psql", "-AtX", "-h", "127.0.0.1", "-c", query];
          return (await hosts.run("b", psql, as)).stdout.trim();
        };
        for (const [key, host] of (["a", "c"] as const).entries()) {
          const lock = `psql -X -h ${ADDRESS.b} -c 'select pg_advisory_lock(${key})' -c '\\! sleep 600'`;
          hosts.spawn(host, ["sh", "-c", lock], { ...as, log: `psql-${host}` });
        }
        await eventually("both clients hold a lock", async () => (await locks()) === "2");
        await sleep(500); // for delayed acknowledgements
        await dropping(hosts, "b", 100, async () => {
          const startMs = Date.now();
          await eventually("the locks are free", async () => (await locks()) === "0", 60_000);
          const where = hosts === bare ? "without" : "with";
          console.log(`${where} the mesh, both locks are free after ${Date.now() - startMs} ms`);
        });
      });
    },
    LIMIT_MS,
  );
});
