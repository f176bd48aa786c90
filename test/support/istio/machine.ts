// The place where a cluster's control plane runs: this machine's loopback, or a test host.
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, existsSync, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { ADDRESS, eventually, type HostName, type Hosts } from "#test/support/hosts/hosts.ts";

export type Environment = Readonly<Record<string, string>>;

export interface Machine {
  readonly address: string;
  /** Holds the programs' files, and their output as `LOG.log`. */
  readonly directory: string;
  spawn(command: readonly string[], log: string, env?: Environment): ChildProcess;
  /** Sends a request from the machine's network namespace. */
  fetch(url: string, init?: BunFetchRequestInit): Promise<Response>;
}

/** Needs no privileges. `down` kills the programs and removes their files. */
export function onLoopback(): Machine & { down(): Promise<void> } {
  const directory = mkdtempSync(`${tmpdir()}/ironmesh-cluster-`);
  const children: ChildProcess[] = [];
  return {
    address: "127.0.0.1",
    directory,
    fetch,
    spawn(command, log, env) {
      const output = openSync(`${directory}/${log}.log`, "a");
      const child = spawn("setpriv", ["--pdeathsig", "KILL", "--", ...command], {
        env: { ...process.env, ...env },
        stdio: ["ignore", output, output],
      });
      closeSync(output);
      children.push(child);
      return child;
    },
    async down() {
      await Promise.all(children.map((child) => stopProcess(child)));
      rmSync(directory, { recursive: true, force: true });
    },
  };
}

const UNIX_TO_TCP = `const net = require("net"), [, path, host, port] = process.argv;
net.createServer((client) => require("stream").pipeline(
  client, net.connect({ host, port, noDelay: true }), client, () => {})).listen(path);`;

/** The programs run as root, and end with `hosts.down()`. */
export function onHost(hosts: Hosts, host: HostName): Machine {
  const relayed = new Set<string>();
  return {
    address: ADDRESS[host],
    directory: hosts.directory,
    spawn: (command, log, env = {}) => hosts.spawn(host, command, { uid: 0, log, env }),
    async fetch(url, init) {
      const { hostname, port } = new URL(url);
      const unix = `${hosts.directory}/${host}-${hostname}-${port}.sock`;
      const relay = ["node", "-e", UNIX_TO_TCP, unix, hostname, port];
      if (!relayed.has(unix)) hosts.spawn(host, relay, { uid: 0, log: "relay" });
      relayed.add(unix);
      await eventually("the relay listens", () => existsSync(unix), 30_000);
      return fetch(url, { ...init, unix });
    },
  };
}

const hasEnded = (child: ChildProcess): boolean =>
  child.exitCode !== null || child.signalCode !== null;

/** Resolves when the process has exited. */
export async function stopProcess(child: ChildProcess, signal: NodeJS.Signals = "SIGKILL") {
  if (hasEnded(child)) return;
  child.kill(signal);
  await once(child, "exit");
}

/** Polls a starting program, and ignores errors of the probe. A failure shows the end of the log. */
export async function untilStarted(
  child: ChildProcess,
  logFile: string,
  probe: () => Promise<boolean>,
): Promise<void> {
  const poll = () => {
    if (hasEnded(child)) throw new Error("the program has exited");
    return probe().catch(() => false);
  };
  await eventually("the program is ready", poll, 180_000).catch((cause: unknown) => {
    throw new Error(`${cause}; ${logFile} ends:\n${readFileSync(logFile, "utf8").slice(-3_000)}`);
  });
}
