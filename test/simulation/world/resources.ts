// The resources that a seed can choose. Every kind needs a row, so a new kind does not compile until
// it has variants, or a reason to have none. The variants themselves are in variants/.
import type { Kind } from "#agent/api/kinds.ts";
import { DEFAULT_PLACE, type Place } from "./place.ts";
import { ALL, expectAccess } from "./trials/expectations.ts";
import type { Variant, Variants } from "./variant.ts";
import { SETTING_KINDS } from "./variants/agent-settings.ts";
import { DESTINATION_RULES } from "./variants/balancing.ts";
import {
  appliancesEntry,
  edgeWorkload,
  otherWorkloads,
  ROOT_NAMESPACE,
  resource,
} from "./variants/documents.ts";
import { GATEWAY_KINDS } from "./variants/gateways.ts";
import {
  BODY_LIMITS,
  CONCURRENCY_LIMITS,
  LISTENER_POLICIES,
  RATE_LIMITS,
} from "./variants/limits.ts";
import { RETRIES } from "./variants/retries.ts";
import { ROUTES } from "./variants/routing.ts";
import {
  AUTHORIZATION_POLICIES,
  PEER_AUTHENTICATIONS,
  POLICY_TESTS,
  REQUEST_AUTHENTICATIONS,
} from "./variants/security.ts";
import { SERVICE_KINDS } from "./variants/services.ts";

/** A variant's resource is named `web`. One named `base` exists from the start, and is never deleted. */
const TABLE: Record<Kind, Variants | string> = {
  ...SERVICE_KINDS,
  ...GATEWAY_KINDS,
  ...SETTING_KINDS,
  VirtualService: { ...ROUTES, ...RETRIES },
  DestinationRule: DESTINATION_RULES,
  PeerAuthentication: PEER_AUTHENTICATIONS,
  AuthorizationPolicy: AUTHORIZATION_POLICIES,
  RequestAuthentication: REQUEST_AUTHENTICATIONS,
  PolicyTest: POLICY_TESTS,
  RateLimit: RATE_LIMITS,
  ConcurrencyLimit: CONCURRENCY_LIMITS,
  BodyLimit: BODY_LIMITS,
  ListenerPolicy: LISTENER_POLICIES,
  Delegation: "it changes no traffic, and registry/delegation/ has a generated test of its own",
  GatewayClass: "it changes no traffic",
  WorkloadGroup: "it claims all other processes of a host, and trials share their hosts",
  WasmPlugin: "it runs in TrafficExtension's sandbox, and no registry is simulated",
  BackendTLSPolicy: "no simulated app speaks TLS",
  OIDCAuthentication: "no OpenID provider is simulated",
  KubernetesCluster: "no cluster is simulated",
  TrustDomain: "one mesh is simulated; registry/federation/generated.test.ts has pairs of them",
  TaskWorkload: "no cgroups are simulated",
};

/** `Kind/variant`. The variant `none` is the resource's absence. */
export type VariantName = `${Kind}/${string}`;

export const kindOf = (name: VariantName) => name.split("/")[0] as Kind;
export const isAbsent = (name: VariantName): boolean => name.endsWith("/none");
export const isDefault = (name: VariantName): boolean => isAbsent(name) || name.endsWith("/base");

/** Each has a trial. */
export const ALL_VARIANTS: ReadonlyMap<VariantName, Variant> = new Map(
  Object.entries(TABLE).flatMap(([kind, row]) =>
    Object.entries(typeof row === "string" ? {} : row).map(
      ([name, variant]) => [`${kind as Kind}/${name}`, variant] as const,
    ),
  ),
);

/** Every trial ends with its resource's absence. */
export const ABSENT: Variant = { spec: {}, expects: (site) => expectAccess(site, { alice: ALL }) };

/** Those that the steps can apply, to the one resource of each kind in the namespace `default`. */
export const VARIANTS: ReadonlyMap<VariantName, Variant> = new Map(
  [...ALL_VARIANTS]
    .filter(([, { isTrialOnly }]) => !isTrialOnly)
    .flatMap(([name, variant]): [VariantName, Variant][] =>
      ALL_VARIANTS.has(`${kindOf(name)}/base`)
        ? [[name, variant]]
        : [
            [`${kindOf(name)}/none`, ABSENT],
            [name, variant],
          ],
    ),
);

export function metadataOf(kind: Kind, { namespace }: Place = DEFAULT_PLACE) {
  if (kind === "MeshConfig") return { name: "mesh", namespace: ROOT_NAMESPACE };
  return { name: kind === "Namespace" ? namespace : "web", namespace };
}

export function documentOf(name: VariantName, place: Place = DEFAULT_PLACE): object {
  const kind = kindOf(name);
  const { spec, annotations } = ALL_VARIANTS.get(name) as Variant;
  const labels = {
    variant: name.split("/")[1],
    ...(kind === "Workload" && { app: "web", version: "v1" }),
  };
  const metadata = { ...metadataOf(kind, place), labels, annotations };
  return resource(kind, metadata.name, typeof spec === "function" ? spec(place) : spec, metadata);
}

/** The other Workloads of the namespace `default`, and the appliances. */
export const workloads = (): object[] => [
  edgeWorkload(),
  ...otherWorkloads(DEFAULT_PLACE),
  appliancesEntry(DEFAULT_PLACE),
];
