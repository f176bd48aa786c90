// Wires operators' tokens and the login through OpenID Connect into the server.

import type { ServerCore } from "#registry/core/core.ts";
import { accessRoutes } from "./access-routes.ts";
import { loginRoutes } from "./login-routes.ts";
import { Logins } from "./logins.ts";
import { oidcRoutes } from "./oidc-routes.ts";

export function authFeature(core: ServerCore) {
  const logins = new Logins({ ...core, sessions: core.userSessions });
  const deps = { ...core, logins };
  return {
    logins,
    routes: accessRoutes(deps).route("/", oidcRoutes(deps)),
    publicRoutes: loginRoutes(deps),
  };
}
