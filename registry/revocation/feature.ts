// Wires revocation into the server. Its keys must exist before the first agent connects.

import type { ServerCore } from "#registry/core/core.ts";
import { topic } from "#registry/http/peers.ts";
import { RevocationController } from "./revocation-controller.ts";
import { confirmationsQuery, revocationRoutes } from "./routes.ts";

export async function revocationFeature(core: ServerCore) {
  const gossipSecret = core.meshKeys.gossip;
  const revocations = new RevocationController(await core.state(), { ...core, gossipSecret });
  core.stack.defer(() => revocations.stop());
  core.events.on("published", (state) => revocations.update(state));
  await revocations.start();
  return {
    revocations,
    routes: revocationRoutes({ ...core, revocations }),
    topics: {
      revocations: topic(confirmationsQuery, (position) => revocations.confirmationsAt(position)),
    },
  };
}
