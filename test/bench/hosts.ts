// The benchmark's hosts: network namespaces joined by a veth pair, with programs pinned to cores.
// Client and backend share core 0. The proxy under test has core 1 to itself, so their cost does
// not distort its figures.
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { closeSync, mkdirSync, openSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { removeNamespace } from "#test/support/hosts/hosts.ts";
import { type Impairment, impairLink } from "#test/support/hosts/impaired-link.ts";

export const DIRECTORY = `${tmpdir()}/im-bench`;
/**
 * Copies with cp(1), because a file that this process wrote itself was still busy (ETXTBSY) when
 * executed at once.
 */
export const copyProgram = (from: string, to: string): void => {
  execFileSync("cp", [from, to]);
};

export type HostName = "a" | "b";
/**
 * Two hosts with their own veth pair. Clients run on the first, and the app and the config server
 * on the second.
 */
export type Site = { readonly [role in HostName]: string };
export const SITE: Site = { a: "a", b: "b" };
/** The site for the mesh of an older executable, for comparison. */
export const OLD_SITE: Site = { a: "olda", b: "oldb" };
/** A site without agents. */
export const PLAIN_SITE: Site = { a: "plaina", b: "plainb" };
const ADDRESSES: { readonly [host: string]: string } = {
  [SITE.a]: "10.78.1.1",
  [SITE.b]: "10.78.1.2",
  [OLD_SITE.a]: "10.78.2.1",
  [OLD_SITE.b]: "10.78.2.2",
  [PLAIN_SITE.a]: "10.78.3.1",
  [PLAIN_SITE.b]: "10.78.3.2",
};
export const addressOf = (host: string): string => ADDRESSES[host] ?? "";
const PREFIX = "im-bench-";
const namespaceOf = (host: string): string => `${PREFIX}${host}`;
export const LOAD_CORE = 0;
export const PROXY_CORE = 1;
export const BOTH_CORES = "0,1";
const NET_CAPABILITIES = "+net_admin,+net_raw,+net_bind_service,+ipc_lock";

/**
 * Unsets the developer's extra CAs. The runtime would load a bundle of 140 certificates into each
 * agent, which a real service does not have.
 */
const NO_EXTRA_CAS = { NODE_EXTRA_CA_CERTS: undefined };

const children: ChildProcess[] = [];

export function up(): void {
  down();
  mkdirSync(DIRECTORY, { recursive: true, mode: 0o755 });
}

export function addSite({ a, b }: Site): void {
  const [nameA, nameB] = [namespaceOf(a), namespaceOf(b)];
  const sh = `
    ip netns add ${nameA}; ip netns add ${nameB}
    ip link add eth0 netns ${nameA} type veth peer name eth0 netns ${nameB}
    for h in ${nameA} ${nameB}; do ip -n $h link set lo up; ip -n $h link set eth0 up; done
    ip -n ${nameA} addr add ${addressOf(a)}/24 dev eth0; ip -n ${nameB} addr add ${addressOf(b)}/24 dev eth0`;
  execFileSync("sh", ["-ec", sh]);
}

/** Adds delay and loss between the hosts of a site. The link's process runs on the clients' core. */
export async function impair({ a, b }: Site, impairment: Impairment): Promise<void> {
  const endOf = (host: string) => ({ namespace: namespaceOf(host), address: addressOf(host) });
  const link = await impairLink(DIRECTORY, [endOf(a), endOf(b)], impairment);
  children.push(link);
  pin(link.pid ?? 0, LOAD_CORE);
}

/** The namespaces of this run, and of an earlier run that was killed. */
function namespaces(): string[] {
  const listed = execFileSync("ip", ["netns", "list"]).toString();
  return listed.match(new RegExp(`^${PREFIX}[a-z0-9]+`, "gm")) ?? [];
}

export function down(): void {
  for (const child of children.splice(0)) child.kill("SIGKILL");
  for (const name of namespaces()) {
    removeNamespace(name);
  }
  rmSync(DIRECTORY, { recursive: true, force: true, maxRetries: 5 });
}

export interface Start {
  /** One core, or a list in the syntax of taskset(1). */
  readonly core: number | string;
  readonly uid?: number;
  /** Path of the log. Default: named after the program and the host. */
  readonly log?: string;
  readonly env?: { readonly [name: string]: string };
}

function wrapped(host: string, command: readonly string[], { core, uid }: Start): string[] {
  const user =
    uid === undefined
      ? []
      : [
          "setpriv",
          "--reuid",
          `${uid}`,
          "--regid",
          `${uid}`,
          "--clear-groups",
          "--inh-caps",
          NET_CAPABILITIES,
          "--ambient-caps",
          NET_CAPABILITIES,
        ];
  return [
    "ip",
    "netns",
    "exec",
    namespaceOf(host),
    "taskset",
    "-c",
    `${core}`,
    ...user,
    ...command,
  ];
}

/** Starts a program on a host. The pid is the program's own, because every wrapper uses exec. */
export function start(host: string, command: readonly string[], options: Start): ChildProcess {
  const [file = "", ...args] = wrapped(host, command, options);
  const path = options.log ?? `${DIRECTORY}/${command[0]?.split("/").at(-1)}-${host}.log`;
  const log = openSync(path, "a");
  const child = spawn(file, args, {
    stdio: ["ignore", log, log],
    env: { ...process.env, ...NO_EXTRA_CAS, ...options.env },
  });
  closeSync(log);
  children.push(child);
  return child;
}

/** Pins all threads of a running process. */
export const pin = (pid: number, core: number | string): void => {
  execFileSync("taskset", ["-a", "-p", "-c", `${core}`, `${pid}`]);
};

/** A client that hangs fails its case, instead of stopping the run. */
const RUN_MS_MAX = 100_000;

export function runToEnd(
  host: string,
  command: readonly string[],
  options: Start & { readonly input?: string },
): string {
  const [file = "", ...args] = wrapped(host, command, options);
  return execFileSync(file, args, {
    env: { ...process.env, ...options.env },
    input: options.input ?? "",
    stdio: ["pipe", "pipe", "pipe"],
    maxBuffer: 1 << 26,
    timeout: RUN_MS_MAX,
    killSignal: "SIGKILL",
  }).toString();
}

export function processesOf(host: string): number[] {
  const listed = execFileSync("ip", ["netns", "pids", namespaceOf(host)]).toString();
  return listed.split(/\s+/).filter(Boolean).map(Number);
}

/** Generous, because a busy machine starts programs slowly. */
const READY_MS = 60_000;

export async function until(what: string, holds: () => boolean | Promise<boolean>): Promise<void> {
  const deadline = performance.now() + READY_MS;
  while (!(await holds())) {
    if (performance.now() > deadline) throw new Error(`timed out waiting for ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}

export const listening = (host: string, port: number): Promise<void> =>
  until(
    `port ${port} on ${host}`,
    () => runToEnd(host, ["ss", "-Hltn", `sport = :${port}`], { core: LOAD_CORE }) !== "",
  );

/** The last lines of each program's log, except the mesh's lines of level `info`. */
export const logTails = (): string =>
  execFileSync("sh", [
    "-c",
    `cd ${DIRECTORY} || exit 0; for log in *.log; do grep -Hv '"level":"info"' $log | tail -n 4; done`,
  ]).toString();

export function answers(host: string, url: string): boolean {
  try {
    return (
      runToEnd(
        host,
        ["curl", "-s", "-k", "-m", "1", "-o", "/dev/null", "-w", "%{http_code}", url],
        {
          core: LOAD_CORE,
        },
      ) === "200"
    );
  } catch {
    return false;
  }
}
