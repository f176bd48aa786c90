// Builds what each host receives from the mesh's state: config units, addressed by the SHA-256 of
// their canonical JSON and scoped to the hosts that need them. Units are cached between versions,
// so only changed ones are serialized and hashed.

import { isKind, KINDS, kindOf } from "#agent/api/kinds.ts";
import { canonicalJson, readAuthorizationPolicy, readWorkload } from "#agent/api/resource.ts";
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
import { isSameJson } from "#agent/base/same-json.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import type { Steps } from "#agent/io/slices.ts";
import type { Capabilities } from "#agent/policy/fail-closed/document-reader.ts";
import type { CatalogView } from "#registry/catalog/catalog.ts";
import { diffRows } from "#registry/catalog/diff-rows.ts";
import type { Overlay } from "#registry/pending/overlay.ts";
import type { HostRecord, MeshState, Position } from "#registry/store/store.ts";
import { backing, baseOf, documentsOf, isRouting, labelled, ofKind } from "./document-index.ts";
import { dynamicEndpoints } from "./dynamic-ports.ts";
import {
  challengeOf,
  clientTlsSettings,
  credentialsByHost,
  gatewayIdentities,
  type NeededSecret,
  orderOf,
  secretOf,
} from "./gateway-secrets.ts";
import { type FailClosedUnit, HostCapabilities } from "./host-capabilities.ts";
import { HostView, Segment, SharedSegments } from "./host-view.ts";
import { fewChangedRows, filterer, indexer, type Lookup, mapper, memo } from "./incremental.ts";
import { EMPTY_MESH_INDEX, MeshIndex } from "./mesh-index.ts";
import { HostNetworks, networkGateways, partnerGateways } from "./network-gateways.ts";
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

/** The keys of a version's units by scope. Those for all hosts have a second one, unless they route. */
const EVERY_HOST = "*";
const NO_ROUTING = "-";
const namespaceKey = (namespace: string): string => `in ${namespace}`;
const hostKey = (host: string): string => `on ${host}`;

const byScope = indexer(({ scope, resource }: ScopedUnit) => {
  if (scope.is === "hosts") return Array.from(scope.hosts, hostKey);
  if (scope.is === "namespace") return [namespaceKey(scope.namespace)];
  return resource && !isRouting(resource) ? [EVERY_HOST, NO_ROUTING] : [EVERY_HOST];
});

/** Data shared by all hosts with the same capabilities, in all versions. */
interface Forms {
  formOf(scoped: ScopedUnit): FailClosedUnit | undefined;
  /** The units that have a fail-closed form. Nearly always there are none. */
  closedIn(units: readonly ScopedUnit[]): readonly ScopedUnit[];
  /** By their units, and then by their key and the providers that they hide. */
  readonly segments: WeakMap<readonly ScopedUnit[], Map<string, Segment>>;
}
const formsByCapabilities = new WeakMap<Capabilities, Forms>();
const firstSegments = new WeakMap<Segment, SharedSegments>();

/** By MeshConfig: its providers with secrets, and the units whose resources name each. */
const providerUsers = new WeakMap<
  ResourceDocument,
  { name: string; usersIn: Forms["closedIn"] }[]
>();

interface PublicationParts {
  readonly factsOf: () => MeshIndex;
  readonly forms: HostCapabilities;
  readonly secretsOf: () => ReadonlyMap<string, readonly NeededSecret[]>;
  readonly networks: HostNetworks;
  readonly overlay: Overlay<Publication> | undefined;
  readonly settings: DerivedSettings;
  readonly resources: Documents;
}

type DerivedSettings = Pick<
  MeshSettings,
  "networkGateways" | "partnerGateways" | "dynamicEndpoints"
>;
type Documents = readonly ResourceDocument[];

