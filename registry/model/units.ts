// Builds what each host receives from the mesh's state: config units, addressed by the SHA-256 of
// their canonical JSON and scoped to the hosts that need them. Units are cached between versions,
// so only changed ones are serialized and hashed.
import { isKind, KINDS, kindOf } from "#agent/api/kinds.ts";
import { canonicalJson, readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { AuthorizationPolicySpec } from "#agent/api/security/security.ts";
import type {
  CatalogEndpoint,
  CatalogService,
  ConfigUnit,
  FailClosedResource,
  MeshSettings,
  UnitBody,
} from "#agent/api/session/session.ts";
import { addTo } from "#agent/base/add-to.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import type { Capabilities } from "#agent/policy/fail-closed/document-reader.ts";
import type { CatalogView } from "#registry/catalog/catalog.ts";
import { diffRows } from "#registry/catalog/diff-rows.ts";
import type { Overlay } from "#registry/pending/overlay.ts";
import type { HostRecord, MeshState, Position } from "#registry/store/store.ts";
import { dynamicEndpoints } from "./dynamic-ports.ts";
import {
  challengeOf,
  credentialsByHost,
  gatewayIdentities,
  type NeededSecret,
  orderOf,
  secretOf,
} from "./gateway-secrets.ts";
import { type FailClosedUnit, HostCapabilities } from "./host-capabilities.ts";
import { HostView, Segment, SharedSegments } from "./host-view.ts";
import { EMPTY_MESH_INDEX, MeshIndex } from "./mesh-index.ts";
import { HostNetworks, networkGateways } from "./network-gateways.ts";
import { servedOidcPolicies } from "./oidc-secrets.ts";
import { hidingProviders, mayName, maySelect, providersWithSecrets } from "./provider-secrets.ts";
import { type CgroupRoots, taskHosts } from "./task-hosts.ts";

/**
 * The hosts that receive a unit. Scoping means least privilege and less data: other hosts never
 * learn that the unit exists.
 */
type Scope =
  | { readonly is: "all" }
  | { readonly is: "hosts"; readonly hosts: ReadonlySet<string> }
  /** Hosts with a workload in the namespace. */
  | { readonly is: "namespace"; readonly namespace: string };

export interface ScopedUnit {
  readonly unit: ConfigUnit;
  readonly scope: Scope;
  readonly resource?: ResourceDocument;
  /** The host of the service that the unit describes, or whose endpoints it lists. */
  readonly service?: string;
  /** The endpoints that the unit lists. */
  readonly endpoints?: readonly CatalogEndpoint[];
  /** The unit holds the mesh's settings. */
  readonly isSettings?: true;
}

/** A version's units by scope, each list in the version's order. */
interface Scopes {
  readonly all: readonly ScopedUnit[];
  readonly byNamespace: ReadonlyMap<string, readonly ScopedUnit[]>;
  readonly byHost: ReadonlyMap<string, readonly ScopedUnit[]>;
}

/** Data shared by all hosts with the same capabilities. */
interface Forms {
  readonly closed: ReadonlyMap<ScopedUnit, FailClosedUnit>;
  readonly segments: Map<string, Segment>;
  /** By the providers that they hide, and the namespaces that they cover. */
  readonly shared: Map<string, SharedSegments>;
}

interface PublicationParts {
  readonly factsOf: () => MeshIndex;
  readonly forms: HostCapabilities;
  readonly secretsOf: () => ReadonlyMap<string, readonly NeededSecret[]>;
  readonly networks: HostNetworks;
  readonly overlay: Overlay<Publication> | undefined;
}

/** All config units of one version, ready to be scoped to a host. `factsOf` is evaluated lazily. */
export class Publication {
  readonly position: Position;
  /** All joined hosts. */
  readonly hosts: readonly HostRecord[];
  readonly networks: HostNetworks;
  /** Present while changes are pending. The units then include them all. */
  readonly overlay: Overlay<Publication> | undefined;
  readonly #units: readonly ScopedUnit[];
  readonly #namespacesOf: ReadonlyMap<string, ReadonlySet<string>>;
  readonly #factsOf: () => MeshIndex;
  #facts: MeshIndex | undefined;
  readonly #forms: HostCapabilities;
  readonly #secretsOf: () => ReadonlyMap<string, readonly NeededSecret[]>;
  #secrets: ReadonlyMap<string, readonly NeededSecret[]> | undefined;
  readonly #byCapabilities = new WeakMap<Capabilities, Forms>();
  #scopes: Scopes | undefined;
  #providerUsers: readonly { name: string; users: readonly ScopedUnit[] }[] | undefined;
  #resources: readonly ResourceDocument[] | undefined;
  #sharedDocuments: readonly ResourceDocument[] | undefined;

  constructor(
    position: Position,
    units: readonly ScopedUnit[],
    namespacesOf: ReadonlyMap<string, ReadonlySet<string>>,
    hosts: readonly HostRecord[] = [],
    {
      factsOf = () => EMPTY_MESH_INDEX,
      forms = new HostCapabilities(),
      secretsOf = () => new Map(),
      networks = new HostNetworks(),
      overlay,
    }: Partial<PublicationParts> = {},
  ) {
    this.networks = networks;
    this.overlay = overlay;
    this.#secretsOf = secretsOf;
    this.position = position;
    this.hosts = hosts;
    this.#units = units;
    this.#namespacesOf = namespacesOf;
    this.#factsOf = factsOf;
    this.#forms = forms;
  }

  /** This version without the pending changes that no host runs yet. */
  get inEffect(): Publication {
    return this.overlay?.withOnly(({ record }) => record.phase !== "preparing") ?? this;
  }

  get facts(): MeshIndex {
    this.#facts ??= this.inEffect.#factsOf();
    return this.#facts;
  }

  get unitCount(): number {
    return this.#units.length;
  }

  /** The secrets that the host's agent needs for the Gateways it serves. */
  secretsFor(host: string): readonly NeededSecret[] {
    this.#secrets ??= this.#secretsOf();
    const own = this.overlay?.runningOn([host])?.secretsFor(host) ?? this.#secrets.get(host) ?? [];
    if (this.overlay === undefined) return own;
    // A host that reverts without a server needs the stored configuration's secrets too.
    const both = [...this.overlay.stored.secretsFor(host), ...own];
    both.sort((a, b) => Number(a.part === "all") - Number(b.part === "all"));
    return [
      ...new Map(
        both.map((needed) => [`${needed.secret.name} ${needed.oidcPolicy}`, needed]),
      ).values(),
    ];
  }

  get resources(): readonly ResourceDocument[] {
    this.#resources ??= documentsIn(this.#units);
    return this.#resources;
  }

  /** The stored documents that every host receives. */
  get sharedDocuments(): readonly ResourceDocument[] {
    this.#sharedDocuments ??= documentsIn(this.#scoped.all);
    return this.#sharedDocuments;
  }

  /** The other stored documents that this host receives. */
  scopedDocumentsFor(host: string): ResourceDocument[] {
    return documentsIn(this.#scopedTo(host));
  }

  workloadsOn(host: string): ResourceDocument[] {
    return documentsIn(this.#scoped.byHost.get(host) ?? []);
  }

  /** Whether any host runs a Workload of the namespace. */
  runs(namespace: string): boolean {
    return this.#namespacesOf.values().some((namespaces) => namespaces.has(namespace));
  }

  has(unit: ScopedUnit): boolean {
    return this.#units.includes(unit);
  }

  /** The units that only one of the two versions has. */
  differenceTo(other: Publication): ScopedUnit[] {
    const { gone: theirs, added: mine } = diffRows(other.#units, this.#units);
    const left = new Map(theirs.map((scoped) => [scoped.unit.hash, scoped]));
    return [...mine.filter(({ unit }) => !left.delete(unit.hash)), ...left.values()];
  }

  viewFor(host: string): HostView {
    const { closed, segments, shared } = this.#formsOf(host);
    const { all, byNamespace, byHost } = this.#scoped;
    const unused = this.#unusedProviders(host);
    const segmentOf = (key: string, units: readonly ScopedUnit[] = []): Segment =>
      new Segment(
        key,
        asSent(units, closed).map(({ unit, resource }) =>
          resource?.kind === "MeshConfig" && unused.length > 0
            ? unitOf({
                is: "resource",
                resource: hidingProviders(resource, (name) => unused.includes(name)),
              })
            : unit,
        ),
      );
    let path = JSON.stringify(unused);
    let common = shared.get(path) ?? new SharedSegments(segmentOf("*", all));
    shared.set(path, common);
    for (const namespace of this.#namespacesWithUnits(host)) {
      const segment = segments.getOrInsertComputed(namespace, () =>
        segmentOf(namespace, byNamespace.get(namespace)),
      );
      path += `/${namespace}`;
      common = shared.get(path) ?? new SharedSegments(segment, common);
      shared.set(path, common);
    }
    const view = new HostView(common, segmentOf("/own", byHost.get(host)));
    return this.overlay?.viewFor(host, view) ?? view;
  }

  /** The host's units in manifest order. */
  unitsFor(host: string): ConfigUnit[] {
    return this.viewFor(host).units;
  }

  /** The host's documents as sent, with fail-closed forms substituted. */
  resourcesFor(host: string): ResourceDocument[] {
    const units = [...this.#scoped.all, ...this.#scopedTo(host)];
    return documentsIn(asSent(units, this.#formsOf(host).closed));
  }

  /** The host's documents as stored, independent of the capabilities that it reports. */
  documentsFor(host: string): ResourceDocument[] {
    return [...this.sharedDocuments, ...this.scopedDocumentsFor(host)];
  }

  /** The resources that the host cannot fully enforce, and receives in fail-closed form. */
  failClosedAt(host: string): FailClosedResource[] {
    const namespaces = this.#namespacesOf.get(host);
    return [...this.#formsOf(host).closed].flatMap(([{ scope }, { part }]) =>
      concerns(scope, host, namespaces) ? part : [],
    );
  }

  /** The providers with secrets that no resource of the host names. */
  #unusedProviders(host: string): string[] {
    this.#providerUsers ??= this.sharedDocuments.flatMap(providersWithSecrets).map((name) => ({
      name,
      users: this.#units.filter(({ resource }) => resource && mayName(resource, name)),
    }));
    const isHere = ({ scope, resource }: ScopedUnit) =>
      resource &&
      concerns(scope, host, this.#namespacesOf.get(host)) &&
      maySelect(resource, this.workloadsOn(host));
    return this.#providerUsers.flatMap(({ name, users }) => (users.some(isHere) ? [] : name));
  }

  /** The host's namespaces that have units, sorted. */
  #namespacesWithUnits(host: string): string[] {
    const { byNamespace } = this.#scoped;
    return [...(this.#namespacesOf.get(host) ?? [])].filter((one) => byNamespace.has(one)).sort();
  }

  #scopedTo(host: string): ScopedUnit[] {
    const { byNamespace, byHost } = this.#scoped;
    const ofNamespaces = this.#namespacesWithUnits(host).flatMap(
      (one) => byNamespace.get(one) ?? [],
    );
    return [...ofNamespaces, ...(byHost.get(host) ?? [])];
  }

  get #scoped(): Scopes {
    this.#scopes ??= scopesOf(this.#units);
    return this.#scopes;
  }

  /**
   * Computes the fail-closed forms once for all hosts with the same capabilities. Nearly always
   * there are none.
   */
  #formsOf(host: string): Forms {
    const capabilities = this.#forms.capabilitiesOf(host);
    return this.#byCapabilities.getOrInsertComputed(capabilities, () => {
      const closed = new Map<ScopedUnit, FailClosedUnit>();
      for (const scoped of this.#units) {
        const { unit, resource } = scoped;
        const form = resource && this.#forms.failClosedUnit(unit, resource, capabilities);
        if (form !== undefined) closed.set(scoped, form);
      }
      return { closed, segments: new Map(), shared: new Map() };
    });
  }
}

