// Wires the connected Kubernetes clusters into the server.

import type { ServerCore } from "#registry/core/core.ts";
import type { Sources } from "#registry/sources/sources.ts";
import { ClusterController } from "./cluster-controller.ts";
import { ClusterMonitor } from "./cluster-monitor.ts";
import { Exports } from "./export/exports.ts";
import { clusterRoutes } from "./routes.ts";

export function clustersFeature(core: ServerCore, runningSources: Sources) {
  const deps = { ...core, fileSources: core.config.sources?.sources.map(({ name }) => name) ?? [] };
  const monitor = new ClusterMonitor(deps);
  core.stack.defer(() => monitor.stop());
  const exports = new Exports(core);
  core.stack.defer(() => exports.stop());
  const controller = new ClusterController({ ...deps, runningSources, monitor, exports });
  core.stack.defer(() => controller.stop());
  return {
    clusterProblems: () => [...monitor.problems, ...exports.problems],
    findDrainDelay: (host: string) => exports.findDrainDelay(host),
    routes: clusterRoutes({ ...core, monitor, controller }),
    start() {
      core.events.on("published", () => void controller.reconcile());
      void controller.reconcile();
    },
  };
}
