// Wires operators' tokens and the logins of users and pipelines by OpenID Connect into the server.

import type { ServerCore } from "#registry/core/core.ts";
import { accessRoutes } from "./access-routes.ts";
import { loginRoutes } from "./login-routes.ts";
import { Logins } from "./logins.ts";
import { oidcRoutes } from "./oidc-routes.ts";
import { pipelineLoginRoutes, pipelineRoutes } from "./pipeline-routes.ts";
import type { PipelineTokens } from "./pipeline-tokens.ts";

export function authFeature(core: ServerCore) {
  const logins = new Logins({ ...core, sessions: core.userSessions });
  let tokens: Promise<PipelineTokens> | undefined;
  const pipelineTokens = () =>
    (tokens ??= import("./pipeline-tokens.ts").then((one) => new one.PipelineTokens(core.clock)));
  const deps = { ...core, logins, pipelineTokens };
  return {
    logins,
    routes: accessRoutes(deps).route("/", oidcRoutes(deps)).route("/", pipelineRoutes(deps)),
    publicRoutes: loginRoutes(deps).route("/", pipelineLoginRoutes(deps)),
  };
}
