// Wires `meshctl adopt` into the server.

import type { ServerCore } from "#registry/core/core.ts";
import { AdoptController } from "./adopt-controller.ts";
import { Observations } from "./observations.ts";
import { adoptionRoutes, hostAdoptionRoutes } from "./routes.ts";

export function adoptionFeature(core: ServerCore) {
  const steps = new AdoptController(core);
  const observations = new Observations(core.config.stateDir);
  const deps = { ...core, steps, observations };
  return {
    steps,
    observations,
    routes: adoptionRoutes(deps),
    publicRoutes: hostAdoptionRoutes(deps),
  };
}
