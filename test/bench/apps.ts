// Real servers as ports of the workload `backend`, and the routes to them: through each mesh,
// through a HAProxy pair, and direct. Routes without a mesh use a second server on an undeclared port.
import { execFileSync } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { PeerPrograms } from "#test/support/hosts/peer-programs.ts";
import { addressOf, DIRECTORY, LOAD_CORE, listening, runToEnd, start } from "./hosts.ts";
import { agentsOf, type Lab } from "./lab.ts";
import { BACKEND_UID, CLIENT_UID, declarePort } from "./mesh.ts";
import { BACKEND_PORT, startHaproxyPair } from "./peers.ts";
import { type Contender, clientHost } from "./turns.ts";

export interface App {
  /** The declared port. The next one is the undeclared port. */
  readonly port: number;
  readonly protocol: "TCP" | "HTTP";
  /** Prepares a server's files, and returns its command. Absent if every lab runs the server. */
  readonly command?: (lab: Lab, port: number, directory: string) => Promise<readonly string[]>;
}

export const NGINX: App = { port: BACKEND_PORT, protocol: "HTTP" };

export const IPERF: App = {
  port: 5211,
  protocol: "TCP",
  command: async (_, port) => ["iperf3", "-s", "-p", `${port}`],
};

export const REDIS: App = {
  port: 6379,
  protocol: "TCP",
  command: async (lab, port) => [
    ...(await unpacked(lab, "redis")),
    ...["redis-server", "--port", `${port}`, "--protected-mode", "no", "--save", ""],
  ],
};

/** initdb needs a user with a name. */
const NOBODY = 65_534;

export const POSTGRES: App = {
  port: 5432,
  protocol: "TCP",
  async command(lab, port, directory) {
    const env = await unpacked(lab, "postgresql");
    const template = `${DIRECTORY}/postgresql/template`;
    lab.once("initdb", () => {
      execFileSync("install", ["-d", "-o", `${NOBODY}`, template]);
      const options = ["-D", template, "-U", "postgres", "-A", "trust", "--no-sync"];
      runToEnd("b", [...env, "initdb", ...options], { core: LOAD_CORE, uid: NOBODY });
      writeFileSync(`${template}/pg_hba.conf`, "host all all all trust\n");
    });
    execFileSync("cp", ["-a", template, directory]);
    execFileSync("chown", ["-R", `${BACKEND_UID}`, directory]);
    // With `mmap`, a killed server leaves no files in /dev/shm.
    const server = ["postgres", "-c", "dynamic_shared_memory_type=mmap", "-F", "-D", directory];
    return [...env, ...server, "-h", "*", "-k", "", "-p", `${port}`];
  },
};

/** Unpacks these packages of `test/peers/debian`. Returns the command prefix that runs their programs. */
export const unpacked = (lab: Lab, name: "redis" | "postgresql"): Promise<readonly string[]> =>
  lab.once(name, async () => {
    const directory = `${DIRECTORY}/${name}`;
    mkdirSync(directory);
    const { env } = await PeerPrograms.unpack({ directory }, undefined, RegExp(`^(lib|${name})`));
    return ["env", "-C", "/", ...Object.entries(env).map(([key, value]) => `${key}=${value}`)];
  });

export const serve = (lab: Lab, app: App, host: string, port: number): Promise<void> =>
  lab.once(`${host}:${port}`, async () => {
    const command = await app.command?.(lab, port, `${DIRECTORY}/data-${host}-${port}`);
    if (command !== undefined) start(host, command, { core: LOAD_CORE, uid: BACKEND_UID });
    await listening(host, port);
  });

export async function throughMeshes(lab: Lab, app: App): Promise<Contender[]> {
  for (const mesh of lab.meshes) {
    await serve(lab, app, mesh.site.b, app.port);
    await declarePort(mesh, app.port, app.protocol);
  }
  return lab.meshes.map((mesh) => ({ ...agentsOf(mesh), port: app.port }));
}

export async function direct(lab: Lab, app: App): Promise<Contender> {
  await serve(lab, app, "b", app.port + 1);
  return { name: "no mesh", address: addressOf("b"), port: app.port + 1, pids: [] };
}

/** The meshes, and a HAProxy pair in TCP mode. */
export async function contendersOf(lab: Lab, app: App): Promise<Contender[]> {
  const { port } = await direct(lab, app);
  return [...(await throughMeshes(lab, app)), await startHaproxyPair("tcp", port)];
}

/** Runs a program as the workload `client`, and returns its output. Throws if it fails. */
export const runClient = (contender: Contender, command: readonly string[]): string =>
  runToEnd(clientHost(contender), command, { core: LOAD_CORE, uid: CLIENT_UID });