/** All config units of one version, ready to be scoped to a host. `factsOf` is evaluated lazily. */
export class Publication {
  readonly position: Position;
  /** All joined hosts. */
  readonly hosts: readonly HostRecord[];
  readonly networks: HostNetworks;
  readonly settings: DerivedSettings;
  readonly resources: Documents;
  /** Present while changes are pending. The units then include them all. */
  readonly overlay: Overlay<Publication> | undefined;
  readonly #units: readonly ScopedUnit[];
  readonly #namespacesOf: ReadonlyMap<string, ReadonlySet<string>>;
  readonly #factsOf: () => MeshIndex;
  #facts: MeshIndex | undefined;
  readonly #forms: HostCapabilities;
  readonly #secretsOf: () => ReadonlyMap<string, readonly NeededSecret[]>;
  #secrets: ReadonlyMap<string, readonly NeededSecret[]> | undefined;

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
      settings = {},
      resources = documentsIn(units),
    }: Partial<PublicationParts> = {},
  ) {
    this.settings = settings;
    this.resources = resources;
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

  /** The host's stored documents, without the kinds that apply to services. */
  withoutRoutingFor(host: string): ResourceDocument[] {
    return [...cachedDocumentsIn(this.#scoped(NO_ROUTING)), ...documentsIn(this.#scopedTo(host))];
  }

  /** The same array until a unit of this host alone changes. */
  workloadsOn(host: string): readonly ResourceDocument[] {
    const own = this.#scoped(hostKey(host));
    return workloadLists.getOrInsertComputed(own, () =>
      documentsIn(own).filter(({ kind }) => kind === "Workload"),
    );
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
    const { gone: theirs, added: mine } =
      fewChangedRows(other.#units, this.#units) ?? diffRows(other.#units, this.#units);
    const left = new Map(theirs.map((scoped) => [scoped.unit.hash, scoped]));
    return [...mine.filter(({ unit }) => !left.delete(unit.hash)), ...left.values()];
  }

  viewFor(host: string): HostView {
    const forms = this.#formsOf(host);
    const unused = this.#unusedProviders(host);
    const asHidden = ({ unit, resource }: SentUnit): ConfigUnit =>
      unused.length > 0 && resource?.kind === "MeshConfig"
        ? unitOf({
            is: "resource",
            resource: hidingProviders(resource, (name) => unused.includes(name)),
          })
        : unit;
    const segmentOf = (key: string, units = this.#scoped(key)): Segment =>
      forms.segments
        .getOrInsertComputed(units, () => new Map())
        .getOrInsertComputed(
          key === EVERY_HOST ? JSON.stringify(unused) : key,
          () => new Segment(key, this.#asSent(units, forms).map(asHidden)),
        );
    const first = segmentOf(EVERY_HOST);
    let common = firstSegments.getOrInsertComputed(first, () => new SharedSegments(first));
    for (const key of this.#namespaceKeys(host)) common = common.followedBy(segmentOf(key));
    const view = new HostView(common, segmentOf("own", this.#scoped(hostKey(host))));
    return this.overlay?.viewFor(host, view) ?? view;
  }

  /** The host's units in manifest order. */
  unitsFor(host: string): ConfigUnit[] {
    return this.viewFor(host).units;
  }

  /** The host's documents as sent, with fail-closed forms substituted. */
  resourcesFor(host: string): ResourceDocument[] {
    const units = [...this.#scoped(EVERY_HOST), ...this.#scopedTo(host)];
    return documentsIn(this.#asSent(units, this.#formsOf(host)));
  }

  /** The host's documents as stored, independent of the capabilities that it reports. */
  documentsFor(host: string): ResourceDocument[] {
    return [...cachedDocumentsIn(this.#scoped(EVERY_HOST)), ...documentsIn(this.#scopedTo(host))];
  }

  /** The resources that the host cannot fully enforce, and receives in fail-closed form. */
  failClosedAt(host: string): FailClosedResource[] {
    const namespaces = this.#namespacesOf.get(host);
    const { closedIn, formOf } = this.#formsOf(host);
    return closedIn(this.#units).flatMap((scoped) =>
      concerns(scoped.scope, host, namespaces) ? (formOf(scoped)?.part ?? []) : [],
    );
  }

  /** The providers with secrets that no resource of the host names. */
  #unusedProviders(host: string): string[] {
    const providers = meshConfigsIn(this.#scoped(NO_ROUTING)).flatMap(({ resource: config }) =>
      providerUsers.getOrInsertComputed(config as ResourceDocument, (document) =>
        providersWithSecrets(document).map((name) => ({
          name,
          usersIn: filterer(
            ({ resource }: ScopedUnit) => resource !== undefined && mayName(resource, name),
          ),
        })),
      ),
    );
    const isHere = ({ scope, resource }: ScopedUnit) =>
      resource &&
      concerns(scope, host, this.#namespacesOf.get(host)) &&
      maySelect(resource, this.workloadsOn(host));
    return providers.flatMap(({ name, usersIn }) =>
      usersIn(this.#units).some(isHere) ? [] : name,
    );
  }

  /** Of the host's namespaces that have units, sorted. */
  #namespaceKeys(host: string): string[] {
    const keys = Array.from(this.#namespacesOf.get(host) ?? [], namespaceKey);
    return keys.filter((key) => this.#scoped(key).length > 0).sort();
  }

  #scopedTo(host: string): ScopedUnit[] {
    return [...this.#namespaceKeys(host), hostKey(host)].flatMap(this.#scoped);
  }

  get #scoped(): Lookup<ScopedUnit> {
    return byScope(this.#units);
  }

  #formsOf(host: string): Forms {
    return formsOf(this.#forms, this.#forms.capabilitiesOf(host));
  }

  #asSent(units: readonly ScopedUnit[], { closedIn, formOf }: Forms): readonly SentUnit[] {
    if (closedIn(this.#units).length === 0) return units;
    return units.flatMap((scoped) => {
      const form = formOf(scoped);
      return form === undefined ? scoped : (form.sent ?? []);
    });
  }
}

const formsOf = (all: HostCapabilities, capabilities: Capabilities): Forms =>
  formsByCapabilities.getOrInsertComputed(capabilities, () => {
    const formOf = ({ unit, resource }: ScopedUnit) =>
      resource && all.failClosedUnit(unit, resource, capabilities);
    const closedIn = filterer((scoped: ScopedUnit) => formOf(scoped) !== undefined);
    return { formOf, closedIn, segments: new WeakMap() };
  });

type SentUnit = Pick<ScopedUnit, "unit" | "resource">;

const documentsIn = (units: readonly SentUnit[]): ResourceDocument[] =>
  units.map(({ resource }) => resource).filter((one) => one !== undefined);

const documentLists = new WeakMap<readonly ScopedUnit[], readonly ResourceDocument[]>();
const workloadLists = new WeakMap<readonly ScopedUnit[], readonly ResourceDocument[]>();
const cachedDocumentsIn = (units: readonly ScopedUnit[]) =>
  documentLists.getOrInsertComputed(units, documentsIn);
const meshConfigsIn = filterer(({ resource }: ScopedUnit) => resource?.kind === "MeshConfig");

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
    const { epoch, version, hosts } = state;
    const documents = documentsOf(state.resources);
    const base = this.#ofBase(baseOf(documents), hosts, state.tasks, mesh);
    const ofDocuments = this.#documentMapper(ofKind(documents, "Workload"), mesh)(documents);
    const units = [base.ofSettings].concat(ofDocuments, base.ofHosts, this.#ofCatalog(catalog));
    return new Publication({ epoch, version }, units, base.namespaces, hosts, {
      factsOf: () => new MeshIndex(state, catalog, mesh.trustDomain),
      forms: this.#forms,
      secretsOf: () =>
        secretsByHost(
          baseOf(documents),
          withCredentials(ofKind(documents, "DestinationRule")),
          ofKind(documents, "OIDCAuthentication"),
          hosts,
          state.secrets,
        ),
      networks: base.networks,
      overlay,
      settings: base.settings,
      resources: documents,
    });
  }

  /** Does the costly part of publish() for a large change ahead, and yields after each unit. */
  *prepare(state: MeshState, catalog: CatalogView, mesh: MeshSettings): Steps<void> {
    const documents = documentsOf(state.resources);
    const workloads = ofKind(documents, "Workload");
    const builds = this.#forms.inUse.map((capabilities) => formsOf(this.#forms, capabilities));
    for (const document of documents) {
      const scoped = this.#ofDocument(document, workloads, mesh);
      for (const { formOf } of builds) formOf(scoped);
      yield;
    }
    for (const service of catalog.services) yield void this.#ofService(service, catalog);
  }

  readonly #ofBase = memo(
    (base: Documents, hosts: MeshState["hosts"], tasks: MeshState["tasks"], mesh: MeshSettings) => {
      const state = { resources: rowsOf(base), hosts, tasks: tasks ?? [] };
      const gateways = gatewayIdentities(state, mesh.trustDomain);
      const between = networkGateways(state);
      const toPartners = partnerGateways(state, "own");
      const dynamic = dynamicEndpoints(state);
      const sent = {
        ...mesh,
        ...(gateways.length === 0 ? {} : { gateways }),
        ...(between.length === 0 ? {} : { networkGateways: between }),
        ...(toPartners.length === 0 ? {} : { partnerGateways: toPartners }),
        ...(dynamic.length === 0 ? {} : { dynamicEndpoints: dynamic }),
      };
      const ofSettings: ScopedUnit = {
        unit: unitOf({ is: "mesh", mesh: sent }),
        scope: ALL,
        isSettings: true,
      };
      const ofHost = (name: string, body: UnitBody): ScopedUnit => ({
        unit: unitOf(body),
        scope: { is: "hosts", hosts: new Set([name]) },
      });
      const ofHosts = [
        ...hosts.flatMap(({ name, drained }) =>
          drained ? ofHost(name, { is: "drain", drained }) : [],
        ),
        ...Array.from(taskHosts(state, this.#cgroupRoots), ([name, taskHost]) =>
          ofHost(name, { is: "tasks", taskHost }),
        ),
      ];
      return {
        settings: {
          networkGateways: between,
          partnerGateways: toPartners,
          dynamicEndpoints: dynamic,
        },
        ofSettings,
        ofHosts,
        namespaces: namespacesOf(state),
        networks: new HostNetworks(state, between),
      };
    },
  );

  readonly #ofCatalog = memo((catalog: CatalogView): readonly ScopedUnit[] => {
    const { released, services, endpoints } = catalog;
    const units: ScopedUnit[] = [];
    if (released) units.push({ unit: unitOf({ is: "released", released }), scope: ALL });
    for (const service of services) {
      const made = this.#ofService(service, catalog);
      units.push(made.ofService);
      for (const unit of made.ofEndpoints) units.push(unit);
    }
    if (this.#ofServices.size > services.length)
      this.#ofServices = new Map([...this.#ofServices].filter(([host]) => endpoints.has(host)));
    return units;
  });

  readonly #documentMapper = memo((workloads: Documents, mesh: MeshSettings) =>
    mapper((document: ResourceDocument) => this.#ofDocument(document, workloads, mesh)),
  );

  #ofDocument(
    resource: ResourceDocument,
    workloads: Documents,
    { rootNamespace }: MeshSettings,
  ): ScopedUnit {
    const known = this.#ofDocuments.get(resource);
    if (known !== undefined && resource.kind !== "AuthorizationPolicy") return known;
    const scope = scopeOf(resource, rootNamespace, workloads);
    if (known !== undefined && isSameScope(known.scope, scope)) return known;
    const scoped = { unit: known?.unit ?? unitOf({ is: "resource", resource }), scope, resource };
    this.#ofDocuments.set(resource, scoped);
    return scoped;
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

const rowsOf = (documents: Documents) => documents.map((document) => ({ document, revision: 0 }));

const withCredentials = filterer((rule: ResourceDocument) =>
  clientTlsSettings(rule).some(({ credentialName }) => credentialName !== undefined),
);

const secretsByHost = memo(
  (
    base: Documents,
    rules: Documents,
    logins: Documents,
    hosts: MeshState["hosts"],
    secrets: MeshState["secrets"],
  ) => neededSecrets({ resources: rowsOf([...base, ...rules, ...logins]), hosts, secrets }),
);

function neededSecrets(
  state: Pick<MeshState, "resources" | "hosts" | "secrets">,
): ReadonlyMap<string, readonly NeededSecret[]> {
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
export function scopeOf(
  document: ResourceDocument,
  rootNamespace: string,
  workloads: Documents = [],
): Scope {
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
      if (isForAll) return ALL;
      const hosts = new Set(
        selectedBy(document, workloads).flatMap((one) => readWorkload(one).hosts),
      );
      return hosts.size > 0 ? { is: "hosts", hosts } : { is: "namespace", namespace };
    }
    case "all":
      return { is: "all" };
  }
}

/**
 * The Workloads of an AuthorizationPolicy's namespace that it selects or targets. Empty if that does not
 * narrow its hosts. Each host of its namespace validates the provider of a CUSTOM policy.
 */
function selectedBy(document: ResourceDocument, workloads: Documents): Documents {
  if (document.kind !== "AuthorizationPolicy") return [];
  const { namespace } = document.metadata;
  const { selector, targetRefs, provider } = readAuthorizationPolicy(document);
  if (provider !== undefined || targetRefs?.some(({ kind }) => kind !== "Service")) return [];
  return (
    targetRefs?.flatMap(({ name }) => backing(workloads, namespace, name)) ??
    labelled(workloads, namespace, selector?.matchLabels ?? {})
  );
}

const isSameScope = (a: Scope, b: Scope): boolean =>
  a.is === "hosts" && b.is === "hosts"
    ? a.hosts.size === b.hosts.size && a.hosts.isSubsetOf(b.hosts)
    : a.is === b.is;

function namespacesOf(state: Pick<MeshState, "resources">): Map<string, Set<string>> {
  const found = new Map<string, Set<string>>();
  for (const { document } of state.resources) {
    if (document.kind !== "Workload") continue;
    for (const host of readWorkload(document).hosts) {
      found.getOrInsert(host, new Set()).add(document.metadata.namespace);
    }
  }
  return found;
}
