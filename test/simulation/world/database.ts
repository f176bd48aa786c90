// A database with one primary among the hosts of v1, and a client of the service `primary`. The
// invariants come from docs/tasks/databases.md. They apply while every host has `Workload/roles`.

import type { Call } from "./calls.ts";
import { recoveredMs } from "./excuses.ts";
import type { InvariantDeps } from "./invariants.ts";
import type { Machine } from "./kernel/machine.ts";
import { current } from "./kernel/process.ts";
import type { Mesh } from "./mesh.ts";
import { DATABASE } from "./place.ts";
import { http, net } from "./runtime/net.ts";
import { ignore } from "./traffic/channel.ts";
import { resolve } from "./traffic/client.ts";

/** The probe's period and timeout, and the way to the data threads. */
const DEMOTION_MS = 3_000;
/** Gossip's verdict on a dead primary, the wait after it, and one connect timeout of the client. */
const PROMOTION_MS = 10_000;
const WRITE_EVERY_MS = 300;
const CONNECT_TIMEOUT_MS = 2_000;
/** The fields of a write that a policy can match. */
const WRITE = {
  flow: { client: { as: "alice", protocol: "tcp" }, transport: "stream", name: "primary" },
} as Call;

interface DatabaseDeps extends InvariantDeps {
  readonly areClientsStopped: boolean;
}

export class Database {
  readonly #deps: DatabaseDeps;
  readonly #mesh: Mesh;
  #primary: Machine | undefined;
  #previous: Machine | undefined;
  readonly #demotedMs = new Map<Machine, number>();
  /** The latest write on the primary, or the latest time at which none was due. */
  #writtenMs: number | undefined;

  constructor(deps: DatabaseDeps) {
    this.#deps = deps;
    this.#mesh = deps.mesh;
    this.#primary = deps.endpoints[0];
  }

  get #nowMs(): number {
    return this.#mesh.scheduler.nowMs;
  }

  /** Returns the former primary. Its sessions stay open, unless the mesh closes them. */
  demote(): Machine | undefined {
    const former = this.#primary;
    if (former !== undefined) this.#demotedMs.set(former, this.#nowMs);
    this.#previous = former ?? this.#previous;
    this.#primary = undefined;
    return former;
  }

  promote(): void {
    const { endpoints } = this.#deps;
    const hosts = endpoints.slice(0, 3).filter((host) => this.#deps.versionOn(host) === "v1");
    this.#primary ??= hosts.find((host) => host !== this.#previous) ?? hosts[0];
  }

  /** Call it in the app's process. */
  serve(host: Machine): void {
    const api = http
      .createServer()
      .on("request", (_, response) => response.writeHead(host === this.#primary ? 200 : 503).end());
    net
      .createServer({}, (socket) => api.emit("connection", socket.on("error", ignore)))
      .listen(DATABASE.probePort);
    net
      .createServer({}, (socket) => {
        const openedMs = this.#nowMs;
        socket.on("error", ignore).on("data", () => this.#onWrite(host, openedMs));
      })
      .listen(DATABASE.port);
  }

  #onWrite(host: Machine, openedMs: number): void {
    if (host === this.#primary) this.#writtenMs = this.#nowMs;
    const { model } = this.#deps;
    const sinceMs = this.#nowMs - DEMOTION_MS;
    const demotedMs = this.#demotedMs.get(host) ?? 0;
    if (host === this.#primary || demotedMs > sinceMs || !this.#holds(openedMs)) return;
    const processes = this.#mesh.services.get(host)?.processes ?? [];
    if (processes.some(({ pausedUntilMs }) => pausedUntilMs > sinceMs)) return;
    // A new agent process continues the old sessions before its first probe.
    const isRestored = model.disruptions.some(
      ({ effect, machines, untilMs }) =>
        ["breaks", "restarts"].includes(effect) && machines.includes(host) && untilMs > sinceMs,
    );
    if (!isRestored || openedMs > demotedMs + DEMOTION_MS)
      this.#deps.fail("failover", `a write reached ${host.name}, a replica since ${demotedMs} ms`);
  }

  #holds(sinceMs: number): boolean {
    return this.#deps.model.mustHold(sinceMs, ({ hasRoles }) => hasRoles) !== undefined;
  }

  /** Call it regularly. Faults of the servers and of the former primary excuse nothing. */
  checkWrites(): void {
    const { model, areClientsStopped } = this.#deps;
    const [nowMs, primary, client] = [this.#nowMs, this.#primary, this.#mesh.hosts[0]];
    const isDisturbed = model.disruptions.some(
      (one) =>
        one.effect !== "none" &&
        nowMs <= recoveredMs(one) &&
        one.machines.some((machine) => machine === primary || machine === client),
    );
    const mayBeDenied = model.mayHold(nowMs, ({ denies }) => denies?.(WRITE));
    const isExcused = isDisturbed || mayBeDenied || areClientsStopped;
    this.#writtenMs ??= nowMs;
    if (primary === undefined || isExcused || !this.#holds(nowMs)) this.#writtenMs = nowMs;
    else if (nowMs > this.#writtenMs + PROMOTION_MS)
      this.#deps.fail("failover", `no write has reached the primary ${primary.name}`);
  }

  /** Like a pool, it ends no connection by itself. */
  async runClient(): Promise<void> {
    const thread = current();
    const isWanted = () =>
      !this.#deps.areClientsStopped &&
      this.#deps.model.mayHold(this.#nowMs, ({ hasRoles }) => hasRoles);
    for (; !this.#deps.areClientsStopped; await thread.sleep(WRITE_EVERY_MS)) {
      const host = isWanted() ? await resolve("primary.default.mesh") : undefined;
      if (host === undefined) continue;
      const socket = net.connect({ host, port: DATABASE.port }).on("error", ignore).resume();
      const timeout = thread.after(CONNECT_TIMEOUT_MS, () => socket.destroy());
      socket.on("connect", () => timeout.cancel());
      for (; !socket.destroyed && isWanted(); await thread.sleep(WRITE_EVERY_MS)) socket.write("w");
      socket.destroy();
    }
  }
}
