// Derives the checks of a staged change from its edits and its prediction. Pure.
import { pluginCodesOf } from "#agent/api/extensions/plugin-resources.ts";
import { isKindWith, kindOf } from "#agent/api/kinds.ts";
import type { Prediction } from "#agent/api/operator/prediction.ts";
import { meshLimitCount, readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { ChangeScope } from "#agent/api/staging/stage-report.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import type { Edit } from "#registry/model/edits.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import { ResourceReach, resourceNameOf } from "#registry/model/resource-reach.ts";
import type { Publication } from "#registry/model/units.ts";
import type { StageChecks } from "#registry/store/store.ts";

/** A longer list of a scope becomes `*`. */
const NAMES_MAX = 256;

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
  const scope = merged([
    ...scopesOf(old, before.facts),
    ...scopesOf(fresh, after.facts),
    { services: [...redeclared, ...effects.flatMap(({ to }) => to?.service ?? [])] },
  ]);
  const isPredicted =
    prediction !== undefined &&
    prediction.replayed > 0 &&
    prediction.gaps.length + prediction.omitted === 0;
  return {
    scope,
    // Routes have `clients` only at a gateway, where they do restrict access.
    isTightening: !edits.every(isRouting) || scope.clients.length > 0,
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

const appliesTo = (one: ResourceDocument, target: "endpoints" | "workloads" | "parentRefs") =>
  isKindWith(kindOf(one), "appliesTo", target);
const isPlugin = (one: ResourceDocument): boolean => pluginCodesOf(one).length > 0;

/** A client's own routing restricts no access, so a hostile host gains nothing from its roll back. */
function isRouting(edit: Edit): boolean {
  const { kind } = edit.subject;
  // TLS towards an endpoint protects other hosts' traffic too.
  if (kind === "DestinationRule") return !differsIn(edit, ["tls"]);
  return kind === "VirtualService" || kind === "Rollout" || appliesTo(edit.subject, "parentRefs");
}

/** Such a change moves requests between workloads in a way that no prediction covers. */
const changesBalancing = (edit: Edit): boolean =>
  edit.subject.kind === "Rollout" ||
  differsIn(edit, [
    "subsets",
    "loadBalancer",
    "outlierDetection",
    "sessionPersistence",
    "retries",
    "retry",
  ]);

const differsIn = ({ before, after }: Edit, fields: readonly string[]): boolean =>
  !isSameJson(valuesOf(before?.spec, fields), valuesOf(after?.spec, fields));

/** The values of these fields, at any depth. */
function valuesOf(value: unknown, fields: readonly string[]): unknown[] {
  if (typeof value !== "object" || value === null) return [];
  return Object.entries(value).flatMap(([key, inner]) =>
    fields.includes(key) ? [inner] : valuesOf(inner, fields),
  );
}

function scopesOf(changed: readonly ResourceDocument[], facts: MeshIndex): Partial<ChangeScope>[] {
  const reach = new ResourceReach(facts);
  const byName = new Map(facts.resources.map((one) => [nameKey(resourceNameOf(one)), one]));
  const isGateway = (workload: string): boolean => {
    const found = byName.get(`Workload ${workload}`);
    return found !== undefined && readWorkload(found).process.agent === true;
  };
  const servicesOf = (workload: string): readonly string[] =>
    facts.workload(...(workload.split("/") as [string, string]))?.services ?? [];
  // The iteration also visits the parents that it adds, such as a route's Gateway.
  const documents = new Set(changed);
  const scopeOf = (document: ResourceDocument): Partial<ChangeScope> => {
    const { namespace, name } = document.metadata;
    const found = reach.of(document);
    if (found === undefined) return { clients: [`${namespace}/${name}`] };
    const { workloads, services, parents, isEmpty } = found;
    for (const parent of parents) documents.add(byName.get(nameKey(parent)) ?? document);
    if (!isEmpty && workloads.length + services.length + parents.length === 0)
      return { clients: ["*"], destinations: ["*"], backed: ["*"] };
    if (!appliesTo(document, "workloads") && document.kind !== "Sidecar")
      return { services, clients: workloads };
    const isOutbound = isPlugin(document) || ["Sidecar", "ProxyConfig"].includes(document.kind);
    const clients = isOutbound ? workloads : workloads.filter(isGateway);
    return { clients, destinations: workloads, backed: workloads.flatMap(servicesOf) };
  };
  return Array.from(documents.values().map(scopeOf));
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
