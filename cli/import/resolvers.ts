// Translates service-resolver entries, and the limits that clients set for their upstreams, into
// parts of DestinationRules.
// https://developer.hashicorp.com/consul/docs/reference/config-entry/service-resolver
import { labels as labelsSchema } from "#agent/api/schema/schema-parts.ts";
import type { Fields } from "./consul/fields.ts";
import { durationText, filled } from "./draft.ts";
import type { Advice } from "./losses.ts";

/** Selects the Workloads of a subset whose filter cannot be expressed as labels. */
const SUBSET_LABEL = "consul-subset";
const TERM =
  /^\s*Service\.Meta(?:\.([\w-]+)|\["([\w./-]+)"\])\s*==\s*(?:"([\w.-]+)"|`([\w.-]+)`|([\w.-]+))\s*$/;

export interface Resolver {
  readonly entry: Fields;
  readonly defaultSubset: string;
  readonly subsets: readonly { readonly name: string; readonly labels: object | undefined }[];
  readonly connectTimeoutMs: number;
  readonly requestTimeoutMs: number;
  readonly loadBalancer: object | undefined;
}

export const readResolver = (entry: Fields): Resolver => ({
  entry,
  defaultSubset: entry.text("DefaultSubset"),
  subsets: entry.named("Subsets").map(([name, one]) => ({ name, labels: labelsOf(name, one) })),
  connectTimeoutMs: entry.durationMs("ConnectTimeout"),
  requestTimeoutMs: entry.durationMs("RequestTimeout"),
  loadBalancer: balancerOf(entry.child("LoadBalancer")),
});

/** Returns undefined if the subset selects all endpoints. */
function labelsOf(name: string, subset: Fields): object | undefined {
  const filter = subset.text("Filter").trim();
  if (filter === "") return undefined;
  const terms = filter.split(/\sand\s/).map((term) => TERM.exec(term)?.slice(1).filter(Boolean));
  const labels = Object.fromEntries(terms.map(([key = "", value = ""] = []) => [key, value]));
  const keys = Object.keys(labels);
  if (keys.length < terms.length || !labelsSchema.safeParse(labels).success) {
    subset.report("Filter", [
      "refuses",
      "only `Service.Meta.KEY == VALUE`, joined by `and`, becomes labels, so the subset has no endpoints yet",
      `label its Workloads \`${SUBSET_LABEL}: ${name}\``,
    ]);
    return { [SUBSET_LABEL]: name };
  }
  const pairs = keys.map((key) => `\`${key}: ${labels[key]}\``).join(", ");
  subset.report("Filter", ["todo", "subsets select by label", `label its Workloads ${pairs}`]);
  return labels;
}

const SIMPLE = { round_robin: "ROUND_ROBIN", least_request: "LEAST_REQUEST", random: "RANDOM" };

function balancerOf(fields: Fields): object | undefined {
  const policies = ["", "round_robin", "least_request", "random", "ring_hash", "maglev"] as const;
  const policy = fields.oneOf("Policy", policies);
  if (policy === "") return undefined;
  if (policy !== "ring_hash" && policy !== "maglev") return { simple: SIMPLE[policy] };
  const [first, ...others] = fields.children("HashPolicies");
  for (const other of others) other.lose("", ONE_KEY);
  const minimumRingSize = fields.child("RingHashConfig").number("MinimumRingSize");
  // Without a key Envoy picks an endpoint at random.
  if (first === undefined) return { simple: "RANDOM" };
  const ringHash = minimumRingSize === 0 ? undefined : { minimumRingSize };
  return { consistentHash: { ...hashKeyOf(first), ringHash } };
}

const ONE_KEY: Advice = [
  "differs",
  "a DestinationRule hashes one key, so only the first hash policy is used",
  "put the most important policy first",
];

function hashKeyOf(policy: Fields): object {
  policy.skip("Terminal");
  if (policy.flag("SourceIP")) return { useSourceIp: true };
  const field = policy.oneOf("Field", ["header", "cookie", "query_parameter"]);
  const name = policy.text("FieldValue");
  if (field === "header") return { httpHeaderName: name };
  if (field === "query_parameter") return { httpQueryParameterName: name };
  const cookie = policy.child("CookieConfig");
  const ttl = durationText(cookie.durationMs("TTL"));
  const path = cookie.text("Path") || undefined;
  return { httpCookie: { name, path, ttl: cookie.flag("Session") ? "0s" : ttl } };
}

/** Absent fields are omitted, so that limits can be merged by spreading. */
export interface UpstreamLimits {
  readonly connectTimeoutMs?: number;
  readonly maxConnections?: number;
  readonly maxPending?: number;
  readonly maxRequests?: number;
  readonly outlierDetection?: object;
}

/** `limits` holds the three maxima; `fields` holds PassiveHealthCheck and ConnectTimeoutMs. They may be one object. */
export function readLimits(fields: Fields, limits: Fields): UpstreamLimits {
  const all = {
    connectTimeoutMs: fields.number("ConnectTimeoutMs"),
    maxConnections: limits.number("MaxConnections"),
    maxPending: limits.number("MaxPendingRequests"),
    maxRequests: limits.number("MaxConcurrentRequests"),
    outlierDetection: outliersOf(fields.child("PassiveHealthCheck")),
  };
  return Object.fromEntries(Object.entries(all).filter(([, value]) => value));
}

function outliersOf(check: Fields): object | undefined {
  const enforced = check.number("EnforcingConsecutive5xx", 100);
  if (enforced !== 0 && enforced !== 100)
    check.report("EnforcingConsecutive5xx", [
      "differs",
      "agents eject every endpoint that reaches the limit",
      "raise consecutive5xxErrors if that ejects too many",
    ]);
  const failures = check.number("MaxFailures") || undefined;
  const percent = check.number("MaxEjectionPercent", 10);
  return filled({
    consecutive5xxErrors: enforced === 0 ? 0 : failures,
    interval: durationText(check.durationMs("Interval")),
    baseEjectionTime: durationText(check.durationMs("BaseEjectionTime")),
    maxEjectionPercent: percent === 10 ? undefined : percent,
  });
}
