// Chooses the source address of an outbound request, so that the server sees the same one as without
// the mesh. Only requests with equal results share an upstream connection.

import { isLoopback, isVirtual } from "#agent/base/net/ip-text.ts";
import type { DataPlaneDeps } from "#agent/proxy/connection/deps.ts";
import { programSource } from "#agent/proxy/connection/program-source.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";

const CLIENTS_MAX = 256;

export class ClientSources {
  /** The address that the clients dialled. */
  readonly #dialled: string;
  readonly #isVirtual: boolean;
  readonly #deps: Pick<DataPlaneDeps, "isLocalAddress" | "defaultSourceTo">;
  /** False for a container's address, which the agent cannot bind, and for a default source. */
  readonly #isOwn = new Map<string, boolean>();

  constructor(dialled: string, deps: Pick<DataPlaneDeps, "isLocalAddress" | "defaultSourceTo">) {
    this.#dialled = dialled;
    this.#isVirtual = isVirtual(dialled);
    this.#deps = deps;
  }

  /** Returns `client`, or undefined if the kernel chooses. */
  find(client: string, { endpoint, dialHttp }: Target, isPinned: boolean): string | undefined {
    if (isLoopback(client)) return undefined;
    // An HBONE connection would carry the tunnels of other addresses too.
    const carrier = dialHttp.is === "mesh" ? dialHttp : dialHttp.via;
    if (carrier?.tunnelTo !== undefined) return undefined;
    // The kernel may have chosen it for the dialled address, and another network may not route it.
    if (!isPinned && !this.#isVirtual && this.#dialled !== endpoint.address) return undefined;
    return (this.#isOwn.get(client) ?? this.#lookUp(client)) ? client : undefined;
  }

  #lookUp(client: string): boolean {
    if (this.#isOwn.size >= CLIENTS_MAX) this.#isOwn.clear();
    const isOwn =
      !isVirtual(client) &&
      programSource(client, this.#dialled, this.#deps) === client &&
      this.#deps.isLocalAddress(client);
    this.#isOwn.set(client, isOwn);
    return isOwn;
  }
}
