// Derives the checks of a staged change from its edits and its prediction. Pure.

import { pluginCodesOf } from "#agent/api/extensions/plugin-resources.ts";
import { isKindWith, kindOf } from "#agent/api/kinds.ts";
import { breaksLiveCalls, isBreaking, type Prediction } from "#agent/api/operator/prediction.ts";
import { meshLimitCount, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { UNKNOWN } from "#agent/api/session/edges.ts";
import type { ChangeScope } from "#agent/api/staging/stage-report.ts";
import { HostResolver } from "#agent/policy/match/hosts.ts";
import type { Edit } from "#registry/model/edits.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import { ResourceReach, resourceNameOf } from "#registry/model/resource-reach.ts";
import type { Publication } from "#registry/model/units.ts";
import type { StageChecks } from "#registry/store/store.ts";
import {
  changedBackends,
  changedLimits,
  changesBalancing,
  changesRouting,
  handshakePorts,
  isReplayedPolicy,
  isTightening,
  mayMisroute,
  needsNewConnections,
  unverifiableFields,
  valuesOf,
} from "./edit-classes.ts";

/** A longer list of a scope becomes `*`. */
const NAMES_MAX = 256;
/** Bounds the record. A change of more resources is not verified. */
const SUBJECTS_MAX = 32;
const HOSTS_MAX = 32;

export interface ChecksInput {
  readonly edits: readonly Edit[];
  readonly before: Publication;
  readonly after: Publication;
  readonly prediction: Prediction | undefined;
  readonly isConfirmed: boolean;
}

export function checksOf(input: ChecksInput): StageChecks {
  const { edits, before, after, prediction, isConfirmed } = input;
  const [old, fresh] = [edits.flatMap((e) => e.before ?? []), edits.flatMap((e) => e.after ?? [])];
  const documents = [...old, ...fresh];
  const effects = prediction?.effects ?? [];
  const redeclared = after.differenceTo(before).flatMap(({ service }) => service ?? []);
  const [oldScopes, freshScopes] = [scopeReader(before.facts), scopeReader(after.facts)];
  const moved = { services: effects.flatMap(({ to }) => to?.service ?? []) };
  const scope = merged([...oldScopes(old), ...freshScopes(fresh), moved, { services: redeclared }]);
  const checked = edits.filter(({ subject }) => !appliesTo(subject, "changes"));
  const resolver = new HostResolver([...after.facts.services.values()]);
  const subjects = checked.slice(0, SUBJECTS_MAX).map((edit) => ({
    title: titleOf(edit.subject),
    // A policy that no longer selects its workloads gets no evidence from their traffic.
    scope: merged([
      ...(edit.after ? freshScopes([edit.after]) : oldScopes([edit.subject])),
      edit.subject.kind === "TaskWorkload" ? { services: redeclared } : {},
      changedBackends(edit).length > 0 ? moved : {},
    ]),
    needsNewConnections: needsNewConnections(edit),
    handshakePorts: [...new Set(handshakePorts(edit))],
    limits: changedLimits(edit),
    backends: backendsOf(edit, resolver),
  }));
  const workloads = [...scope.clients, ...scope.destinations];
  const hosts = new Set(
    workloads.flatMap((name) => [...(before.facts.workloadNamed(name)?.hosts ?? [])]),
  );
  const isLocal =
    scope.services.length === 0 &&
    !workloads.includes("*") &&
    !documents.some((document) => appliesTo(document, "endpoints"));
  const isPredicted =
    prediction !== undefined &&
    prediction.replayed > 0 &&
    prediction.gaps.length + prediction.omitted === 0;
  return {
    scope,
    isTightening:
      edits.some(isTightening) || (scope.clients.length > 0 && breaksLiveCalls(prediction)),
    hasReplayedPolicy: edits.some(isReplayedPolicy),
    hasOnlyPolicies: documents.every(
      (document) => appliesTo(document, "workloads") && !isPlugin(document),
    ),
    hosts: [...hosts].slice(0, HOSTS_MAX),
    soleEnforcer: isLocal && hosts.size === 1 ? [...hosts][0] : undefined,
    gateways: gatewaysOf(before.facts).slice(0, NAMES_MAX),
    subjects,
    unverifiable: unverifiableOf(checked, effects),
    hasPlugins: fresh.some(isPlugin),
    isConfirmed,
    effects: effects.map(({ kind, caller, service, workload, share, to, status }) => ({
      kind,
      caller,
      service,
      workload,
      share,
      to,
      status,
    })),
    comparesDestinations: isPredicted && redeclared.length === 0 && !edits.some(changesBalancing),
    withoutCanaries: whyWithoutCanaries(documents, scope, redeclared),
  };
}

function backendsOf(edit: Edit, resolver: HostResolver): string[] | undefined {
  const hosts = changedBackends(edit).map(({ host, name = "", namespace }) =>
    resolver.resolve(host ?? name, namespace ?? edit.subject.metadata.namespace),
  );
  return hosts.length === 0 ? undefined : [...new Set(hosts)].slice(0, NAMES_MAX);
}

function unverifiableOf(edits: readonly Edit[], effects: Prediction["effects"]): string[] {
  if (edits.length > SUBJECTS_MAX) return [`it changes more than ${SUBJECTS_MAX} resources`];
  const fields = edits.flatMap((edit) => {
    const names = unverifiableFields(edit).join(", ");
    return names === ""
      ? []
      : `successful calls do not show that ${titleOf(edit.subject)} has the right ${names}`;
  });
  const isMisroutable =
    edits.some(mayMisroute) &&
    effects.some(
      ({ kind, reporter }) =>
        kind === "moved" ||
        (kind === "unknown" && reporter === "source" && edits.some(changesRouting)),
    );
  // A gateway's effects name no backend, so they excuse the errors of all its routes.
  const hidesErrors = effects.some((effect) => isBreaking(effect) && effect.service === UNKNOWN);
  return [
    ...fields,
    ...(isMisroutable
      ? ["calls may reach another destination, and the mesh cannot check their content"]
      : []),
    ...(hidesErrors ? ["the confirmed failures may hide others at the same gateway"] : []),
  ];
}

/** A good change of these kinds fails, or acts everywhere, while only some hosts have it. */
function whyWithoutCanaries(
  documents: readonly ResourceDocument[],
  { services, backed }: ChangeScope,
  redeclared: readonly string[],
): string | undefined {
  if (redeclared.length > 0 || documents.some((one) => appliesTo(one, "endpoints")))
    return "all hosts must agree on workloads and endpoints";
  if (documents.some((one) => meshLimitCount(one) > 0)) return "all hosts share a mesh-wide limit";
  const turnsMtlsOff = ({ kind, spec }: ResourceDocument): boolean =>
    kind === "PeerAuthentication" && valuesOf(spec, ["mode"]).includes("DISABLE");
  const isOnBothEnds = services.some((one) => backed.includes(one) || backed.includes("*"));
  return isOnBothEnds || documents.some(turnsMtlsOff)
    ? "clients and destinations must change together"
    : undefined;
}

const appliesTo = (one: ResourceDocument, target: "endpoints" | "workloads" | "changes") =>
  isKindWith(kindOf(one), "appliesTo", target);
const isPlugin = (one: ResourceDocument): boolean => pluginCodesOf(one).length > 0;

const gatewaysOf = ({ workloads }: MeshIndex): string[] =>
  [...workloads].flatMap(({ namespace, name, isGateway }) =>
    isGateway ? `${namespace}/${name}` : [],
  );

/** Indexes one version of the mesh, and returns a function from documents to their scopes. */
function scopeReader(facts: MeshIndex) {
  const reach = new ResourceReach(facts);
  const byName = new Map(facts.resources.map((one) => [nameKey(resourceNameOf(one)), one]));
  const gateways = new Set(gatewaysOf(facts));
  const servicesOf = (name: string) => facts.servicesOf(facts.workloadNamed(name));
  const scopeOf = (
    document: ResourceDocument,
    documents: Set<ResourceDocument>,
  ): Partial<ChangeScope> => {
    const { namespace, name } = document.metadata;
    const found = reach.of(document);
    const own = [`${namespace}/${name}`];
    if (found === undefined) {
      const labels = Object.assign(
        {},
        document.metadata.labels,
        ...valuesOf(document.spec, ["labels"]),
      );
      const services = facts.servicesOf({ namespace, labels, services: [] });
      return { services, clients: own, destinations: own, backed: own.flatMap(servicesOf) };
    }
    const { workloads, services, parents, isEmpty } = found;
    for (const parent of parents) documents.add(byName.get(nameKey(parent)) ?? document);
    if (!isEmpty && workloads.length + services.length + parents.length === 0)
      return { clients: ["*"], destinations: ["*"], backed: ["*"] };
    if (!appliesTo(document, "workloads") && document.kind !== "Sidecar")
      return { services, clients: workloads };
    const isOutbound = isPlugin(document) || ["Sidecar", "ProxyConfig"].includes(document.kind);
    const clients = isOutbound ? workloads : workloads.filter((workload) => gateways.has(workload));
    return { clients, destinations: workloads, backed: workloads.flatMap(servicesOf) };
  };
  return (changed: readonly ResourceDocument[]) => {
    // The iteration also visits the parents that it adds, such as a route's Gateway.
    const documents = new Set(changed);
    return Array.from(documents.values().map((document) => scopeOf(document, documents)));
  };
}

const nameKey = ({ kind, namespace, name }: ReturnType<typeof resourceNameOf>): string =>
  `${kind} ${namespace}/${name}`;

function merged(scopes: readonly Partial<ChangeScope>[]): ChangeScope {
  const all = (list: keyof ChangeScope): readonly string[] => {
    const names = [...new Set(scopes.flatMap((one) => one[list] ?? []))];
    return names.length > NAMES_MAX ? ["*"] : names;
  };
  return {
    services: all("services"),
    clients: all("clients"),
    destinations: all("destinations"),
    backed: all("backed"),
  };
}
