// Derives from a change's prediction whether it needs stages, and their checks. Pure.

import { pluginCodesOf } from "#agent/api/extensions/plugin-resources.ts";
import { isKindWith, kindOf } from "#agent/api/kinds.ts";
import type { ChangedEdge, ChangedSettings, Prediction } from "#agent/api/operator/prediction.ts";
import { meshLimitCount } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { UNKNOWN } from "#agent/api/session/edges.ts";
import type { ChangeScope } from "#agent/api/staging/stage-report.ts";
import { taskWorkloadOf } from "#agent/contracts/hosts/task-mark.ts";
import { shortIdentity } from "#agent/policy/authz/identity-parts.ts";
import type { Edit } from "#registry/model/edits.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import type { Publication } from "#registry/model/units.ts";
import type { StageChecks } from "#registry/store/store.ts";
import { findCallers, findSlowerCalls, type RecentTraffic } from "./recent-traffic.ts";

/** A longer list of a scope becomes `*`. */
const NAMES_MAX = 256;
const HOSTS_MAX = 32;
/** Calls that have paused for longer than this, and than the stages last, will not occur in them. */
const IDLE_MIN_MS = 60_000;

export interface StagePlan {
  /** False: no stage could show anything, so the change is stored at once. */
  readonly isStaged: boolean;
  /** The settings for which the stages can get evidence, or watch live calls. */
  readonly checked: readonly ChangedSettings[];
  /** One sentence for each of the others that needs evidence. */
  readonly unverifiable: readonly string[];
}

export function planStages(
  { changed, trustDomain }: Pick<Prediction, "changed" | "trustDomain">,
  stageMs: number,
  traffic: RecentTraffic | undefined,
): StagePlan {
  const isLive = ({ idleMs }: ChangedSettings) => idleMs <= Math.max(IDLE_MIN_MS, 4 * stageMs);
  const whyUnverifiable = (settings: ChangedSettings): string | undefined => {
    const { evidence, reason, edges } = settings;
    if (evidence === "none" || evidence === "probe") return undefined;
    if (evidence === "confirmation") return reason;
    return isLive(settings)
      ? undefined
      : `no such call began lately, and the last came from ${clientName(trustDomain, edges[0])}`;
  };
  const checked = changed.filter((settings) => settings.evidence === "probe" || isLive(settings));
  return {
    isStaged: checked.length > 0,
    checked,
    unverifiable: changed.flatMap((settings) => {
      const reason = whyUnverifiable(settings) ?? (traffic && findSlowerCalls(settings, traffic));
      return reason === undefined ? [] : `${settings.title}: ${reason}`;
    }),
  };
}

const clientName = (
  trustDomain: string | undefined,
  { reporter, workload, caller }: Partial<ChangedEdge> = {},
): string =>
  (reporter === "source" && workload) ||
  (caller === undefined ? "a client without an identity" : shortIdentity(caller, trustDomain));

export interface ChecksInput extends Pick<StageChecks, "isConfirmed" | "needsEvidence"> {
  readonly edits: readonly Edit[];
  readonly before: Publication;
  readonly after: Publication;
  readonly effects: Prediction["effects"];
  readonly checked: StagePlan["checked"];
  readonly traffic: Pick<RecentTraffic, "records">;
}

