// Starts the config server: the core, then the features, then the HTTP API and the agents' sessions
// on one port. Contains no policy.

import { once } from "node:events";
import { createServer } from "node:net";
import { CannotListen } from "#agent/os/loop/listen-error.ts";
import type { RegistryConfig, RegistryDeps } from "./core/config.ts";
import { openCore } from "./core/core.ts";
import { openDashboardPort } from "./core/dashboard-port.ts";
import { isLive } from "./dashboard/live.ts";
import { createFeatures, createRoutes, type ServerFeature } from "./features.ts";
import { routesOf } from "./http/app.ts";
import type { ListenerDeps } from "./http/listener.ts";

export interface Registry {
  /** The first https URL that is currently advertised. */
  readonly url: string;
  readonly port: number;
  readonly caSha256: string;
  readonly trustBundle: readonly string[];
  readonly operatorTokenFile: string;
  /** `METHOD /path` of every HTTP route. */
  readonly routes: readonly string[];
  close(): Promise<void>;
}

/** If a step fails, it stops everything that it has started, and rejects with that step's error. */
export async function startRegistry(config: RegistryConfig, deps: RegistryDeps): Promise<Registry> {
  await probePort(config.listen);
  if (config.dashboard !== undefined) await probePort(config.dashboard.listen);
  await using stack = new AsyncDisposableStack();
  const core = await openCore(config, deps, stack);
  const features = await createFeatures(core);
  const app = createRoutes(core, features);
  const { hosts, dashboard } = features;
  const handlers: Pick<ListenerDeps, "fetch" | "upgrade"> = {
    fetch: (request, bindings) => app.fetch(request, bindings),
    upgrade: (request, ...rest) =>
      (isLive(request) ? dashboard.live : hosts.agentSessions).upgrade(request, ...rest),
  };
  const port = await core.listen(handlers, () => core.events.emit("listening"));
  await core.joinPeers();
  for (const feature of Object.values<ServerFeature>(features)) await feature.start?.();
  if (config.dashboard !== undefined) await openDashboardPort(config.dashboard, core, handlers);
  const running = stack.move();
  return {
    get url() {
      return core.ownUrls()[0] ?? "";
    },
    port,
    get caSha256() {
      return core.issuer.caSha256;
    },
    get trustBundle() {
      return core.issuer.trustBundle;
    },
    operatorTokenFile: core.operatorTokenFile,
    routes: routesOf(app),
    close: () => running.disposeAsync(),
  };
}

/** Runs before the core opens, because a first start creates the CA, which fixes the trust domain. */
async function probePort({ address, port }: RegistryConfig["listen"]): Promise<void> {
  const probe = createServer((socket) => socket.destroy());
  await once(probe.listen(port, address), "listening").catch((error: NodeJS.ErrnoException) => {
    throw new CannotListen(address, port, error.code ?? error.message);
  });
  await once(probe.close(), "close");
}