type SentUnit = Pick<ScopedUnit, "unit" | "resource">;

const documentsIn = (units: readonly SentUnit[]): ResourceDocument[] =>
  units.map(({ resource }) => resource).filter((one) => one !== undefined);

const asSent = (units: readonly ScopedUnit[], closed: Forms["closed"]): readonly SentUnit[] =>
  closed.size === 0
    ? units
    : units.flatMap((scoped) => {
        const form = closed.get(scoped);
        return form === undefined ? scoped : (form.sent ?? []);
      });

function scopesOf(units: readonly ScopedUnit[]): Scopes {
  const all: ScopedUnit[] = [];
  const [byNamespace, byHost] = [new Map<string, ScopedUnit[]>(), new Map<string, ScopedUnit[]>()];
  for (const scoped of units) {
    const { scope } = scoped;
    if (scope.is === "all") all.push(scoped);
    else if (scope.is === "namespace") addTo(byNamespace, scope.namespace, scoped);
    else for (const host of scope.hosts) addTo(byHost, host, scoped);
  }
  return { all, byNamespace, byHost };
}

function concerns(
  scope: Scope,
  host: string,
  namespaces: ReadonlySet<string> | undefined,
): boolean {
  switch (scope.is) {
    case "all":
      return true;
    case "hosts":
      return scope.hosts.has(host);
    case "namespace":
      return namespaces?.has(scope.namespace) ?? false;
  }
}

