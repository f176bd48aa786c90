// Wires the list of servers, and the announcement of this server's address to lost hosts.

import type { ServerCore } from "#registry/core/core.ts";
import { Announcer } from "./announcer.ts";
import { ownStatusOf, serverRoutes } from "./routes.ts";

export function peersFeature(core: ServerCore) {
  const { hub, gossip } = core;
  const announcer = new Announcer({
    ...core,
    disconnectedHosts: async () => {
      const elsewhere = await core.seenByOthers();
      return (hub.latest?.hosts ?? []).filter(
        ({ name }) => !hub.sessionOf(name) && !elsewhere.has(name),
      );
    },
    request: async (address, text) => gossip?.announce(address, text),
  });
  core.stack.defer(() => announcer.stop());
  return {
    announcer,
    routes: serverRoutes(core),
    topics: { server: async () => ownStatusOf(core) },
    start: () => gossip && announcer.start(),
  };
}
