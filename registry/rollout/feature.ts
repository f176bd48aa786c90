// Wires Rollouts into the server.

import type { ServerCore } from "#registry/core/core.ts";
import { RolloutController } from "./rollout-controller.ts";
import { rolloutRoutes } from "./routes.ts";

export function rolloutFeature(core: ServerCore) {
  const controller = new RolloutController(core);
  core.stack.defer(() => controller.stop());
  core.events.on("rolloutReport", (host, report) => controller.onReport(host, report));
  const rollouts = () => controller.views();
  return { rollouts, routes: rolloutRoutes({ ...core, rollouts }) };
}
