// One host with several services: its agent against one Envoy for each service, as in Consul and Kuma.
import { runClient } from "#test/bench/apps.ts";
import { cpuMicros, cpuMicrosOf } from "#test/bench/cpu.ts";
import { startEnvoy } from "#test/bench/envoy.ts";
import { addressOf, LOAD_CORE, listening, start } from "#test/bench/hosts.ts";
import { agentsOf, type Lab } from "#test/bench/lab.ts";
import { memoryOf } from "#test/bench/measure.ts";
import { AGENT_UID, declare, type Mesh, meshctlOf, vipOf } from "#test/bench/mesh.ts";
import { program } from "#test/bench/programs.ts";
import type { Row } from "#test/bench/table.ts";
import { alternate, type Contender, compare, type Pace } from "#test/bench/turns.ts";
import { envoyProgram } from "./run.ts";
import { resource } from "./scenario.ts";

const COUNTS = [1, 5, 20];
const REQUESTS_PER_SECOND = 20;
/** Lengthens the turns, so that each includes an agent's periodic work. */
const TURN_FACTOR = 14;

/** Each service adds its number to these. */
const FIRST = { uid: 62_400, port: 9100, peerPort: 9200, inbound: 9300, outbound: 9400 };

/** Adds a service with its own user and identity. Returns its URL. */
async function addToMesh({ site }: Mesh, index: number): Promise<string> {
  const [name, port, uid] = [`service-${index}`, FIRST.port + index, FIRST.uid + index];
  const app = program("upload-server", `${port}`, `${FIRST.peerPort + index}`);
  start(site.b, app, { core: LOAD_CORE, uid });
  await listening(site.b, FIRST.peerPort + index);
  meshctlOf(site, "host", "grant", "add", site.b, `default/${name}`);
  const workload = resource("ironmesh.dev/v1", "Workload", name, {
    hosts: [site.b],
    serviceAccount: name,
    process: { uid },
    services: [{ name, ports: [{ port, protocol: "HTTP" }] }],
  });
  await declare(name, JSON.stringify(workload), site);
  return `http://${await vipOf(`${name}.default.mesh`, site.a)}:${port}/0`;
}

/** Returns the URL at the client's Envoy, and the pid of the service's. */
async function addEnvoys(index: number): Promise<[url: string, pid: number]> {
  const [address, inbound, outbound] = [
    addressOf("b"),
    FIRST.inbound + index,
    FIRST.outbound + index,
  ];
  const pid = startEnvoy(envoyProgram(), "b", `inbound-${index}`, {
    port: inbound,
    listenerTls: { certificate: "server", asksClients: true },
    to: { address, port: FIRST.peerPort + index },
  });
  startEnvoy(envoyProgram(), "a", `outbound-${index}`, {
    port: outbound,
    to: { address, port: inbound, tls: { certificate: "client" } },
  });
  await listening("b", inbound);
  await listening("a", outbound);
  return [`http://${addressOf("a")}:${outbound}/0`, pid];
}

/** The processes share the pages of their executable, which therefore count once. */
function megabytesOf(pids: readonly number[]): number {
  const all = pids.map(memoryOf);
  const shared = Math.max(...all.map(({ rss, anonymous }) => rss - anonymous));
  return all.reduce((sum, { anonymous }) => sum + anonymous, shared);
}

export async function servicesCase({ meshes }: Lab, pace: Pace): Promise<Row[]> {
  const ours = meshes.map((mesh) => ({ ...agentsOf(mesh), pids: [mesh.agents.b], mesh }));
  const envoys = { name: "Envoys", address: "", port: 0, pids: [] as number[] };
  const urls = new Map([...ours, envoys].map(({ name }) => [name, [] as string[]]));
  const microsOf = ({ site, pids }: Contender): number =>
    site === undefined ? cpuMicros(pids) : cpuMicrosOf(site.b, AGENT_UID);
  const turn = (who: Contender, seconds: number) => {
    const [before, duration] = [microsOf(who), seconds * TURN_FACTOR];
    const targets = urls.get(who.name) ?? [];
    runClient(who, program("call-each", `${duration}`, `${REQUESTS_PER_SECOND}`, ...targets));
    const cpu = (microsOf(who) - before) / duration / 1_000;
    return { "CPU ms/s": cpu, "memory MB": megabytesOf(who.pids) };
  };
  const rows: Row[] = [];
  for (const count of COUNTS) {
    for (let index = envoys.pids.length; index < count; index++) {
      for (const { name, mesh } of ours) urls.get(name)?.push(await addToMesh(mesh, index));
      const [url, pid] = await addEnvoys(index);
      urls.get(envoys.name)?.push(url);
      envoys.pids.push(pid);
    }
    const title = count === 1 ? "A host with one service" : `A host with ${count} services`;
    rows.push(...compare(title, await alternate([...ours, envoys], pace, turn)));
  }
  return rows;
}