const ALL: Scope = { is: "all" };

function unitOf(body: UnitBody): ConfigUnit {
  const text = canonicalJson(body);
  return { hash: sha256Hex(text), body: text };
}

/** A service's units as of the last publication. */
interface ServiceUnits {
  readonly service: CatalogService;
  readonly endpoints: readonly CatalogEndpoint[];
  readonly ofService: ScopedUnit;
  readonly ofEndpoints: readonly ScopedUnit[];
}

/**
 * Builds publications. Its caches are keyed by content, so a publication that is never committed
 * cannot affect a later one.
 */
export class UnitBuilder {
  /** Documents are immutable, and the stores return the same object until a document changes. */
  readonly #ofDocuments = new WeakMap<ResourceDocument, ScopedUnit>();
  #ofServices = new Map<string, ServiceUnits>();
  readonly #ofLists = new WeakMap<readonly CatalogEndpoint[], ScopedUnit>();
  readonly #forms: HostCapabilities;
  readonly #cgroupRoots: CgroupRoots;

  constructor(forms: HostCapabilities, cgroupRoots: CgroupRoots = new Map()) {
    this.#cgroupRoots = cgroupRoots;
    this.#forms = forms;
  }

  /** Builds the publication for a state. Pure except for its caches. */
  publish(
    state: MeshState,
    catalog: CatalogView,
    mesh: MeshSettings,
    overlay?: Overlay<Publication>,
  ): Publication {
    const gateways = gatewayIdentities(state, mesh.trustDomain);
    const between = networkGateways(state);
    const dynamic = dynamicEndpoints(state);
    const settings = {
      ...mesh,
      ...(gateways.length === 0 ? {} : { gateways }),
      ...(between.length === 0 ? {} : { networkGateways: between }),
      ...(dynamic.length === 0 ? {} : { dynamicEndpoints: dynamic }),
    };
    const ofMesh = unitOf({ is: "mesh", mesh: settings });
    const units: ScopedUnit[] = [{ unit: ofMesh, scope: ALL, isSettings: true }];
    for (const { document } of state.resources) units.push(this.#ofDocument(document, mesh));
    for (const { name, drained } of state.hosts) {
      if (drained === undefined) continue;
      const scope: Scope = { is: "hosts", hosts: new Set([name]) };
      units.push({ unit: unitOf({ is: "drain", drained }), scope });
    }
    for (const [name, taskHost] of taskHosts(state, this.#cgroupRoots)) {
      const scope: Scope = { is: "hosts", hosts: new Set([name]) };
      units.push({ unit: unitOf({ is: "tasks", taskHost }), scope });
    }
    const { released } = catalog;
    if (released) units.push({ unit: unitOf({ is: "released", released }), scope: ALL });
    for (const service of catalog.services) {
      const made = this.#ofService(service, catalog);
      units.push(made.ofService);
      for (const unit of made.ofEndpoints) units.push(unit);
    }
    if (this.#ofServices.size > catalog.services.length)
      this.#ofServices = new Map(
        [...this.#ofServices].filter(([host]) => catalog.endpoints.has(host)),
      );
    const { epoch, version } = state;
    const facts = () => new MeshIndex(state, catalog, mesh.trustDomain);
    const position = { epoch, version };
    const namespaces = namespacesOf(state);
    const secrets = () => secretsByHost(state);
    return new Publication(position, units, namespaces, state.hosts, {
      factsOf: facts,
      forms: this.#forms,
      secretsOf: secrets,
      networks: new HostNetworks(state, between),
      overlay,
    });
  }

  #ofDocument(resource: ResourceDocument, { rootNamespace }: MeshSettings): ScopedUnit {
    return this.#ofDocuments.getOrInsertComputed(resource, () => {
      const unit = unitOf({ is: "resource", resource });
      return { unit, scope: scopeOf(resource, rootNamespace), resource };
    });
  }

