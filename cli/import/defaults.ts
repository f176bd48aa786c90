// Translates Consul's service-defaults, proxy-defaults and mesh entries: protocols, permissive
// mTLS, Envoy extensions, rate limits and mesh-wide settings.
// https://developer.hashicorp.com/consul/docs/reference/config-entry/service-defaults
import { MESH_CONFIG_NAME, ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { Fields } from "./consul/fields.ts";
import { type Draft, filled } from "./draft.ts";
import { ANY_SERVICE } from "./intentions.ts";
import { type Advice, NO_ACTION } from "./losses.ts";

export const PROTOCOLS = ["", "tcp", "http", "http2", "grpc"] as const;
type Protocol = Exclude<(typeof PROTOCOLS)[number], "">;
type Own = { readonly protocol: Protocol | ""; readonly mtls: string };

/** Extensions that never deny a request. */
const HARMLESS = ["builtin/otel-access-logging", "builtin/aws/lambda"];
export const mayRefuse = (extension: Fields): boolean => !HARMLESS.includes(extension.text("Name"));

export class Defaults {
  /** Services that fail closed, because a protection cannot be imported. ANY_SERVICE means all. */
  readonly closed = new Set<string>();
  /** Keyed by service. proxy-defaults is under ANY_SERVICE. */
  readonly #own = new Map<string, Own>();

  constructor(draft: Draft) {
    for (const [name, entry] of draft.entries.of("proxy-defaults")) {
      if (name !== "global") entry.fail("Name", "must be global");
      const config = entry.child("Config");
      this.#read(ANY_SERVICE, entry, config);
      if (!config.has("envoy_public_listener_json")) continue;
      config.lose("envoy_public_listener_json", CLOSED);
      this.closed.add(ANY_SERVICE);
    }
    for (const [name, entry] of draft.entries.of("service-defaults")) {
      if (name === ANY_SERVICE) entry.fail("Name", "must be the name of one service");
      this.#read(name, entry, entry);
      writeRateLimits(draft, name, entry.child("RateLimits").child("InstanceLevel"));
    }
    for (const [name, { isProtected }] of draft.input.catalog ?? []) {
      if (!isProtected) continue;
      draft.report(`sidecar/${name}`, CLOSED);
      this.closed.add(name);
    }
    for (const [, entry] of draft.entries.of("mesh")) writeMesh(draft, entry);
  }

  /** Undefined if no entry sets it. Consul then uses tcp. */
  protocolOf(service: string): Protocol | undefined {
    return this.#own.get(service)?.protocol || this.#own.get(ANY_SERVICE)?.protocol || undefined;
  }

  isPermissive(service: string): boolean {
    return (this.#own.get(service)?.mtls || this.#own.get(ANY_SERVICE)?.mtls) === "permissive";
  }

  #read(service: string, entry: Fields, config: Fields): void {
    const protocol = config.oneOf("Protocol", PROTOCOLS);
    const mtls = entry.oneOf("MutualTLSMode", ["", "strict", "permissive"]);
    this.#own.set(service, { protocol, mtls });
    if (mtls === "permissive") entry.report("MutualTLSMode", PLAINTEXT);
    if (protocol !== "")
      config.report("Protocol", [
        "todo",
        "a Workload declares the protocol of each port",
        `write \`protocol: ${protocol.toUpperCase()}\` there`,
      ]);
    for (const extension of entry.children("EnvoyExtensions")) {
      const isHarmless = !mayRefuse(extension);
      extension.lose("", isHarmless ? EXTENSION : CLOSED);
      if (!isHarmless) this.closed.add(service);
    }
  }
}

const PLAINTEXT: Advice = [
  "opens",
  "plaintext callers bypass the policies; Consul admits them only at sidecars in transparent mode",
  "set MutualTLSMode to strict unless the service needs such callers",
];
export const EXTENSION: Advice = [
  "differs",
  "agents run no Envoy extensions",
  "use the agents' access log, or a ServiceEntry for an external function",
];
const CLOSED: Advice = [
  "refuses",
  "this Envoy configuration may refuse calls, so a DENY policy `consul-SERVICE.closed` refuses all calls",
  "replace it (ext-authz: a CUSTOM policy), then delete that DENY policy",
];

/** In Consul the first matching route's limit replaces that of the instance. */
function writeRateLimits(draft: Draft, service: string, level: Fields): void {
  const earlier: string[] = [];
  const limitOf = (name: string, fields: Fields, paths?: string[]): object[] => {
    const requests = fields.number("RequestsPerSecond");
    const burst = fields.number("RequestsMaxBurst") || undefined;
    const operation = filled({ paths, notPaths: filled([...earlier]) });
    return requests === 0 ? [] : [{ name, to: operation && [{ operation }], requests, burst }];
  };
  const limits = level.children("Routes").flatMap((route, i) => {
    const [exact, prefix] = [route.text("PathExact"), route.text("PathPrefix")];
    if (!/^[^*{}]+$/.test(exact || prefix)) {
      const reason = "limits match only exact paths and prefixes";
      route.lose("", ["differs", reason, "add the limit to the RateLimit by hand"]);
      return [];
    }
    const limit = limitOf(`route-${i}`, route, [exact || `${prefix}*`]);
    earlier.push(exact || `${prefix}*`);
    return limit;
  });
  limits.push(...limitOf("instance", level));
  if (limits.length === 0) return;
  const selector = { matchLabels: draft.labelsOf(service) };
  draft.add("RateLimit", draft.titleOf(service), { selector, limits });
}

function writeMesh(draft: Draft, entry: Fields): void {
  const redirect = entry.child("TransparentProxy");
  const isRegistryOnly = redirect.flag("MeshDestinationsOnly");
  if (isRegistryOnly)
    redirect.report("MeshDestinationsOnly", [
      "opens",
      "by default agents redirect only declared traffic, so other destinations stay reachable",
      "start agents with `--mode all`",
    ]);
  if (entry.has("TLS")) entry.lose("TLS", ["unused", "agents always use TLS 1.3", NO_ACTION]);
  const normalization = normalizationOf(
    entry.child("HTTP").child("Incoming").child("RequestNormalization"),
  );
  const spec = filled({
    outboundTrafficPolicy: isRegistryOnly ? { mode: "REGISTRY_ONLY" } : undefined,
    pathNormalization: normalization && { normalization },
  });
  if (spec === undefined) return;
  draft.add("MeshConfig", MESH_CONFIG_NAME, spec, ROOT_NAMESPACE);
  entry.report("", [
    "todo",
    "the mesh has one MeshConfig, and applying this one replaces it",
    "merge both by hand if the mesh already has one",
  ]);
}

function normalizationOf(fields: Fields): string | undefined {
  const merges = fields.flag("MergeSlashes");
  const isOff = fields.flag("InsecureDisablePathNormalization");
  if (isOff)
    fields.report("InsecureDisablePathNormalization", [
      "differs",
      "paths are still normalised, because a deny could be bypassed otherwise",
      "set pathNormalization NONE in the MeshConfig if an app needs raw paths",
    ]);
  if (!["", "ALLOW"].includes(fields.text("HeadersWithUnderscoresAction")))
    fields.report("HeadersWithUnderscoresAction", [
      "opens",
      "headers with underscores reach the app",
      "let the app ignore them, or remove them in a VirtualService",
    ]);
  const slashes = fields.text("PathWithEscapedSlashesAction");
  if (["", "IMPLEMENTATION_SPECIFIC_DEFAULT", "KEEP_UNCHANGED"].includes(slashes))
    return merges ? "MERGE_SLASHES" : undefined;
  if (slashes !== "UNESCAPE_AND_FORWARD" || !merges)
    fields.report("PathWithEscapedSlashesAction", [
      slashes === "REJECT_REQUEST" ? "opens" : "differs",
      "escaped slashes are decoded and merged before policies read the path",
      "check that the apps accept such paths",
    ]);
  return "DECODE_AND_MERGE_SLASHES";
}
