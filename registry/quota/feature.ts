// Wires the mesh-wide rate limits into the server.

import type { ServerCore } from "#registry/core/core.ts";
import { topic } from "#registry/http/peers.ts";
import { Quotas, usageQuery } from "./quotas.ts";
import { quotaRoutes } from "./routes.ts";

export function quotaFeature(core: ServerCore) {
  const { hub } = core;
  const quotas = new Quotas({ ...core, store: core.store.quotas });
  core.stack.defer(() => quotas.close());
  // The leader's lease contains the server's URLs, and so its port.
  core.events.once("listening", () => {
    const update = () => hub.latest && quotas.update(hub.latest);
    core.events.on("published", update);
    update();
  });
  return {
    quotas,
    routes: quotaRoutes({ ...core, quotas }),
    topics: { quotas: topic(usageQuery, (query) => quotas.usageHere(query)) },
  };
}
