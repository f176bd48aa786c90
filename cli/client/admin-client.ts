// Client for the local agent's admin socket. See agent/api/session/admin.ts.

import { connect, type Socket } from "node:net";
import type { DecisionResponse } from "#agent/api/messages/decision.ts";
import {
  ADMIN_PATHS,
  ADMIN_SOCKET,
  type AgentCertificate,
  type AgentStatus,
  type DnsNameStatus,
  EXIT_RESTART_REQUIRED,
  RESTART_REQUIRED,
  requiresRestart,
} from "#agent/api/session/admin.ts";
import type { MembersResponse } from "#agent/api/session/gossip.ts";
import { isTooOld, VERSION } from "#agent/base/release.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { CommandFailure, EXIT_FAILED } from "#cli/base/failure.ts";
import { linesOf } from "#cli/base/safe-text.ts";
import { exchange } from "./exchange.ts";

const RESPONSE_TIMEOUT_MS = 10_000;
/** The agent itself waits 30 s for its successor. */
const UPGRADE_TIMEOUT_MS = 45_000;

export class AdminClient {
  readonly #path: string;

  constructor(path: string = ADMIN_SOCKET) {
    this.#path = path;
  }

  /** Rejects if the agent is too old for this CLI. */
  async status(): Promise<AgentStatus> {
    const status = await this.#request<AgentStatus>("GET", ADMIN_PATHS.status);
    if (!isTooOld(status.agentVersion)) return status;
    throw new CommandFailure(
      `meshctl ${VERSION} cannot work with agent ${status.agentVersion}`,
      "upgrade one release at a time, or run `systemctl restart ironmesh-agent`, which resets connections",
    );
  }
  snapshot(): Promise<Snapshot> {
    return this.#request("GET", ADMIN_PATHS.snapshot);
  }
  members(): Promise<MembersResponse> {
    return this.#request("GET", ADMIN_PATHS.members);
  }
  names(): Promise<readonly DnsNameStatus[]> {
    return this.#request("GET", ADMIN_PATHS.names);
  }
  certificates(): Promise<readonly AgentCertificate[]> {
    return this.#request("GET", ADMIN_PATHS.certificates);
  }

  decision(id: string): Promise<DecisionResponse> {
    return this.#request("GET", `${ADMIN_PATHS.decisions}${encodeURIComponent(id)}`);
  }

  renew(): Promise<{ readonly requested: number }> {
    return this.#request("PUT", ADMIN_PATHS.renew);
  }

  reconnect(url: string): Promise<unknown> {
    return this.#request("PUT", `${ADMIN_PATHS.reconnect}?${new URLSearchParams({ url })}`);
  }

  /** Resolves to the new process's id once it serves. */
  async upgrade(how: "upgrade" | "rollback" | "reload"): Promise<{ readonly pid: number }> {
    const request = { method: "PUT", path: ADMIN_PATHS[how], host: "admin" };
    const { status, body } = await exchange(await this.#dial(), request, UPGRADE_TIMEOUT_MS);
    if (status === 200) return JSON.parse(body) as { readonly pid: number };
    const reason =
      status === 405
        ? `${RESTART_REQUIRED}: agent ${(await this.status()).agentVersion} does not support --keep-build; run \`systemctl restart ironmesh-agent\``
        : body.trim().slice(0, 1_000);
    throw new CommandFailure(
      linesOf(reason),
      "the old process keeps serving; `journalctl -u ironmesh-agent -n 50` shows the log of both",
      requiresRestart(reason) ? EXIT_RESTART_REQUIRED : EXIT_FAILED,
    );
  }

  async #request<T>(
    method: "GET" | "PUT",
    path: string,
    timeoutMs = RESPONSE_TIMEOUT_MS,
  ): Promise<T> {
    const socket = await this.#dial();
    const request = { method, path, host: "admin" };
    const { status, body } = await exchange(socket, request, timeoutMs);
    if (status === 200) return JSON.parse(body) as T; // agent/api/session/admin.ts defines the shape
    if (status === 404) throw new CommandFailure(body.trim().slice(0, 400));
    throw new CommandFailure(
      `the agent answered ${status}: ${body.trim().slice(0, 200)}`,
      status === 503
        ? "the agent has no configuration yet; `meshctl status --agent` shows whether it reaches its server"
        : undefined,
    );
  }

  #dial(): Promise<Socket> {
    return new Promise((resolve, reject) => {
      const socket = connect({ path: this.#path }, () => resolve(socket));
      socket.on("error", (error: NodeJS.ErrnoException) => reject(unreachable(this.#path, error)));
    });
  }
}

/** The admin socket exists, but no process listens on it: a killed agent left it behind. */
export class StaleAdminSocket extends CommandFailure {}

function unreachable(path: string, error: NodeJS.ErrnoException): CommandFailure {
  if (error.code === "EACCES")
    return new CommandFailure(
      `may not open the agent's admin socket ${path}`,
      "run as root or as a member of the socket's group",
    );
  const Failure = error.code === "ECONNREFUSED" ? StaleAdminSocket : CommandFailure;
  return new Failure(
    `no agent answers at ${path}: ${error.code ?? error.message}`,
    "check `systemctl status ironmesh-agent`, or name another socket with --admin PATH",
  );
}
