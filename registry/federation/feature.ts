// Wires federation into the server.

import type { ServerCore } from "#registry/core/core.ts";
import { Federation } from "./federation.ts";
import { fetchPartner } from "./partner-client.ts";
import { federationRoutes, partnerRoutes } from "./routes.ts";

export function federationFeature(core: ServerCore) {
  const federation = new Federation({
    ...core,
    fetch: (request) => fetchPartner({ ...request, own: core.signer.credentials }),
  });
  const reconcile = (): void => federation.reconcile();
  core.stack.defer(() => {
    core.events.off("published", reconcile);
    return federation.stop();
  });
  return {
    partnerProblems: () => federation.problems,
    routes: federationRoutes({ ...core, federation }),
    publicRoutes: partnerRoutes({ ...core, federation }),
    start() {
      core.events.on("published", reconcile);
      reconcile();
    },
  };
}
