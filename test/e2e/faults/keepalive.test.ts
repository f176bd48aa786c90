// Keepalive through real agents: gRPC's PINGs, and TCP keepalive towards hosts without an agent.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, PEERS, UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { ADDRESS, canRun, eventually, type HostName } from "#test/support/hosts/hosts.ts";
import { PeerPrograms } from "#test/support/hosts/peer-programs.ts";
import { startPostgres } from "./twin-lab.ts";

const LIMIT_MS = 170_000;
const PATHS = [
  { name: "no agent", from: "c", to: "c" },
  { name: "one agent", from: "c", to: "b" },
  { name: "two agents", from: "a", to: "b" },
] as const;
const CASES = PATHS.flatMap((path) =>
  (["client", "server"] as const).map((frozen) => ({ ...path, frozen })),
).map((rest, i) => ({ ...rest, port: PEERS.grpc + i }));

const RESOURCES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: calls }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.grpc} }
  services: [{ name: calls, ports: [${CASES.map(({ port }) => `{ port: ${port}, protocol: GRPC }`)}] }]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: pg }
spec:
  hosts: [pg.test]
  resolution: STATIC
  ports: [{ number: ${PEERS.postgres}, name: tcp, protocol: TCP }]
  endpoints: [{ address: ${ADDRESS.c} }]
`;
const MESH_CONFIG = `
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec: { tcpKeepalive: { time: 1s, interval: 1s, probes: 3 } }
`;
/** Drops the packets of a flow to PostgreSQL that was idle for 3 s. */
const FORGETFUL_FIREWALL = `nft 'table ip forgetful {
  set flows { type inet_service; flags dynamic; timeout 3s; }
  chain received { type filter hook input priority 0
    tcp dport ${PEERS.postgres} tcp flags & syn == 0 tcp sport != @flows drop
    tcp dport ${PEERS.postgres} update @flows { tcp sport }
  }
  chain sent { type filter hook output priority 0; tcp sport ${PEERS.postgres} tcp dport != @flows drop; }
}'`;

let mesh: Mesh;
let env: PeerPrograms["env"];

async function sh(host: HostName, script: string, uid = 0): Promise<string> {
  const { stdout, stderr } = await mesh.hosts.run(
    host,
    ["bash", "-c", script],
    { uid, env },
    60_000,
  );
  expect(stderr).toBe("");
  return stdout.trim();
}

/** Opens an idle connection. Returns a function that lists the agent's socket towards host c. */
async function idleConnection(from: HostName, to: string, port: number) {
  const [agent, end] =
    from === "c" ? (["b", "sport :15006"] as const) : ([from, `dport :${port}`] as const);
  const child = mesh.hosts.spawn(
    from,
    ["bash", "-c", `exec 3<>/dev/tcp/${to}/${port}; exec cat <&3`],
    { uid: UID.client, log: "idle" },
  );
  const list = () =>
    sh(agent, `ss -Htnoe state established dst ${ADDRESS.c} ${end} |& grep uid:${UID.agent}`);
  await eventually("the agent has the connection", async () => (await list()) !== "");
  return { child, list };
}

const LEGS = [
  ["a", "pg.test", PEERS.postgres],
  ["a", ADDRESS.c, BACKEND.echo], // passthrough
  ["c", ADDRESS.b, BACKEND.echo],
] as const;
const openLegs = () => Promise.all(LEGS.map(([from, to, port]) => idleConnection(from, to, port)));

timed(await canRun("keepalive"), "keepalive", () => {
  beforeAll(async () => {
    mesh = await Mesh.up({ agentArgsOnA: ["--mode", "all"] });
    ({ env } = await PeerPrograms.unpack(mesh.hosts, undefined, /^(lib|postgresql)/));
    const listen = `net.createServer((socket) => socket.on("error", () => {})).listen(${BACKEND.echo})`;
    mesh.hosts.spawn("c", ["node", "-e", listen], { uid: UID.outside, log: "outside" });
    await Promise.all([startPostgres(mesh.hosts, "c", env), mesh.apply(RESOURCES)]);
  }, LIMIT_MS);
  afterAll(() => mesh?.down(), LIMIT_MS);

  test(
    "gRPC keeps an idle stream, and notices a frozen partner as it does without agents",
    async () => {
      const program = await mesh.hosts.nodeProgram(
        new URL("grpc-keepalive.ts", import.meta.url).pathname,
      );
      await Promise.all(
        CASES.map(async ({ name, from, to, frozen, port }) => {
          const start = (role: string, host: HostName, uid: number, address: string) =>
            mesh.hosts.spawn(host, ["node", program, role, `${address}:${port}`], {
              uid,
              log: `${role}-${port}`,
            });
          const until = (role: string, text: string) =>
            eventually(`${name}: the ${role} prints ${text}`, () =>
              mesh.log(`${role}-${port}`).includes(text),
            );
          const server = start("server", to, UID.grpc, "0.0.0.0");
          await until("server", "listening");
          const client = start("client", from, UID.client, ADDRESS[to]);
          await until("client", "open");
          await sleep(6_000);
          expect(mesh.log(`client-${port}`) + mesh.log(`server-${port}`)).not.toContain("ended");
          ({ client, server })[frozen].kill("SIGSTOP");
          const frozenMs = Date.now();
          await (frozen === "server"
            ? until("client", "ended UNAVAILABLE")
            : until("server", "ended"));
          console.log(`${name}: a frozen ${frozen} is noticed after ${Date.now() - frozenMs} ms`);
          for (const child of [client, server]) child.kill("SIGKILL");
        }),
      );
    },
    LIMIT_MS,
  );

  test(
    "by default, agents probe ServiceEntries, unknown servers and clients within 15 s",
    async () => {
      for (const { child, list } of await openLegs()) {
        expect(await list()).toMatch(/keepalive,(1[0-5]sec|\d(\.\d+)?sec|[\d.]+ms)/);
        child.kill();
      }
    },
    LIMIT_MS,
  );

  test(
    "the MeshConfig keeps a long query to a ServiceEntry alive behind a forgetful firewall",
    async () => {
      await sh("c", FORGETFUL_FIREWALL);
      const query = `psql -AtX 'host=pg.test user=postgres' -c 'select 1 from pg_sleep(4)'`;
      expect(await sh("a", `timeout 6 ${query}`, UID.client)).toBe("");
      await mesh.apply(MESH_CONFIG);
      expect(await sh("a", query, UID.client)).toBe("1");
      await sh("c", "nft delete table ip forgetful");
    },
    LIMIT_MS,
  );

  test(
    "agents drop silent servers and clients after the MeshConfig's probes",
    async () => {
      await mesh.apply(MESH_CONFIG);
      const legs = await openLegs();
      await Promise.all([mesh.hosts.cut("a"), mesh.hosts.cut("b")]);
      await eventually("the clients on a fail", () =>
        legs.slice(0, 2).every(({ child }) => child.exitCode === 1),
      );
      const ofApp = `ss -Htn state established sport :${BACKEND.echo}`;
      await eventually("the app on b loses its client", async () => (await sh("b", ofApp)) === "");
    },
    LIMIT_MS,
  );
});
