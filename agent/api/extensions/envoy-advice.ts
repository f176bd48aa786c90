// The error for an EnvoyFilter patch that is no plug-in. It names the patch and the equivalent feature.
import { isMapping } from "#agent/api/schema/document.ts";
import { ProtoMessage } from "./proto-json.ts";

const HEADERS = "for headers write `headers` in a VirtualService";

type Advice = readonly [names: RegExp, instead: string];

/**
 * Advice by Envoy filter name or type, in lower case and without `_`. The first entry that matches
 * a patch is used.
 */
const FILTERS: readonly Advice[] = [
  [/luaperroute/, "test `:authority` or `:path` in the script of the HTTP_FILTER patch"],
  [/network\.wasm/, "plug-ins see only HTTP. Restrict TCP with an AuthorizationPolicy"],
  [
    /dynamicmodule|http\.golang/,
    "native code has no sandbox. Build it for proxy-wasm, and write a TrafficExtension",
  ],
  [
    /extproc/,
    "write a TrafficExtension that calls your service, or an AuthorizationPolicy with `action: CUSTOM`",
  ],
  [/compressor|http\.gzip|envoy\.gzip/, "compress responses in the app"],
  [/grpcweb/, "write `protocol: GRPC-WEB` for the service's port"],
  [
    /extauthz/,
    "write an AuthorizationPolicy with `action: CUSTOM`, and its provider in the MeshConfig",
  ],
  [
    /network\.(?:local)?ratelimit/,
    "a RateLimit counts no TCP connections. Write `maxConnections` in a DestinationRule",
  ],
  [/"ratelimits"|localratelimit|http\.ratelimit|envoy\.ratelimit/, "write a RateLimit"],
  [/jwtauthn/, "write a RequestAuthentication"],
  [/filters\.(?:http|network)\.rbac/, "write an AuthorizationPolicy"],
  [/headermutation/, HEADERS],
  [/filters\.http\.cors/, "write `corsPolicy` in a VirtualService"],
  [/filters\.http\.fault/, "write `fault` in a VirtualService"],
  [
    /filters\.http\.buffer|envoy\.buffer/,
    "leave it out: agents stream bodies and do not limit their size",
  ],
  [/listener\.proxyprotocol/, "write `proxyProtocol: true` in the gateway's Workload"],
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

/** The reason for which a patch is rejected, to follow its path. */
export function rejectionOf(written: unknown): string {
  const advice = adviceFor(written);
  const root = new ProtoMessage(written);
  const patch = root.message("patch");
  const value = patch.message("value");
  const name = value.any("typed_config").type || value.text("name");
  const title = [root.text("apply_to"), patch.text("operation"), name].filter(Boolean).join(" ");
  return `(${title.slice(0, 200) || "empty"}) is not supported, because it adds no Lua or Wasm filter: ${advice ?? "remove it. The mesh runs no Envoy"}`;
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
