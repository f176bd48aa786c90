// Wires JWT-SVIDs and the SPIFFE bundle endpoint into the server.

import type { ServerCore } from "#registry/core/core.ts";
import { JwtAuthority } from "./jwt-authority.ts";
import { spiffeOperatorRoutes, spiffeRoutes } from "./routes.ts";

export function spiffeFeature(core: ServerCore) {
  const deps = { ...core, jwtAuthority: new JwtAuthority(core) };
  return { routes: spiffeOperatorRoutes(deps), publicRoutes: spiffeRoutes(deps) };
}