  #ofService(service: CatalogService, catalog: CatalogView): ServiceUnits {
    const { host } = service;
    const endpoints = catalog.endpoints.get(host) ?? [];
    const known = this.#ofServices.get(host);
    if (known?.service === service && known.endpoints === endpoints) return known;
    const isSame = known !== undefined && isSameJson(known.service, service);
    const lists = catalog.shards?.get(host)?.filter((list) => list.length > 0) ?? [endpoints];
    const units = lists.map((list, at) => this.#ofEndpoints(host, list, known?.ofEndpoints[at]));
    const made = {
      service,
      endpoints,
      ofService: isSame
        ? known.ofService
        : { unit: unitOf({ is: "service", service }), scope: ALL, service: host },
      // Two shards can be equal, but a version lists each hash once.
      ofEndpoints: [...new Map(units.map((scoped) => [scoped.unit.hash, scoped])).values()],
    };
    this.#ofServices.set(host, made);
    return made;
  }

  #ofEndpoints(
    service: string,
    endpoints: readonly CatalogEndpoint[],
    last: ScopedUnit | undefined,
  ): ScopedUnit {
    const known = this.#ofLists.get(endpoints);
    if (known?.service === service) return known;
    const scoped =
      last !== undefined && isSameJson(last.endpoints, endpoints)
        ? last
        : { unit: unitOf({ is: "endpoints", service, endpoints }), scope: ALL, service, endpoints };
    this.#ofLists.set(endpoints, scoped);
    return scoped;
  }
}

