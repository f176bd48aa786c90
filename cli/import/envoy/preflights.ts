// Reports a check that follows the CORS filter in Envoy, and therefore never gets the preflight
// requests to which that filter responds. An agent applies its policies to them.
import type { Draft } from "./draft.ts";
import type { Patch } from "./patch.ts";
import { envoyChain } from "./plugins.ts";

export function reportPreflights(patch: Patch, draft: Draft): void {
  if (patch.applyTo !== "HTTP_FILTER" || !followsCors(patch, draft)) return;
  if (patch.type === "jwtauthn" && patch.config.flag("bypass_cors_preflight")) return;
  const isLimit = patch.type.endsWith("ratelimit");
  const reason = `the ${isLimit ? "limit also counts" : "check also applies to"} preflight requests, to which Envoy's CORS filter responded first`;
  const hint = isLimit
    ? "allow for them in the limit"
    : "exempt the method OPTIONS, if the app serves no content for it";
  if (hasCorsRoute(patch, draft))
    draft.report(patch, [isLimit ? "differs" : "refuses", reason, hint]);
  else if (!isLimit && patch.context === "GATEWAY" && draft.stored === undefined)
    draft.report(patch, ["todo", `if a route has a CORS policy, ${reason}`, hint]);
}

function followsCors(patch: Patch, draft: Draft): boolean {
  const chain = envoyChain(patch, draft);
  return chain
    .slice(0, chain.indexOf(patch))
    .some((filter) => (typeof filter === "string" ? filter : filter.type) === "cors");
}

function hasCorsRoute({ context, filter }: Patch, draft: Draft): boolean {
  if (context === "SIDECAR_INBOUND") return false;
  const isPatched = (gateway: string, namespace: string): boolean =>
    gateway === "mesh"
      ? context !== "GATEWAY"
      : context !== "SIDECAR_OUTBOUND" &&
        !filter.otherGateways.includes(gateway.includes("/") ? gateway : `${namespace}/${gateway}`);
  return (
    draft
      .all("VirtualService")
      .some(
        ({ metadata, spec }) =>
          spec.http?.some(({ corsPolicy }) => corsPolicy) &&
          (spec.gateways ?? ["mesh"]).some((gateway) => isPatched(gateway, metadata.namespace)),
      ) ||
    draft
      .all("HTTPRoute")
      .some(
        ({ metadata, spec }) =>
          spec.rules?.some(({ filters }) => filters?.some(({ type }) => type === "CORS")) &&
          spec.parentRefs?.some(({ kind, name, namespace }) =>
            isPatched(
              (kind ?? "Gateway") === "Gateway" ? name : "mesh",
              namespace ?? metadata.namespace,
            ),
          ),
      )
  );
}
