// One config server under measurement: its process, its resource usage and its operator API.
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, existsSync, openSync, readFileSync } from "node:fs";
import { Agent } from "node:https";
import { setTimeout } from "node:timers/promises";
import { connect } from "node:tls";
import { LOCAL_ACCESS_FILE } from "#agent/api/operator/operator-api.ts";
import { SERVER_PORT } from "#agent/api/session/session.ts";
import { cpuMicros } from "#test/bench/cpu.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { addMachine, countersOfCable, type Machine } from "./network.ts";

/**
 * Totals since the start. `bytes` counts both directions of the link to the agents, including TLS,
 * TCP and IP headers.
 */
export interface Usage {
  readonly cpuMs: number;
  readonly bytes: number;
  readonly sentBytes: number;
}

const START_MAX_MS = 300_000;

export class Server {
  readonly url: string;
  readonly machine: Machine = addMachine(true);
  readonly #command: readonly string[];
  readonly stateDir: string;
  readonly #agent = new Agent({ keepAlive: true });
  #child: ChildProcess | undefined;

  /** `meshctl` is the executable, or a runtime and a script. `args` are further options. */
  constructor(meshctl: readonly string[], stateDir: string, words: readonly string[] = []) {
    const { namespace, address } = this.machine;
    this.url = `https://${address}:${SERVER_PORT}`;
    this.stateDir = stateDir;
    const options = ["--state-dir", stateDir, "--advertise", address, ...words];
    this.#command = ["netns", "exec", namespace, ...meshctl, "server", ...options];
  }

  get trustBundle(): readonly string[] {
    return [JSON.parse(this.#read(LOCAL_ACCESS_FILE)).caPem];
  }

  /** Resolves when its port is open. */
  async start(): Promise<this> {
    const log = openSync(`${this.stateDir}/server.log`, "a");
    const child = spawn("ip", this.#command, { stdio: ["ignore", log, log] });
    closeSync(log);
    this.#child = child;
    const untilMs = performance.now() + START_MAX_MS;
    while (
      !(existsSync(`${this.stateDir}/${LOCAL_ACCESS_FILE}`) && (await isOpen(this.machine.address)))
    ) {
      if (child.exitCode !== null || performance.now() > untilMs)
        throw new Error(`the server did not start:\n${this.#read("server.log").slice(-2_000)}`);
      await setTimeout(20);
    }
    return this;
  }

  get pid(): number {
    return this.#child?.pid ?? 0;
  }

  /** An admin's token. */
  get token(): string {
    return this.#read("operator-token").trim();
  }

  get log(): string {
    return this.#read("server.log");
  }

  signal(signal: NodeJS.Signals): void {
    this.#child?.kill(signal);
  }

  async stop(signal: NodeJS.Signals = "SIGKILL"): Promise<void> {
    const child = this.#child;
    this.#child = undefined;
    this.#agent.destroy();
    if (child?.kill(signal) === true) await once(child, "exit");
  }

  get usage(): Usage {
    const counters = countersOfCable(this.#child?.pid ?? 0);
    const [received = 0, sentBytes = 0] = [counters[0], counters[8]];
    const cpuMs = cpuMicros([this.#child?.pid ?? 0]) / 1_000;
    return { cpuMs, sentBytes, bytes: received + sentBytes };
  }

  /** In MB. `VmHWM` is the peak since the start. */
  memory(field: "VmRSS" | "VmHWM"): number {
    return Number(new RegExp(`${field}:\\s+(\\d+)`).exec(this.#proc("status"))?.[1]) * 1.024e-3;
  }

  /**
   * Sends an operator's request. Rejects unless the status is 200. `isFresh` uses a new connection,
   * as each `meshctl` command does.
   */
  async operate<T>(method: string, path: string, body?: unknown, isFresh = false): Promise<T> {
    const operator = this.token;
    const as = isFresh ? { operator } : { operator, agent: this.#agent };
    const answer = await apiRequest<T>(this, method, path, body, as);
    if (answer.status === 200) return answer.body;
    throw new Error(`${method} ${path}: ${JSON.stringify(answer.body).slice(0, 1_000)}`);
  }

  #read(file: string): string {
    return readFileSync(`${this.stateDir}/${file}`, "utf8");
  }

  #proc(file: string): string {
    return readFileSync(`/proc/${this.#child?.pid}/${file}`, "latin1");
  }
}

export const usedSince = (before: Usage, now: Usage): Usage => ({
  cpuMs: now.cpuMs - before.cpuMs,
  bytes: now.bytes - before.bytes,
  sentBytes: now.sentBytes - before.sentBytes,
});

/** Needs a handshake, because a starting server first listens for a moment to probe its port. */
const isOpen = (host: string): Promise<boolean> =>
  new Promise((resolve) => {
    const socket = connect({ host, port: SERVER_PORT, rejectUnauthorized: false }, () => {
      socket.destroy();
      resolve(true);
    });
    for (const event of ["error", "close"]) socket.on(event, () => resolve(false));
  });
