// Computes which requests each protection covers at each entry point of the declared mesh. Pure.
// The review of a change, the check of a writer and `meshctl status` all read this one model.

import { isKindWith, kindOf } from "#agent/api/kinds.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isDryRun } from "#agent/api/schema/policy-values.ts";
import { isInRanges } from "#agent/base/net/port-ranges.ts";
import { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import type { WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import { PeerAuthentications } from "#agent/policy/compile/services/peer-authentication.ts";
import { declaredPortMtls } from "#agent/policy/compile/workloads/loopback.ts";
import { oidcScopeOf } from "#agent/policy/compile/workloads/oidc.ts";
import {
  type Policy,
  type PolicyTarget,
  policyScopeOf,
} from "#agent/policy/compile/workloads/policy-targets.ts";
import {
  affectsAccess,
  DeclaredMesh,
  type DeclaredWorkload,
} from "#registry/changes/review/declared-mesh.ts";
import { DYNAMIC, type EntryPoint, entryPointsOf, rangesOf } from "./entry-points.ts";
import { ANY_PATH, GatewayRoutes } from "./gateway-routes.ts";
import { type Clause, MATCH_WORK, type RequestSet, requestSetsOf, within } from "./request-sets.ts";

/** Kinds that have no effect on traffic that the agent does not parse as HTTP. */
const FILTER_KINDS = [
  "RequestAuthentication",
  "RateLimit",
  "BodyLimit",
  "TrafficExtension",
] as const;
const OTHER_KINDS = [...FILTER_KINDS, "WasmPlugin", "EnvoyFilter", "ReferenceGrant"];

export const isRoute = (document: ResourceDocument): boolean =>
  document.kind === "VirtualService" || isKindWith(kindOf(document), "appliesTo", "parentRefs");

export const affectsCoverage = (document: ResourceDocument): boolean =>
  affectsAccess(document) || isRoute(document) || OTHER_KINDS.includes(document.kind);

export interface Protection extends Policy {
  readonly is: "ALLOW" | "DENY" | "CUSTOM" | "login" | "mTLS" | "filter";
  readonly title: string;
  /** The requests that its rules match. */
  sets(): readonly RequestSet[];
  readonly allowsBearerTokens?: boolean | undefined;
  readonly allowsUnverifiedEmail?: boolean | undefined;
  /** The issuers and keys whose tokens it accepts, as texts. */
  readonly issuers?: readonly string[];
}

/** Patterns for a part of an entry point's requests. */
export interface Requests {
  readonly host: string;
  readonly path: string;
}

export class MeshCoverage {
  readonly workloads: readonly DeclaredWorkload[];
  readonly protections: readonly Protection[];
  /** Every method spends on it, and may therefore throw WorkExceeded. */
  readonly work: WorkMeter;
  readonly #sources: Sources;
  readonly #rootNamespace: string;
  readonly #byNamespace: ReadonlyMap<string, readonly Protection[]>;
  readonly #modes: PeerAuthentications;
  readonly #applied = new WeakMap<PolicyTarget, readonly Protection[]>();
  #routes: GatewayRoutes | undefined;

  constructor(documents: readonly ResourceDocument[], rootNamespace: string, work: WorkMeter) {
    const declared = new DeclaredMesh(documents, affectsCoverage);
    const { sources } = declared;
    const namespaces = new Set(sources.Workload.map(({ namespace }) => namespace));
    this.workloads = [...namespaces].flatMap((namespace) => declared.workloadsIn(namespace));
    this.protections = protectionsIn(sources);
    this.work = work;
    const ServiceEntry = sources.ServiceEntry.filter(({ spec }) => spec.workloadSelector);
    this.#sources = { ...sources, ServiceEntry };
    this.#rootNamespace = rootNamespace;
    this.#byNamespace = Map.groupBy(this.protections, ({ namespace }) => namespace);
    const problems = new ProblemList(work);
    this.#modes = new PeerAuthentications(sources.PeerAuthentication, rootNamespace, problems);
  }

  entryPointsOf(workload: DeclaredWorkload): EntryPoint[] {
    for (const { ports, hosts } of workload.backs) this.work.spend(ports.length * hosts.length);
    for (const { hosts } of workload.serves) this.work.spend(hosts.length);
    return entryPointsOf(workload, this.#sources);
  }

  get routes(): GatewayRoutes {
    this.#routes ??= new GatewayRoutes(this.#sources, this.work);
    return this.#routes;
  }

  /** The protections whose selector or targets include a workload, or an entry point's `target`. */
  protectionsOf(target: PolicyTarget): readonly Protection[] {
    const known = this.#applied.get(target);
    if (known !== undefined) return known;
    const namespaces = new Set([target.namespace, this.#rootNamespace]);
    for (const { gateway } of target.serves ?? []) if (gateway) namespaces.add(gateway.namespace);
    const applied = [...namespaces]
      .flatMap((namespace) => this.#byNamespace.get(namespace) ?? [])
      .filter((protection) => this.selects(protection, target));
    this.#applied.set(target, applied);
    return applied;
  }

  selects(protection: Protection, target: PolicyTarget): boolean {
    const { is, namespace, spec } = protection;
    this.work.spend((spec.targetRefs?.length ?? 1) * MATCH_WORK);
    if (is === "login") return oidcScopeOf(protection, target) !== undefined;
    // The root namespace ignores a PeerAuthentication with a selector.
    if (is === "mTLS" && namespace === this.#rootNamespace)
      return Object.keys(spec.selector?.matchLabels ?? {}).length === 0;
    return policyScopeOf(protection, target, this.#rootNamespace) !== undefined;
  }

  /** Undefined at a listener, to which PeerAuthentications do not apply. */
  mtlsAt(entry: EntryPoint, port = entry.port) {
    const { workload, server } = entry;
    if (server !== undefined) return undefined;
    if (entry.port === DYNAMIC)
      return this.#modes.modeOf(workload.namespace, workload.labels, port);
    const deps = { peerAuthentications: this.#modes, problems: new ProblemList() };
    return declaredPortMtls(workload, port, deps).mtls;
  }

  /** The entry point's port, and those of its dynamic ports that have a mode of their own. */
  mtlsPortsOf(entry: EntryPoint): number[] {
    if (entry.port !== DYNAMIC) return [entry.port];
    const { namespace, labels, backs } = entry.workload;
    const [ranges, declared] = [rangesOf(entry), new Set(backs.flatMap(({ ports }) => ports))];
    const named = Object.keys(this.#modes.resolveAll(namespace, labels)).map(Number);
    return [DYNAMIC, ...named.filter((port) => isInRanges(ranges, port) && !declared.has(port))];
  }

  get isStrictByDefault(): boolean {
    return this.#modes.modeOf(this.#rootNamespace, {}, 0) === "strict";
  }

  /** The requests that the rules of a protection match at an entry point which it selects. */
  matchedBy(protection: Protection, entry: EntryPoint, requests = allAt(entry)): RequestSet[] {
    const known = new Map([
      ["ports", entry.port === DYNAMIC ? "*" : `${entry.port}`],
      ["hosts", requests.host],
      ["paths", requests.path],
      ["methods", "*"],
    ]);
    if (requests.host !== "*") known.set("connection.sni", requests.host);
    return within(protection.sets(), known, this.work);
  }

  /** True if ALLOW policies apply, and none of their rules admits all these requests. */
  isRestricted(
    protections: readonly Protection[],
    entry: EntryPoint,
    requests?: Requests,
  ): boolean {
    const policies = protections.filter(({ is }) => is === "ALLOW");
    const admitsAll = (policy: Protection): boolean =>
      this.matchedBy(policy, entry, requests).some((set) => set.length === 0);
    const restricts = (some: readonly Protection[]) => some.length > 0 && !some.some(admitsAll);
    // See otherReadings(). At a shared port, a client can name the service that admits it.
    const ofWorkload = policies.filter(({ spec }) => spec.targetRefs === undefined);
    return restricts(policies) || (entry.port === DYNAMIC && restricts(ofWorkload));
  }

  /** Matches the requests without a token that the entry point accepts. */
  withoutToken({ target }: EntryPoint): Clause {
    const patterns = this.protectionsOf(target).flatMap(({ issuers = [] }) => issuers);
    return { attribute: "issuers", patterns, isNegated: true };
  }
}

export const allAt = ({ host }: Pick<EntryPoint, "host">): Requests => ({ host, path: ANY_PATH });

function protectionsIn(sources: Sources): Protection[] {
  const sets = lazySets([{}]);
  return [
    ...sources.AuthorizationPolicy.flatMap((policy): Protection | never[] => {
      const { action = "ALLOW", rules = [] } = policy.spec;
      if (action === "AUDIT" || isDryRun(policy.annotations)) return [];
      return { ...policy, is: action, sets: lazySets(rules) };
    }),
    ...sources.OIDCAuthentication.map((policy): Protection => {
      const {
        to,
        allowBearerTokens: allowsBearerTokens,
        allowUnverifiedEmail: allowsUnverifiedEmail,
      } = policy.spec;
      return {
        ...policy,
        is: "login",
        sets: lazySets([{ to }]),
        allowsBearerTokens,
        allowsUnverifiedEmail,
      };
    }),
    ...sources.PeerAuthentication.map((policy): Protection => ({ ...policy, is: "mTLS", sets })),
    ...FILTER_KINDS.flatMap((kind) =>
      sources[kind].map((policy): Protection => {
        const issuers = (("jwtRules" in policy.spec && policy.spec.jwtRules) || []).map(
          ({ issuer, jwks, jwksUri, jwks_uri, audiences }) =>
            JSON.stringify([issuer, jwks, jwksUri ?? jwks_uri, audiences]),
        );
        return { ...policy, is: "filter", sets, issuers };
      }),
    ),
    ...sources.EnvoyFilter.map(({ title, namespace, spec }): Protection => {
      const selector = { matchLabels: spec.workloadSelector?.labels };
      return { title, namespace, spec: { ...spec, selector }, is: "filter", sets };
    }),
  ];
}

/** Most changes read the rules of only a few policies. */
function lazySets(rules: readonly Parameters<typeof requestSetsOf>[0][]): Protection["sets"] {
  let sets: readonly RequestSet[] | undefined;
  return () => {
    sets ??= rules.flatMap(requestSetsOf);
    return sets;
  };
}
