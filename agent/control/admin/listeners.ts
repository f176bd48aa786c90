// The listeners for the metrics port and the admin socket. They are opened at startup, or inherited
// from the predecessor in an upgrade.

import { rmSync } from "node:fs";
import type { Timer, Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { err } from "#agent/base/result.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import type { BuildSwitch } from "#agent/control/upgrade/build-switch.ts";
import { readSocketTable } from "#agent/io/socket-table.ts";
import { tryRenewCachedReads } from "#agent/os/files/cached-reads.ts";
import { setGroupOfFile } from "#agent/os/files/file-group.ts";
import { gidOf } from "#agent/os/host/host-facts.ts";
import { CannotListen } from "#agent/os/loop/listen-error.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import { ListenerRepair } from "#agent/os/tcp/listener-repair.ts";
import { closeListener, listenLocally, listenOn } from "#agent/os/tcp/listening-socket.ts";
import type { LocalHandler, LocalServer } from "#agent/os/tcp/local-http.ts";
import type { ExplainHandler } from "./explain.ts";
import type { MetricsExport } from "./metrics-export.ts";
import {
  type AdminSource,
  decisionIdIn,
  decisionResponse,
  handleAdminRequest,
  handleMetricsRequest,
  isReload,
  isRollback,
  isUpgrade,
  upgradeResponse,
} from "./routes.ts";

export interface AdminListenersConfig {
  readonly adminSocket: string;
  /** Group that may use the admin socket. Default: the agent's own group. */
  readonly adminGroup: string | undefined;
  readonly metricsListener: { readonly address: string; readonly port: number };
}

interface AdminListenersDeps {
  readonly source: AdminSource;
  readonly builds: BuildSwitch;
  readonly explainHandler: ExplainHandler;
  readonly metrics: Pick<MetricsExport, "tls">;
  readonly log: Log;
  readonly timers: Timers;
}

const RETRY_MS = 5_000;

type Name = "metrics" | "admin";
const NAMES: readonly string[] = ["metrics", "admin"] satisfies readonly Name[];
export const isAdminListener = ({ name }: NamedDescriptor): boolean => NAMES.includes(name);

export class AdminListeners implements Subsystem {
  readonly #config: AdminListenersConfig;
  readonly #deps: AdminListenersDeps;
  #retry: Timer | undefined;
  #repair: ListenerRepair | undefined;
  /** Listening sockets that have no HTTP server yet. Clients wait in the backlog. */
  readonly #listening = new Map<Name, number>();
  readonly #servers = new Map<Name, LocalServer>();

  constructor(config: AdminListenersConfig, deps: AdminListenersDeps) {
    this.#deps = deps;
    this.#config = config;
  }

  /**
   * Binds the metrics port first. A second agent then fails here, before it takes the first agent's
   * admin socket or connections (agents of one user can share the data threads' ports). Sockets in
   * `inherited` come from a predecessor and are used if present.
   */
  open(inherited: readonly NamedDescriptor[] = []): void {
    const { adminGroup, adminSocket } = this.#config;
    const fdOf = (name: Name) => inherited.find((socket) => socket.name === name)?.fd;
    const metrics = fdOf("metrics");
    if (metrics === undefined) this.#listenForMetrics();
    else this.#listening.set("metrics", metrics);
    const admin = fdOf("admin");
    this.#listening.set("admin", admin ?? listenLocally(adminSocket));
    if (adminGroup !== undefined || admin !== undefined) this.#setSocketGroup();
    this.#repair = new ListenerRepair(
      {},
      {
        ...this.#deps,
        sockets: () => this.sockets,
        onReopened: () => this.#servers.get("metrics")?.restart(),
      },
    );
  }

  /**
   * An inherited socket may still have the predecessor's group. A missing group is only logged:
   * operators lose the socket, but traffic is unaffected.
   */
  #setSocketGroup(): void {
    const { adminGroup, adminSocket } = this.#config;
    const id = adminGroup === undefined ? process.getgid?.() : gidOf(adminGroup);
    const set = id === undefined ? err("not in /etc/group") : setGroupOfFile(adminSocket, id);
    if (set.ok) return;
    const facts = { group: adminGroup, reason: set.error };
    this.#deps.log.error("cannot set the group of the admin socket", facts);
  }

  /**
   * If another user holds the port, logs and retries: the host loses its metrics, but traffic is
   * unaffected.
   */
  #listenForMetrics(tries = 0): void {
    const { address, port } = this.#config.metricsListener;
    try {
      this.#listening.set("metrics", listenOn(address, port));
      if (tries > 0) void this.serve();
    } catch (error) {
      if (tries === 0) {
        const isInUse = error instanceof CannotListen && error.code === "EADDRINUSE";
        if (!isInUse || isListenerOf(process.getuid?.() ?? 0, port)) throw error;
        this.#deps.log.error("metrics port is in use; retrying", { reason: error.message });
      }
      this.#retry = this.#deps.timers.after(RETRY_MS, () => this.#listenForMetrics(tries + 1));
    }
  }

  /**
   * Starts the HTTP servers. Call only once traffic flows, because loading the HTTP module is slow.
   */
  async serve(): Promise<void> {
    const { source, builds, explainHandler, metrics } = this.#deps;
    const tls = await metrics.tls();
    const handlers: { readonly [name in Name]: LocalHandler } = {
      metrics: (method, target, socket) =>
        tls?.authorize(socket, target) ?? handleMetricsRequest(source, method, target),
      admin: async (method, target) => {
        if (isUpgrade(method, target)) return upgradeResponse(await builds.upgrade());
        if (isRollback(method, target)) return upgradeResponse(await builds.rollBack());
        if (isReload(method, target)) return upgradeResponse(await builds.reload());
        await tryRenewCachedReads(this.#deps.timers); // a command may just have changed a file
        const decision = decisionIdIn(method, target);
        return decision === undefined
          ? handleAdminRequest(source, method, target)
          : decisionResponse(await explainHandler.explain(decision));
      },
    };
    const { serveLocally } = await import("#agent/os/tcp/local-http.ts");
    for (const [name, fd] of [...this.#listening]) {
      const makeListener = name === "metrics" ? tls?.makeListener : undefined;
      this.#servers.set(name, serveLocally(fd, handlers[name], makeListener));
      this.#listening.delete(name);
    }
  }

  get sockets(): readonly NamedDescriptor[] {
    return [
      ...this.#listening,
      ...[...this.#servers].map(([name, { fd }]) => [name, fd] as const),
    ].map(([name, fd]) => ({ name, fd }));
  }

  /** Stops accepting, because a successor has the sockets. */
  handOver(): void {
    this.#retry?.cancel();
    this.#repair?.stop();
    for (const server of this.#servers.values()) server.close();
    for (const fd of this.#listening.values()) closeListener(fd);
    this.#servers.clear();
    this.#listening.clear();
  }

  /** Closes the listeners and removes the admin socket file, unless they were handed over. */
  close(): void {
    if (this.#servers.size + this.#listening.size === 0) return;
    this.handOver();
    rmSync(this.#config.adminSocket, { force: true });
  }
}

/** True if a process of this user listens on the TCP port, at any address. */
const isListenerOf = (uid: number, port: number): boolean =>
  readSocketTable("tcp", "listen").some((row) => row.uid === uid && row.local.port === port);
