// Rejects the Istio kinds that configure Envoy itself, because the mesh runs no Envoy. For the most
// common patches, the error names the equivalent feature.

import { isMapping } from "./schema/document.ts";
import type { Finding } from "./schema/metadata.ts";

const DECIDE =
  "to authorize requests with your own program, write an AuthorizationPolicy with `action: CUSTOM`";
const HEADERS = "for headers write `headers` in a VirtualService";

type Advice = readonly [names: RegExp, instead: string];

/**
 * Advice by Envoy filter name or type, in lower case and without `_`. The first entry that matches
 * a patch is used.
 */
const FILTERS: readonly Advice[] = [
  [/envoy\.lua|http\.lua\b/, `${HEADERS}; ${DECIDE}`],
  [/http\.wasm\b|envoy\.wasm/, DECIDE],
  [
    /extauthz/,
    "write an AuthorizationPolicy with `action: CUSTOM`, and its provider in the MeshConfig",
  ],
  [/localratelimit|http\.ratelimit|envoy\.ratelimit/, "write a RateLimit"],
  [/jwtauthn/, "write a RequestAuthentication"],
  [/filters\.(?:http|network)\.rbac/, "write an AuthorizationPolicy"],
  [/headermutation/, HEADERS],
  [/filters\.http\.cors/, "write `corsPolicy` in a VirtualService"],
  [/filters\.http\.fault/, "write `fault` in a VirtualService"],
  [
    /filters\.http\.buffer|envoy\.buffer/,
    "leave it out: agents stream bodies and do not limit their size",
  ],
  [/filters\.listener\.proxyprotocol/, "write `proxyProtocol: true` in the gateway's Workload"],
];

/** Advice by Envoy setting, normalised like FILTERS. Several entries can match one patch. */
const SETTINGS: readonly Advice[] = [
  [/"accesslog"/, "for an access log start agents with `--access-log on`"],
  [/"(?:request|response)headersto(?:add|remove)"/, HEADERS],
  [/"headerkeyformat"/, "leave out `header_key_format`: agents keep the case of header names"],
  [/"serverheadertransformation"/, "leave out `server` headers: agents add none"],
  [
    /timeout"|"maxstreamduration"/,
    "for time-outs write `timeout` in a VirtualService, and `connectTimeout` or `idleTimeout` in the `connectionPool` of a DestinationRule",
  ],
  [/bufferlimitbytes"/, "leave out buffer limits: agents limit their own buffers"],
  [/"tcpkeepalive"/, "write `tcpKeepalive` in the `connectionPool` of a DestinationRule"],
  [/"xffnumtrustedhops"/, "write `numTrustedProxies` in the Workload"],
  [
    /"(?:normalizepath|mergeslashes|pathwithescapedslashesaction)"/,
    "write `pathNormalization` in the MeshConfig",
  ],
];

const KINDS_OF_ENVOY: Readonly<Record<string, readonly string[]>> = {
  "networking.istio.io": ["EnvoyFilter"],
  "extensions.istio.io": ["WasmPlugin", "TrafficExtension"],
};

export const kindsOfEnvoy = (group: string): readonly string[] => KINDS_OF_ENVOY[group] ?? [];

/** The errors that explain why an Envoy-specific resource is rejected. */
export function envoyKindErrors(kind: string, spec: unknown): Finding[] {
  const refuse = (path: Finding["path"], reason: string): Finding => ({
    path,
    reason,
    severity: "error",
  });
  const what = `${kind} configures Envoy, which does not run here`;
  if (kind !== "EnvoyFilter") return [refuse(["kind"], `${what}: ${DECIDE}`)];
  const patches =
    isMapping(spec) && Array.isArray(spec["configPatches"]) ? spec["configPatches"] : [];
  return [
    refuse(["kind"], what),
    ...patches.flatMap((one: unknown, i) => {
      const instead = adviceFor(one);
      return instead === undefined
        ? []
        : refuse(["spec", "configPatches", i], `has no effect here: ${instead}`);
    }),
  ];
}

function adviceFor(given: unknown): string | undefined {
  const { patch } = isMapping(given) ? given : {};
  const text = JSON.stringify(patch ?? null)
    .replaceAll("_", "")
    .toLowerCase();
  const filter = FILTERS.find(([names]) => names.test(text));
  if (filter !== undefined) return filter[1];
  const settings = SETTINGS.filter(([names]) => names.test(text)).map(([, instead]) => instead);
  return settings.length === 0 ? undefined : settings.join("; ");
}
