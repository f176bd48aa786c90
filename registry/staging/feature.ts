// Wires staged changes into the server.

import type { ServerCore } from "#registry/core/core.ts";
import { topic } from "#registry/http/peers.ts";
import { stageQuery } from "./reports.ts";
import { stageRoutes } from "./routes.ts";
import { StageController } from "./stage-controller.ts";

export function stagingFeature(core: ServerCore) {
  const stages = new StageController(core);
  core.events.on("stageReport", (host, report) => stages.reports.add(host, report));
  return {
    stages,
    routes: stageRoutes({ stages }),
    topics: {
      stage: topic(stageQuery, ({ id }, isStrict) =>
        stages.reports
          .here(id)
          .map((report) => (isStrict ? { ...report, pools: undefined } : report)),
      ),
    },
  };
}