const challengesOf = (credential: string): string => challengeOf(credential, "");

function secretsByHost(state: MeshState): ReadonlyMap<string, readonly NeededSecret[]> {
  if (state.secrets.length === 0) return new Map();
  const given = [...credentialsByHost(state)].map(([host, needed]) => {
    const wanted = new Map([...needed].map(([name, part]) => [secretOf(name), part]));
    for (const [name, part] of needed) if (part === "all") wanted.set(orderOf(name), part);
    const challenges = [...needed.keys()].map(challengesOf);
    const secrets = state.secrets.flatMap((secret) => {
      const isChallenge = challenges.some((one) => secret.name.startsWith(one));
      const part = isChallenge ? "all" : wanted.get(secret.name);
      return part === undefined ? [] : { secret, part };
    });
    return [host, secrets] as const;
  });
  const byHost = new Map<string, readonly NeededSecret[]>(given);
  for (const { host, policy, credential } of servedOidcPolicies(state)) {
    const secret = state.secrets.find(({ name }) => name === secretOf(credential));
    if (secret !== undefined)
      byHost.set(host, [
        ...(byHost.get(host) ?? []),
        { secret, part: "authorities", oidcPolicy: policy },
      ]);
  }
  return byHost;
}

/**
 * Routes and services go to all hosts. Policies for a workload go only to the hosts on which it can
 * run.
 */
export function scopeOf(document: ResourceDocument, rootNamespace: string): Scope {
  const { namespace } = document.metadata;
  const kind = kindOf(document);
  switch (isKind(kind) ? KINDS[kind].sentTo : "all") {
    case "hosts":
      return { is: "hosts", hosts: new Set(readWorkload(document).hosts) };
    case "none":
      return { is: "hosts", hosts: new Set() };
    case "namespace": {
      const { targetRefs = [] } = document.spec as Pick<AuthorizationPolicySpec, "targetRefs">;
      // Hosts of any namespace may serve a Gateway.
      const isForGateway = targetRefs.some((target) => target.kind === "Gateway");
      const isForAll = namespace === rootNamespace || isForGateway;
      return isForAll ? { is: "all" } : { is: "namespace", namespace };
    }
    case "all":
      return { is: "all" };
  }
}

function namespacesOf(state: MeshState): Map<string, Set<string>> {
  const found = new Map<string, Set<string>>();
  for (const { document } of state.resources) {
    if (document.kind !== "Workload") continue;
    for (const host of readWorkload(document).hosts) {
      found.getOrInsert(host, new Set()).add(document.metadata.namespace);
    }
  }
  return found;
}