export function checksOf(input: ChecksInput): StageChecks {
  const { edits, before, after, effects, checked, isConfirmed, needsEvidence } = input;
  const documents = edits.flatMap((edit) => [edit.before ?? [], edit.after ?? []].flat());
  const redeclared = after.differenceTo(before).flatMap(({ service }) => service ?? []);
  const gateways = gatewaysOf(before.facts);
  const reported = (name: string) => reportedName(before.facts, name);
  const direct = scopeOf(input, gateways, redeclared);
  const callers = findCallers({ ...input, scope: direct }, input.traffic, before.facts).map(
    ({ namespace, name }) => reported(`${namespace}/${name}`),
  );
  const scope = { ...direct, callers: [...new Set(callers)].slice(0, NAMES_MAX) };
  const enforcing = new Set([...scope.clients, ...scope.destinations]);
  const hosts = [...before.facts.workloads].flatMap(({ namespace, name, hosts }) =>
    enforcing.has(reported(`${namespace}/${name}`)) ? [...hosts] : [],
  );
  const changed = checked
    .filter(({ evidence }) => evidence !== "none" && evidence !== "confirmation")
    .map((settings) => ({
      ...settings,
      edges: settings.edges.map((edge) => ({
        ...edge,
        workload: edge.workload && reported(edge.workload),
      })),
    }));
  return {
    scope,
    hasOnlyPolicies: documents.every(
      (document) => appliesTo(document, "workloads") && pluginCodesOf(document).length === 0,
    ),
    hosts: [...new Set([...checked.flatMap(({ poolHosts = [] }) => poolHosts), ...hosts])].slice(
      0,
      HOSTS_MAX,
    ),
    gateways: [...new Set(gateways.map(reported))].slice(0, NAMES_MAX),
    changed,
    needsEvidence,
    isConfirmed,
    effects: effects.map(({ kind, caller, service, workload, to, status }) => ({
      kind,
      caller,
      service,
      workload: workload && reported(workload),
      to,
      status,
    })),
    withoutCanaries: whyWithoutCanaries(documents, scope, redeclared),
  };
}

/** The traffic with new settings, the services between which calls move, and changed services. */
function scopeOf(
  { checked, effects, before }: ChecksInput,
  gateways: readonly string[],
  redeclared: readonly string[],
): ChangeScope {
  const { source = [], destination = [] } = Object.groupBy(
    checked.flatMap(({ edges }) => edges),
    ({ reporter }) => reporter,
  );
  const isGateway = ({ workload = "" }) => gateways.includes(workload);
  const moved = effects.flatMap(({ kind, service, to }) =>
    kind === "moved" ? [service, to?.service] : [],
  );
  const destinations = destination.map(({ workload }) => workload);
  const { facts } = before;
  return {
    services: namesOf([
      ...source.map((edge) => (isGateway(edge) ? undefined : edge.service)),
      ...moved,
      ...redeclared,
    ]),
    clients: namesOf(
      source.map((edge) =>
        isGateway(edge) || !edge.service ? reportedName(facts, edge.workload ?? "*") : undefined,
      ),
    ),
    destinations: namesOf(destinations.map((name) => name && reportedName(facts, name))),
    backed: namesOf(
      destinations.flatMap((name = "") => facts.servicesOf(facts.workloadNamed(name))),
    ),
  };
}

/** Agents count the calls of a task under the name of its TaskWorkload. */
function reportedName(facts: MeshIndex, name: string): string {
  const workload = facts.workloadNamed(name);
  const group = workload && taskWorkloadOf(workload.name, workload.labels);
  return group ? `${workload.namespace}/${group}` : name;
}

function namesOf(all: readonly (string | undefined)[]): readonly string[] {
  const names = new Set(
    all.flatMap((name) => (name === undefined || name === UNKNOWN ? [] : name)),
  );
  return names.size > NAMES_MAX ? ["*"] : [...names];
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
    kind === "PeerAuthentication" && JSON.stringify(spec).includes('"mode":"DISABLE"');
  const isOnBothEnds = services.some((one) => backed.includes(one) || backed.includes("*"));
  return isOnBothEnds || documents.some(turnsMtlsOff)
    ? "clients and destinations must change together"
    : undefined;
}

const appliesTo = (document: ResourceDocument, target: "endpoints" | "workloads") =>
  isKindWith(kindOf(document), "appliesTo", target);

const gatewaysOf = ({ workloads }: MeshIndex): string[] =>
  [...workloads].flatMap(({ namespace, name, isGateway }) =>
    isGateway ? `${namespace}/${name}` : [],
  );
