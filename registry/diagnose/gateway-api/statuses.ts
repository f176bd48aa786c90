// Derives the status of Gateway API resources from one version of the mesh and from its hosts'
// sessions and reports (docs/design/gateways.md). Nothing is stored, so a status is never stale and
// causes no new version.
import type { GatewayApiStatus } from "#agent/api/gateway-api/status.ts";
import { kindOf } from "#agent/api/kinds.ts";
import {
  type GatewaysResponse,
  listenerRows,
  listenerTitle,
} from "#agent/api/operator/gateway-view.ts";
import type { HostStatus } from "#agent/api/operator/operator-api.ts";
import { refOf, specOf, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { socketsOf } from "#agent/policy/compile/gateways/gateways.ts";
import { ReferenceGrants } from "#agent/policy/compile/inputs/reference-grants.ts";
import { type Sources, sortSources } from "#agent/policy/compile/inputs/sources.ts";
import { isOwnController, servedGateways, serves } from "#agent/policy/compile/routes/listeners.ts";
import { collectServices } from "#agent/policy/compile/services/services.ts";
import { HostResolver } from "#agent/policy/match/hosts.ts";
import { partIn } from "#registry/changes/mesh-parts.ts";
import { isGateway } from "#registry/changes/rule-references.ts";
import { isPolicy, isRouting } from "#registry/model/document-index.ts";
import { credentialOf } from "#registry/model/gateway-secrets.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import type { MeshState } from "#registry/store/store.ts";
import { conditionOf, Rejections, unclaimed } from "./conditions.ts";
import { type GatewayHost, gatewayStatuses } from "./gateway-status.ts";
import { ROUTE_KINDS, RouteStatuses } from "./route-status.ts";

const KINDS: readonly string[] = [
  "GatewayClass",
  "KubernetesGateway",
  "ListenerSet",
  ...ROUTE_KINDS,
];
export const hasStatus = (document: ResourceDocument): boolean => KINDS.includes(kindOf(document));

/** The part that depends only on the version. */
interface Attachments {
  readonly sources: Sources;
  readonly grants: ReferenceGrants;
  readonly routes: RouteStatuses;
  /** Has the ListenerSets that no Gateway accepts, by their `parentRef`. */
  readonly rejections: Rejections;
  /** The controller of each Gateway and ListenerSet that this mesh does not serve, by title. */
  readonly foreign: ReadonlyMap<string, string>;
}
/** Any reader may ask, so each version's routes are evaluated only once. */
const ATTACHMENTS = new WeakMap<MeshIndex, Attachments>();

/** Returns the statuses of the documents that have one, by refOf(). */
export function statusesOf(
  documents: readonly ResourceDocument[],
  facts: MeshIndex,
  state: Pick<MeshState, "resources" | "secrets">,
  hosts: readonly HostStatus[],
  reports: GatewaysResponse["gateways"],
): Record<string, GatewayApiStatus> {
  const attachments = ATTACHMENTS.getOrInsertComputed(facts, () => attachmentsOf(facts));
  const { routes, foreign, rejections } = attachments;
  const wanted = new Set(documents.filter(hasStatus).map(refOf));
  let gateways: ReadonlyMap<string, GatewayApiStatus> | undefined;
  const statusOf = (document: ResourceDocument): GatewayApiStatus | undefined => {
    const title = titleOf(document);
    if (document.kind === "GatewayClass") return classStatus(document);
    if (document.kind.endsWith("Route")) return routes.byTitle.get(title);
    const controller = foreign.get(title);
    if (controller !== undefined)
      return {
        conditions: [unclaimed("Accepted", controller), unclaimed("Programmed", controller)],
      };
    const cause =
      document.kind === "ListenerSet" && rejections.of(specOf(document, "ListenerSet").parentRef);
    if (cause)
      return { conditions: [conditionOf("Accepted", cause), conditionOf("Programmed", cause)] };
    gateways ??= allGatewayStatuses(attachments, facts, state, hosts, reports);
    return gateways.get(title);
  };
  // The index's own documents are used, because rejections refer to their objects.
  return Object.fromEntries(
    facts.resources.flatMap((document) => {
      const status = hasStatus(document) && wanted.has(refOf(document)) && statusOf(document);
      return status ? [[refOf(document), status]] : [];
    }),
  );
}

function classStatus(document: ResourceDocument): GatewayApiStatus {
  const { controllerName } = specOf(document, "GatewayClass");
  const isOwn = isOwnController(controllerName);
  return { conditions: [isOwn ? conditionOf("Accepted") : unclaimed("Accepted", controllerName)] };
}

/** partIn() adds the services that these name, and the rules for them. */
function affectsStatus(document: ResourceDocument): boolean {
  if (document.kind === "Workload") return isGateway(document);
  return hasStatus(document) || !(isPolicy(document) || isRouting(document));
}

function attachmentsOf(facts: MeshIndex): Attachments {
  const rejections = new Rejections();
  const part = partIn(facts.resources, facts.catalog, facts.resources.filter(affectsStatus), []);
  const all = sortSources(part.resources, rejections);
  const sources = { ...all, KubernetesGateway: servedGateways(all, rejections) };
  const served = new Set(sources.KubernetesGateway.map(({ title }) => title));
  const foreign = new Map<string, string>();
  for (const { title, spec } of all.KubernetesGateway.filter((one) => !served.has(one.title))) {
    const { controllerName = "" } =
      all.GatewayClass.find(({ name }) => name === spec.gatewayClassName)?.spec ?? {};
    for (const one of [{ title }, ...(spec.sets ?? [])]) foreign.set(one.title, controllerName);
  }
  const catalog = { services: part.services, endpoints: new Map() };
  const services = collectServices(catalog, sources, rejections);
  const grants = new ReferenceGrants(sources.ReferenceGrant);
  const hosts = new HostResolver(services);
  const routes = new RouteStatuses({ sources, services, hosts, grants, foreign });
  return { sources, grants, routes, rejections, foreign };
}

function allGatewayStatuses(
  { sources, grants, routes }: Attachments,
  facts: MeshIndex,
  { resources, secrets }: Pick<MeshState, "resources" | "secrets">,
  statuses: readonly HostStatus[],
  reports: GatewaysResponse["gateways"],
): Map<string, GatewayApiStatus> {
  // Istio's Gateways have the same titles.
  const own = resources.filter(({ document }) => kindOf(document) !== "Gateway");
  const revisions = new Map(own.map(({ document, revision }) => [titleOf(document), revision]));
  const revisionOf = ({ title }: { readonly title: string }): number => revisions.get(title) ?? 0;
  const agents = sources.Workload.filter(({ spec }) => spec.process.agent === true);
  const running = statuses.flatMap((status) => {
    const local = agents.filter(({ namespace, name }) =>
      facts.workload(namespace, name)?.hosts.has(status.name),
    );
    const conflictOf = conflictsOn(status.name, local, { sources, grants });
    return local.map((workload) => ({
      workload,
      status,
      conflictOf,
      revision: revisionOf(workload),
    }));
  });
  const credentials = new Set(secrets.flatMap(({ name }) => credentialOf(name) ?? []));
  const rows = Map.groupBy(
    listenerRows(reports),
    (row) => row.listener && listenerTitle(row.listener),
  );
  return new Map(
    sources.KubernetesGateway.flatMap((gateway) => [
      ...gatewayStatuses(gateway, {
        grants,
        credentials,
        revisionOf,
        hosts: running.filter(({ workload }) => serves(workload, gateway)),
        attachedRoutesAt: (listener) => routes.countAt(listener),
        reportsOf: ({ owner, spec, host }) =>
          rows.get(listenerTitle({ ...spec, resource: owner.title, hostnames: [host] })) ?? [],
      }),
    ]),
  );
}

/** Assigns a host's ports to listeners as its agent does, and returns why a listener has none. */
function conflictsOn(
  name: string,
  workloads: Sources["Workload"],
  deps: Pick<Attachments, "sources" | "grants">,
): GatewayHost["conflictOf"] {
  const problems = new Rejections();
  const sockets = socketsOf(workloads, { ...deps, problems, host: { name } });
  const served = new Set(
    sockets.flatMap(({ servers }) => servers.map((one) => one.listener?.spec)),
  );
  return ({ spec }) => {
    const cause = problems.of(spec);
    // Another Workload of the host may serve the same listener.
    return cause?.reason === "PortUnavailable" && served.has(spec) ? undefined : cause;
  };
}
