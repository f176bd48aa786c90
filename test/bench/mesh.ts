// Starts the product under measurement: a config server and two agents that join normally, with
// default policies and telemetry. Each agent has one data thread (`--workers 1`, like the peers),
// on the proxies' core.
import type { ChildProcess } from "node:child_process";
import { chownSync, existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { ADMIN_PATHS, type AgentStatus } from "#agent/api/session/admin.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import {
  addressOf,
  answers,
  copyProgram,
  DIRECTORY,
  type HostName,
  LOAD_CORE,
  OLD_SITE,
  PROXY_CORE,
  runToEnd,
  SITE,
  type Site,
  start,
  until,
} from "./hosts.ts";
import { BACKEND_PORT, OPAQUE_PORT } from "./peers.ts";

export const AGENT_UID = 62_300;
export const BACKEND_UID = 62_301;
/** The user of all load generators. It is a workload, so that its requests have an identity. */
export const CLIENT_UID = 62_302;

/**
 * The config server's user. It differs from the agent's, because all processes of that user count
 * as the agent.
 */
const SERVER_UID = 62_306;

const siteOf = (host: string): Site =>
  host === OLD_SITE.a || host === OLD_SITE.b ? OLD_SITE : SITE;
const programOf = (host: string): string =>
  `${DIRECTORY}/${siteOf(host) === SITE ? "new" : "old"}/meshctl`;
const contextOf = (site: Site): { readonly [name: string]: string } => ({
  IRONMESH_CONFIG: `${DIRECTORY}/contexts-${site.b}`,
  IRONMESH_CONTEXT: "bench",
});

type Ports = Map<number, string>;

const resourcesOf = ({ a, b }: Site, ports: Ports): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: backend, labels: { app: backend } }
spec:
  hosts: [${b}]
  serviceAccount: backend
  process: { uid: ${BACKEND_UID} }
  services:
    - name: backend
      ports: ${JSON.stringify([...ports].map(([port, protocol]) => ({ port, protocol })))}
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: client, labels: { app: client } }
spec:
  hosts: [${a}]
  serviceAccount: client
  process: { uid: ${CLIENT_UID} }
---
# No agent of ours in front of it: plaintext, one hop.
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: plain }
spec:
  hosts: [plain.bench]
  resolution: STATIC
  ports:
    - { number: ${BACKEND_PORT}, name: http, protocol: HTTP }
    - { number: ${OPAQUE_PORT}, name: small, protocol: TCP }
  endpoints:
    - address: ${addressOf(a)}
`;

export interface Mesh {
  readonly site: Site;
  readonly executable: string;
  /** The protocol of each port of the service `backend`. */
  readonly ports: Ports;
  /** Process ids. A case that restarts an agent updates its entry. */
  readonly agents: { [host in HostName]: number };
  /** Virtual IPs of the plaintext service on a, and of the service behind b's agent. */
  readonly plain: string;
  readonly backend: string;
}

export function meshctlOf(site: Site, ...args: readonly string[]): string {
  const run = (given: readonly string[]): string =>
    runToEnd(site.b, [programOf(site.b), ...given], { core: LOAD_CORE, env: contextOf(site) });
  // An executable of --old or --meshctl may have `login` and `token` at the top level.
  const isFlat = /^ {2}login /m.test(run(["--help"]));
  return run(isFlat && /^(?:auth|host)$/.test(args[0] ?? "") ? args.slice(1) : args);
}

export const stateOf = (name: string): string => `${DIRECTORY}/state-${name}`;
const socketOf = (host: string): string => `${stateOf(host)}/admin.sock`;

function directoryFor(name: string, uid: number): string {
  mkdirSync(stateOf(name), { mode: 0o700 });
  chownSync(stateOf(name), uid, uid);
  return stateOf(name);
}

export async function startMesh(executable: string, site: Site): Promise<Mesh> {
  const program = programOf(site.b);
  mkdirSync(dirname(program), { mode: 0o755 });
  copyProgram(executable, program); // Other users may be unable to read its original directory.
  await startServer(site);
  const resources = `${DIRECTORY}/resources-${site.b}.yaml`;
  const ports: Ports = new Map().set(BACKEND_PORT, "HTTP").set(OPAQUE_PORT, "TCP");
  writeFileSync(resources, resourcesOf(site, ports));
  meshctlOf(site, "apply", "-f", resources);
  for (const host of [site.a, site.b]) join(host);
  const agents = { a: startAgent(site.a).pid ?? 0, b: startAgent(site.b).pid ?? 0 };
  for (const host of [site.a, site.b]) await serving(host);
  const plain = await vipOf("plain.bench", site.a);
  const backend = await vipOf("backend.default.mesh", site.a);
  return { site, executable, ports, agents, plain, backend };
}

/** Waits until the host's agent has applied its redirect and is connected to the server. */
async function serving(host: string): Promise<void> {
  await until(`agent ${host}`, async () => {
    const status = await ask<AgentStatus>(host, ADMIN_PATHS.status);
    return status?.redirect.isApplied === true && status.server.isConnected;
  });
}

/** The virtual IP by which programs of a host reach a service. */
export async function vipOf(name: string, host = SITE.a): Promise<string> {
  const snapshot = await ask<Snapshot>(host, ADMIN_PATHS.snapshot);
  const vip = snapshot?.services.find((service) => service.names.includes(name))?.vip4;
  if (vip === undefined) throw new Error(`agent ${host} knows no service ${name}`);
  return vip;
}

/** Applies more resources. Returns when both agents serve them. */
export async function declare(name: string, resources: string, site = SITE): Promise<void> {
  const file = `${DIRECTORY}/${name}.yaml`;
  writeFileSync(file, resources);
  // An older executable may lack these options.
  const help = meshctlOf(site, "apply", "--help");
  const options = ["--now", "--yes"].filter((option) => help.includes(option));
  meshctlOf(site, "apply", "-f", file, "--wait", ...options);
}

/** Adds a port to the service `backend`. */
export async function declarePort(
  { site, ports }: Mesh,
  port: number,
  protocol: string,
): Promise<void> {
  if (!ports.has(port)) await declare("ports", resourcesOf(site, ports.set(port, protocol)), site);
}

async function startServer(site: Site): Promise<void> {
  const state = directoryFor(`server-${site.b}`, SERVER_UID);
  const address = addressOf(site.b);
  const command = [programOf(site.b), "server", "--state-dir", state, "--advertise", address];
  start(site.b, command, { core: LOAD_CORE, uid: SERVER_UID });
  const log = `${DIRECTORY}/meshctl-${site.b}.log`;
  await until("the config server", () => /^config server /m.test(readFileSync(log, "utf8")));
  const caSha256 = readFileSync(`${state}/ca-sha256`, "utf8").trim();
  const token = ["--token-file", `${state}/operator-token`, "--context", "bench"];
  meshctlOf(site, "auth", "login", `https://${address}:15010`, "--ca-sha256", caSha256, ...token);
}

