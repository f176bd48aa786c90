// Wires `meshctl port-forward` into the server: users' certificates, and the endpoints of a service.

import type { ServerCore } from "#registry/core/core.ts";
import { portForwardRoutes } from "./routes.ts";
import { UserCertificates } from "./user-certificates.ts";

export function portForwardFeature(core: ServerCore) {
  const userCertificates = new UserCertificates(core);
  core.stack.defer(() => userCertificates.stop());
  core.events.on("published", () => void userCertificates.reconcile());
  return {
    routes: portForwardRoutes({ ...core, userCertificates }),
    start: () => userCertificates.reconcile(),
  };
}
