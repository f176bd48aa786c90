// Wires the discovery sources into the server.

import type { ServerCore } from "#registry/core/core.ts";
import type { MeshState } from "#registry/store/store.ts";
import { Sources } from "./sources.ts";

export function sourcesFeature(core: ServerCore) {
  const { config, mesh } = core;
  const sources = new Sources({
    ...core,
    discover: (source, compute) => mesh.discover(source, compute),
  });
  core.stack.defer(() => sources.stop());
  return {
    runningSources: sources,
    sources: (state: MeshState) => sources.statuses(state, core.catalogRejections()),
    start: () => sources.start(config.sources ?? { sources: [] }, config.consul),
  };
}