function join(host: string): void {
  const site = siteOf(host);
  const account = host === site.b ? "default/backend" : "default/client";
  const shown = meshctlOf(
    site,
    "host",
    "token",
    "create",
    "--host",
    host,
    "--service-account",
    account,
  );
  const token = /im1\.[A-Za-z0-9_-]+/.exec(shown)?.[0] ?? "";
  const state = directoryFor(host, AGENT_UID);
  const command = [programOf(host), "join", "-", "--no-check", "--state-dir", state];
  runToEnd(host, command, { core: LOAD_CORE, uid: AGENT_UID, input: token });
}

export interface AgentOptions {
  /** Default 1. With 0, the agent chooses its own default. */
  readonly workers?: number;
  readonly core?: number | string;
  /** The firewall backend. Default: the agent's choice. */
  readonly redirect?: "iptables" | "nft";
}

/**
 * Starts an agent from its state directory: as a new member the first time, later as a returning
 * one.
 */
function startAgent(host: string, options: AgentOptions = {}): ChildProcess {
  const { workers = 1, core = PROXY_CORE, redirect } = options;
  const command = [...agentCommand(host, workers), ...(redirect ? ["--redirect", redirect] : [])];
  return start(host, command, { core, uid: AGENT_UID });
}

/**
 * Kills an agent and starts another. Returns when requests from a reach b again, so the next load
 * finds a working mesh.
 */
export async function restart(mesh: Mesh, role: HostName, options?: AgentOptions): Promise<void> {
  const { site, backend } = mesh;
  await stopAgent(mesh, role);
  mesh.agents[role] = startAgent(site[role], options).pid ?? 0;
  await serving(site[role]);
  const url = `http://${backend}:${BACKEND_PORT}/100`;
  await until("b is asked again", () => answers(site.a, url));
}

async function stopAgent(mesh: Mesh, host: HostName): Promise<void> {
  const pid = mesh.agents[host];
  process.kill(pid, "SIGKILL");
  // Waits until the process is gone, not only a zombie: threads of a dead leader may hold its ports
  // a moment longer.
  await until("the agent's end", () => !existsSync(`/proc/${pid}`));
}

function agentCommand(host: string, workers: number): readonly string[] {
  const files = ["--state-dir", stateOf(host), "--admin-socket", socketOf(host)];
  return [programOf(host), "agent", ...files, "--workers", `${workers}`];
}

async function ask<T>(host: string, path: string): Promise<T | undefined> {
  try {
    const reply = await fetch(`http://agent${path}`, { unix: socketOf(host) });
    return reply.ok ? ((await reply.json()) as T) : undefined;
  } catch {
    return undefined; // The agent is still starting.
  }
}
