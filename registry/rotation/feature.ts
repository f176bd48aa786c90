// Wires the rotation of the root CA into the server.

import { revokeAccess } from "#registry/backup/suspension.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { ensureTokenFile } from "#registry/http/first-operator.ts";
import { REVOCATION_KEY_SECRET } from "#registry/revocation/revocation-controller.ts";
import { JWT_KEYS_SECRET } from "#registry/spiffe/jwt-authority.ts";
import { rotationShareOf } from "./progress.ts";
import { RootRotation } from "./root-rotation.ts";
import { rotationRoutes } from "./routes.ts";

export function rotationFeature(core: ServerCore) {
  const rotation = new RootRotation(
    { signingSecrets: [REVOCATION_KEY_SECRET, JWT_KEYS_SECRET] },
    {
      ...core,
      revokeAccess: (access) => revokeAccess(access, core.cipher),
      onAccessRevoked: () => {
        core.events.emit("accessEnded");
        return ensureTokenFile(core.config.stateDir, core);
      },
    },
  );
  core.stack.defer(() => rotation.stop());
  return {
    rotation,
    routes: rotationRoutes(rotation),
    topics: { rotation: async () => rotationShareOf(core.roots.record, core.hub) },
    start() {
      core.store.onForeignWrite(() => rotation.reload());
      rotation.start();
    },
  };
}
