// Computes which requests each protection covers at each entry point of the declared mesh. Pure.
// The review of a change, the check of a writer and `meshctl status` all read this one model.

import { readDestinationRule, readTaskWorkload, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isDryRun } from "#agent/api/schema/policy-values.ts";
import { EXPIRES } from "#agent/api/security/user-principals.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import { addTo } from "#agent/base/add-to.ts";
import { isInRanges } from "#agent/base/net/port-ranges.ts";
import { batchesOf, mapInSlices } from "#agent/io/slices.ts";
import { outboundPolicyOf } from "#agent/policy/compile/inputs/mesh-config.ts";
import { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import { byAge, sortSources } from "#agent/policy/compile/inputs/sources.ts";
import type { WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import { Clients, type Viewer } from "#agent/policy/compile/services/clients.ts";
import { PeerAuthentications } from "#agent/policy/compile/services/peer-authentication.ts";
import { declaredPortMtls } from "#agent/policy/compile/workloads/loopback.ts";
import { oidcScopeOf } from "#agent/policy/compile/workloads/oidc.ts";
import {
  type Policy,
  type PolicyTarget,
  policyScopeOf,
} from "#agent/policy/compile/workloads/policy-targets.ts";
import { compileTokenRule } from "#agent/policy/compile/workloads/request-authentication.ts";
import { policyTargetOf } from "#agent/policy/compile/workloads/workloads.ts";
import { HostResolver } from "#agent/policy/match/hosts.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import {
  affectsAccess,
  type DeclaredMesh,
  type DeclaredWorkload,
  declaredAccounts,
  declaredMeshOf,
} from "#registry/changes/review/declared-mesh.ts";
import { baseOf, isRoute, ofKind, routingOf, withTitles } from "#registry/model/document-index.ts";
import { filterer, indexer, memo } from "#registry/model/incremental.ts";
import { withoutIdentity } from "./admissions.ts";
import { DYNAMIC, type EntryPoint, entryPointsOf, isOpaque, rangesOf } from "./entry-points.ts";
import { ANY_PATH, GatewayRoutes } from "./gateway-routes.ts";
import { OutboundCalls, setsTls } from "./outbound-calls.ts";
import {
  type Clause,
  MATCH_WORK,
  needsHttp,
  type RequestSet,
  requestSetsOf,
  within,
} from "./request-sets.ts";

const OTHER_KINDS = [
  "Delegation",
  "RequestAuthentication",
  "RateLimit",
  "BodyLimit",
  "TrafficExtension",
  "WasmPlugin",
  "EnvoyFilter",
  "ReferenceGrant",
  "Namespace",
  "Sidecar",
  "DestinationRule",
  "BackendTLSPolicy",
];

/** The kinds of protectionsIn(), in the order of their precedence. */
const RANKS = new Map(
  [
    ["AuthorizationPolicy"],
    ["OIDCAuthentication"],
    ["PeerAuthentication"],
    ["RequestAuthentication"],
    ["BodyLimit"],
    ["RateLimit"],
    ["TrafficExtension", "WasmPlugin"],
    ["EnvoyFilter"],
    ["Sidecar"],
    ["ServiceEntry"],
  ].flatMap((kinds, rank) => kinds.map((kind) => [kind, rank] as const)),
);

export const affectsCoverage = (document: ResourceDocument): boolean =>
  affectsAccess(document) || isRoute(document) || OTHER_KINDS.includes(document.kind);

export interface Protection extends Policy {
  /** `ports`: a Sidecar or ServiceEntry, which can give a workload ports. */
  readonly is: "ALLOW" | "DENY" | "CUSTOM" | "login" | "mTLS" | "filter" | "ports";
  readonly title: string;
  /** For each of its rules, the requests that it matches. */
  rules(): readonly (readonly RequestSet[])[];
  /** Settings outside its rules on which its effect depends. */
  readonly context?: readonly Clause[];
  readonly allowsBearerTokens?: boolean | undefined;
  /** The issuers, keys and audiences whose tokens it accepts, as patterns. */
  readonly issuers?: readonly string[];
  readonly tokenLocations?: readonly string[];
  readonly requiresToken?: boolean;
  /** The settings of a plug-in that decides access, as text. */
  readonly accessCode?: string | undefined;
  /** It acts on the requests to an app, and so misses a connection that is not parsed as HTTP. */
  readonly needsParsing?: boolean | undefined;
  readonly sidecar?: Sources["Sidecar"][number];
}

type Selector = Pick<Protection, "is" | "namespace" | "spec">;

/** Patterns for a part of an entry point's requests. */
export interface Requests {
  readonly host: string;
  readonly path: string;
  /** No client has an identity. */
  readonly isPlaintext?: boolean;
}

/** It evaluates only the workloads that a caller asks for, so a small change costs little in a large mesh. */
export class MeshCoverage {
  /** The Workloads by their titles. */
  readonly declarations: ReadonlyMap<string, Sources["Workload"][number]>;
  /** The titles of the gateways among them. */
  readonly gateways: readonly string[];
  /** The labels that TaskWorkloads copy from tasks. */
  readonly copiedLabels: ReadonlySet<string>;
  /** Each declared `NAMESPACE/ACCOUNT`, and each namespace that has one. */
  readonly clients: ReadonlySet<string>;
  /** Without the rules: see document-index.ts. */
  readonly sources: Sources;
  readonly settings: MeshSettings;
  /** Every method spends on it, and may therefore throw WorkExceeded. */
  readonly work: WorkMeter;
  /** With only the ServiceEntries that select workloads. */
  readonly #sources: Sources;
  readonly #rootNamespace: string;
  readonly #documents: readonly ResourceDocument[];
  readonly #declared: DeclaredMesh;
  /** Undefined for a resource that protects nothing, such as a dry run. */
  readonly #protections = new Map<ResourceDocument, Protection | undefined>();
  readonly #workloads = new Map<string, DeclaredWorkload>();
  readonly #applied = new WeakMap<PolicyTarget, readonly Protection[]>();
  readonly #entryPoints = new Map<DeclaredWorkload, EntryPoint[]>();
  #routes: GatewayRoutes | undefined;
  #calls: OutboundCalls | undefined;

  constructor(documents: readonly ResourceDocument[], settings: MeshSettings, work: WorkMeter) {
    this.#documents = documents;
    this.#declared = declaredMeshOf(documents);
    const { sources } = this.#declared;
    const derived = deriveFrom(this.#declared, baseOf(documents));
    this.declarations = derived.declarations;
    this.gateways = derived.gateways;
    this.copiedLabels = derived.copiedLabels;
    this.clients = derived.clients;
    this.sources = sources;
    this.settings = settings;
    this.work = work;
    this.#sources = derived.sources;
    this.#rootNamespace = settings.rootNamespace;
  }

  /** All of them, in the order of precedence. */
  get protections(): readonly Protection[] {
    return this.#protectionsAmong(protectingIn(this.#documents));
  }

  /** In the order of precedence. Yields to the event loop. */
  async protectionsTitled(titles: ReadonlySet<string>): Promise<readonly Protection[]> {
    const documents = withTitles(this.#documents, titles).filter(isProtecting);
    await mapInSlices(
      batchesOf(documents),
      (some) => this.#protectionsAmong(some),
      (some) => some.length,
    );
    return this.#protectionsAmong(documents);
  }

  #protectionsAmong(documents: readonly ResourceDocument[]): Protection[] {
    const missing = documents.filter((one) => !this.#protections.has(one));
    if (missing.length > 0) {
      const { MeshConfig } = this.sources;
      const made = protectionsIn({ ...sortSources(missing, new ProblemList()), MeshConfig });
      const byTitle = new Map(made.map((one) => [one.title, one]));
      for (const one of missing) this.#protections.set(one, byTitle.get(titleOf(one)));
    }
    const rankOf = ({ kind }: ResourceDocument) => RANKS.get(kind) ?? 0;
    return documents
      .toSorted((a, b) => rankOf(a) - rankOf(b) || byAge(a, b))
      .flatMap((one) => this.#protections.get(one) ?? []);
  }

  /** True if the two versions differ only in their policies. */
  hasSameCalls(other: MeshCoverage): boolean {
    return (
      this.#declared === other.#declared &&
      routingOf(this.#documents) === routingOf(other.#documents)
    );
  }

  /** `sources` with the routes and DestinationRules. */
  get routing(): Sources {
    return withRouting(this.#declared, routingOf(this.#documents));
  }

  /** The DestinationRules that set TLS. */
  get tlsRules(): Sources["DestinationRule"] {
    const rules = withTls(ofKind(this.#documents, "DestinationRule"));
    return sortSources(rules, new ProblemList()).DestinationRule;
  }

  /** Skips the titles that this version lacks. */
  workloadsNamed(titles: Iterable<string> = this.declarations.keys()): DeclaredWorkload[] {
    return [...titles].flatMap((title) => {
      const rule = this.declarations.get(title);
      if (rule === undefined) return [];
      return this.#workloads.getOrInsertComputed(title, () =>
        policyTargetOf(rule, this.#sources, NO_HOSTS),
      );
    });
  }

  *selectedBy(protection: Selector): Generator<DeclaredWorkload, undefined> {
    const titlesByKey = indexWorkloads(this.declarations, this.#rootNamespace);
    for (const key of selectorKeysOf(protection))
      for (const title of titlesByKey.get(key) ?? [])
        yield* this.workloadsNamed([title]).filter((one) => this.#selects(protection, one));
  }

  /** The app ports behind a Workload's service. */
  backendsOf(service: string): EntryPoint[] {
    const [name = "", namespace = ""] = service.split(".");
    const spec = { targetRefs: [{ kind: "Service", name }] } as const;
    return [...this.selectedBy({ is: "filter", namespace, spec })]
      .flatMap((workload) => this.entryPointsOf(workload))
      .filter(
        ({ port, target }) =>
          port !== DYNAMIC && target.backs?.some(({ hosts }) => hosts.includes(service)),
      );
  }

  sidecarOf(viewer: Viewer) {
    const Sidecar = this.protectionsOf(viewer).flatMap(({ sidecar }) => sidecar ?? []);
    const deps = { sources: { Sidecar, DestinationRule: [] }, createResolver: () => NO_HOSTS };
    return new Clients([], { ...this.settings, ...deps, problems: new ProblemList() }).sidecarOf(
      viewer,
    );
  }

  /** Without a client, the policy of the whole mesh. */
  isRegistryOnly(client?: Viewer): boolean {
    const own = client && this.sidecarOf(client)?.spec.outboundTrafficPolicy;
    if (own !== undefined) return own.mode !== "ALLOW_ANY";
    return outboundPolicyOf(this.sources.MeshConfig, this.settings) === "registry_only";
  }

  entryPointsOf(workload: DeclaredWorkload): EntryPoint[] {
    const known = this.#entryPoints.get(workload);
    if (known !== undefined) return known;
    for (const { ports, hosts } of workload.backs) this.work.spend(ports.length * hosts.length);
    for (const { hosts } of workload.serves) this.work.spend(hosts.length);
    const found = entryPointsOf(workload, this.#sources, this.sidecarOf(workload)?.spec.ingress);
    this.#entryPoints.set(workload, found);
    return found;
  }

  get routes(): GatewayRoutes {
    this.#routes ??= new GatewayRoutes(
      { ...this.routing, ServiceEntry: this.#sources.ServiceEntry },
      this.work,
    );
    return this.#routes;
  }

  get calls(): OutboundCalls {
    this.#calls ??= new OutboundCalls(this.routing, this.#rootNamespace, this.work);
    return this.#calls;
  }

  /** The protections whose selector or targets include a workload, or an entry point's `target`. */
  protectionsOf(target: PolicyTarget): readonly Protection[] {
    const known = this.#applied.get(target);
    if (known !== undefined) return known;
    const isGateway = (target.serves ?? []).length > 0;
    const keys = keysOf({ ...target, isGateway }, this.#rootNamespace);
    const candidates = new Set(keys.flatMap(bySelectorKey(protectingIn(this.#documents))));
    const applied = this.#protectionsAmong([...candidates]).filter((protection) =>
      this.#selects(protection, target),
    );
    this.#applied.set(target, applied);
    return applied;
  }

  #selects(protection: Selector, target: PolicyTarget): boolean {
    const { is, namespace, spec } = protection;
    this.work.spend((spec.targetRefs?.length ?? 1) * MATCH_WORK);
    if (is === "login") return oidcScopeOf(protection, target) !== undefined;
    // In the root namespace, these kinds reach other namespaces only without a selector.
    const hasSelector = Object.keys(spec.selector?.matchLabels ?? {}).length > 0;
    if (is === "mTLS" && namespace === this.#rootNamespace) return !hasSelector;
    if (is === "ports" && hasSelector && namespace !== target.namespace) return false;
    return policyScopeOf(protection, target, this.#rootNamespace) !== undefined;
  }

  /** Has only the PeerAuthentications that select the target. */
  #modesAt(target: PolicyTarget): PeerAuthentications {
    const policies = this.protectionsOf(target).filter(({ is }) => is === "mTLS");
    const rules = policies as unknown as Sources["PeerAuthentication"];
    return new PeerAuthentications(rules, this.#rootNamespace, new ProblemList(this.work));
  }

  /** Undefined at a listener, to which PeerAuthentications do not apply. */
  mtlsAt(entry: EntryPoint, port = entry.port) {
    const { workload, server } = entry;
    if (server !== undefined) return undefined;
    if (entry.port === DYNAMIC)
      return this.#modesAt(workload).modeOf(workload.namespace, workload.labels, port);
    const deps = { peerAuthentications: this.#modesAt(workload), problems: new ProblemList() };
    return declaredPortMtls(workload, port, deps).mtls;
  }

  /** The entry point's port, and those of its dynamic ports that have a mode of their own. */
  mtlsPortsOf(entry: EntryPoint): number[] {
    if (entry.port !== DYNAMIC) return [entry.port];
    const { namespace, labels, backs } = entry.workload;
    const [ranges, declared] = [rangesOf(entry), new Set(backs.flatMap(({ ports }) => ports))];
    const named = Object.keys(this.#modesAt(entry.workload).resolveAll(namespace, labels)).map(
      Number,
    );
    return [DYNAMIC, ...named.filter((port) => isInRanges(ranges, port) && !declared.has(port))];
  }

  get isStrictByDefault(): boolean {
    const namespace = this.#rootNamespace;
    return this.#modesAt({ namespace, labels: {} }).modeOf(namespace, {}, 0) === "strict";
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
    // Without HTTP, an ALLOW rule that needs it never matches. Other rules match without those parts.
    const sets = protection.rules().flatMap((rule) => {
      if (!isOpaque(entry)) return rule;
      if (protection.is === "ALLOW") return rule.flat().some(needsHttp) ? [] : rule;
      return rule.map((set) => set.filter((clause) => !needsHttp(clause)));
    });
    return within(requests.isPlaintext ? withoutIdentity(sets) : sets, known, this.work);
  }

  /** The requests that the ALLOW policies admit. Undefined: none applies. */
  admitted(protections: readonly Protection[], entry: EntryPoint, requests?: Requests) {
    const all = protections.filter(({ is }) => is === "ALLOW");
    // See otherReadings(). At a shared port, a client can name the service that admits it.
    const ofWorkload = all.filter(({ spec }) => spec.targetRefs === undefined);
    const policies = entry.port === DYNAMIC && ofWorkload.length > 0 ? ofWorkload : all;
    if (policies.length === 0) return undefined;
    return policies.flatMap((policy) =>
      this.matchedBy(policy, entry, requests).map((set) => [...set, ...(policy.context ?? [])]),
    );
  }

  /** True if ALLOW policies apply, and none of their rules admits all these requests. */
  isRestricted(
    protections: readonly Protection[],
    entry: EntryPoint,
    requests?: Requests,
  ): boolean {
    return this.admitted(protections, entry, requests)?.every((set) => set.length > 0) === true;
  }
}

const NO_HOSTS = new HostResolver([]);
const GATEWAYS = "gateways";

interface Selectable extends Pick<PolicyTarget, "namespace" | "labels"> {
  readonly backs?: readonly { readonly name: string }[] | undefined;
  readonly isGateway?: boolean | undefined;
}

const deriveFrom = memo(({ sources }: DeclaredMesh, base: readonly ResourceDocument[]) => {
  // A group's own declaration has no hosts, and yields to the Workload of its members.
  const ordered = [...sources.Workload, ...sources.Workload.filter(({ spec }) => spec.hosts[0])];
  const tasks = base.filter(({ kind }) => kind === "TaskWorkload");
  const ServiceEntry = sources.ServiceEntry.filter(({ spec }) => spec.workloadSelector);
  return {
    declarations: new Map(ordered.map((rule) => [rule.title, rule])),
    gateways: sources.Workload.flatMap(({ title, spec }) => (spec.process.agent ? title : [])),
    copiedLabels: new Set(tasks.flatMap((one) => readTaskWorkload(one).copyLabels ?? [])),
    clients: new Set(declaredAccounts(base).flatMap((one) => [one, one.split("/")[0] ?? ""])),
    sources: { ...sources, ServiceEntry },
  };
});

const withRouting = memo(({ documents }: DeclaredMesh, routing: readonly ResourceDocument[]) =>
  sortSources([...new Set([...documents, ...routing])], new ProblemList()),
);

const withTls = filterer((rule: ResourceDocument) => setsTls({ spec: readDestinationRule(rule) }));

const isProtecting = ({ kind }: ResourceDocument): boolean => RANKS.has(kind);
const protectingIn = filterer(isProtecting);

const bySelectorKey = indexer((document: ResourceDocument) => {
  const {
    kind,
    metadata: { namespace },
    spec,
  } = document;
  const { workloadSelector } = spec as { readonly workloadSelector?: { readonly labels?: Labels } };
  if (kind === "ServiceEntry" && workloadSelector === undefined) return [];
  const selector = { matchLabels: workloadSelector?.labels };
  return new Set(selectorKeysOf({ namespace, spec: { selector, ...(spec as Policy["spec"]) } }));
});

/** The titles of the Workloads, by keysOf(). */
const indexWorkloads = memo((declarations: MeshCoverage["declarations"], rootNamespace: string) => {
  const titles = new Map<string, string[]>();
  for (const [title, { namespace, labels, spec }] of declarations) {
    const target = { namespace, labels, backs: spec.services, isGateway: spec.process.agent };
    for (const key of keysOf(target, rootNamespace)) addTo(titles, key, title);
  }
  return titles;
});

/** The keys of all selectors and targets that may match. See selectorKeysOf(). */
function keysOf(
  { namespace, labels, backs = [], isGateway }: Selectable,
  rootNamespace: string,
): string[] {
  const parts = ["", ...Object.entries(labels).map((pair) => pair.join("="))];
  return [
    ...[namespace, rootNamespace].flatMap((owner) => parts.map((part) => `${owner} ${part}`)),
    ...backs.map(({ name }) => `${namespace} ${name}`),
    ...(isGateway ? [GATEWAYS] : []),
  ];
}

/** The keys of an index. A workload that the policy selects has at least one of them. */
function selectorKeysOf({ namespace, spec: { selector, targetRefs } }: Policy): string[] {
  const [pair = []] = Object.entries(selector?.matchLabels ?? {});
  return (
    targetRefs?.map(({ kind, name }) => {
      if (kind?.startsWith("Gateway")) return GATEWAYS;
      return `${namespace} ${kind === "Service" ? name : ""}`;
    }) ?? [`${namespace} ${pair.join("=")}`]
  );
}

export const allAt = ({ host }: Pick<EntryPoint, "host">): Requests => ({ host, path: ANY_PATH });

const setting = (attribute: string, value: unknown, isNegated = false): Clause[] =>
  value ? [{ attribute, patterns: [JSON.stringify(value)], isNegated }] : [];

function protectionsIn(sources: Sources): Protection[] {
  const rules = () => [[[]]];
  const providers = sources.MeshConfig[0]?.spec.extensionProviders ?? [];
  const selecting = (labels: Labels | undefined) => ({ selector: { matchLabels: labels } });
  const filter = (
    policy: Policy & { readonly title: string },
    needsParsing?: boolean,
  ): Protection => ({
    ...policy,
    is: "filter",
    rules,
    needsParsing,
    accessCode: accessCodeOf(policy.spec),
  });
  return [
    ...sources.AuthorizationPolicy.flatMap((policy): Protection | never[] => {
      const { action = "ALLOW", provider } = policy.spec;
      if (action === "AUDIT" || isDryRun(policy.annotations)) return [];
      const named = provider && providers.find(({ name }) => name === provider.name);
      const context = [
        ...setting(EXPIRES, policy.annotations?.[EXPIRES]),
        ...setting("provider", provider?.name),
        ...setting(
          "failOpen",
          (named?.envoyExtAuthzGrpc ?? named?.envoyExtAuthzHttp)?.failOpen,
          true,
        ),
      ];
      const own = lazyRules(policy.spec.rules ?? [], policy.namespace, action === "ALLOW");
      return { ...policy, is: action, rules: own, context };
    }),
    ...sources.OIDCAuthentication.map((policy): Protection => {
      const { to, issuer, allowBearerTokens, allowUnverifiedEmail } = policy.spec;
      return {
        ...policy,
        is: "login",
        rules: lazyRules([{ to }], policy.namespace),
        context: [...setting("issuer", issuer), ...setting("email", allowUnverifiedEmail, true)],
        allowsBearerTokens: allowBearerTokens,
        issuers: [issuer],
      };
    }),
    ...sources.PeerAuthentication.map((policy): Protection => ({ ...policy, is: "mTLS", rules })),
    ...sources.RequestAuthentication.map((policy): Protection => {
      const all = (policy.spec.jwtRules ?? []).map((rule) => compileTokenRule(rule, "", ""));
      const issuers = all.flatMap(({ issuer, keys, audiences = ["*"] }) => {
        const source = JSON.stringify([issuer, keys.is === "url" ? keys.url : keys.keySet]);
        return audiences.map((audience) => source + audience);
      });
      const tokenLocations = all.flatMap(({ from }) => from.map((one) => JSON.stringify(one)));
      const requiresToken = all.some(({ isRequired }) => isRequired);
      return { ...policy, is: "filter", rules, issuers, tokenLocations, requiresToken };
    }),
    ...sources.BodyLimit.map((policy) => filter(policy, true)),
    ...sources.RateLimit.map((policy) =>
      filter(policy, policy.spec.limits?.some((one) => !one.outbound) ?? true),
    ),
    ...sources.TrafficExtension.map((policy) =>
      filter(policy, policy.spec.match?.some(({ mode }) => mode !== "CLIENT") ?? true),
    ),
    ...sources.EnvoyFilter.map((policy) => {
      const { workloadSelector, configPatches = [] } = policy.spec;
      const isInbound = configPatches.some(
        ({ match }) => !/OUTBOUND|GATEWAY/.test(JSON.stringify(match ?? "")),
      );
      return filter(
        { ...policy, spec: { ...policy.spec, ...selecting(workloadSelector?.labels) } },
        isInbound,
      );
    }),
    ...sources.Sidecar.map((sidecar): Protection => {
      const spec = selecting(sidecar.spec.workloadSelector?.labels);
      return { ...sidecar, spec, is: "ports", rules, sidecar };
    }),
    ...sources.ServiceEntry.flatMap((entry): Protection | never[] => {
      const labels = entry.spec.workloadSelector?.labels;
      return labels ? { ...entry, spec: selecting(labels), is: "ports", rules } : [];
    }),
  ];
}

/** A plug-in's phase, or an EnvoyFilter's class or the filter beside it, tells that it decides access. */
function accessCodeOf(spec: object): string | undefined {
  const text = JSON.stringify({ ...spec, selector: 0, workloadSelector: 0, targetRefs: 0 });
  return /"AUTH[NZ]"|_auth[nz]"|\.rbac"/.test(text) ? text : undefined;
}

/** Most changes read the rules of only a few policies. */
function lazyRules(
  given: readonly Parameters<typeof requestSetsOf>[0][],
  namespace: string,
  isAllow = false,
): Protection["rules"] {
  let rules: ReturnType<Protection["rules"]> | undefined;
  return () => {
    rules ??= given.map((rule) => requestSetsOf(rule, { namespace, isAllow }));
    return rules;
  };
}
