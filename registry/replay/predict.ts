// Predicts the effect of a change: replays each affected host's recorded calls against its snapshot
// before and after the change (ADR 129), and compares the settings that act on them (ADR 131).

import type {
  CallGroup,
  ConnectionAttributes,
  RecordedCall,
  RequestAttributes,
} from "#agent/api/messages/call-record.ts";
import type { Prediction } from "#agent/api/operator/prediction.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { mapInSlices, pauseAfter } from "#agent/io/slices.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import type { Part } from "#registry/changes/mesh-parts.ts";
import type { PlannedChange } from "#registry/changes/plan/change.ts";
import { referencedNames } from "#registry/changes/rule-references.ts";
import { isBase, ofKind } from "#registry/model/document-index.ts";
import { credentialOf } from "#registry/model/gateway-secrets.ts";
import { type CallSettings, callSettings } from "./call-settings.ts";
import { ChangedClients } from "./changed-clients.ts";
import { ChangedExports } from "./changed-exports.ts";
import { newSettings, SettingSums, undecidedSettings } from "./changed-settings.ts";
import { EffectSums } from "./effect-sums.ts";
import { endpointChanges } from "./endpoint-changes.ts";
import { isCallerGone } from "./gone-callers.ts";
import type { HostReplay } from "./host-replay.ts";
import { listenerFailure } from "./listener-changes.ts";
import { lostPodOutcome } from "./lost-pods.ts";
import { findLostServices, withoutServices } from "./lost-services.ts";
import { alwaysFails, certain, effectsOf, newRestrictions, type Outcome } from "./outcome.ts";
import { type ReplayDeps, ReplayRun, type Requester } from "./replay-run.ts";
import { replayedPart } from "./replayed-part.ts";

const EFFECTS_MAX = 1_000;

interface Versions<T> {
  readonly before: T;
  readonly after: T;
}

export async function predict(
  change: PlannedChange & Requester,
  deps: ReplayDeps,
): Promise<Prediction> {
  const run = new ReplayRun(change, deps);
  const [sums, settings] = [new EffectSums(), new SettingSums()];
  const { trustDomain } = change.after.mesh;
  const { unitCount } = change.after.publication;
  const clients = new ChangedClients(change);
  await pauseAfter(unitCount);
  const facts = [change.before.publication.facts, change.after.publication.facts] as const;
  const exports = new ChangedExports(...facts);
  const changedEndpoints = endpointChanges(...facts);
  const lostServices = findLostServices(change.before, change.after);
  await pauseAfter(unitCount);
  const changesMtls = mtlsChanges(change);
  const secrets = credentialsIn(change.after);
  const replayGroup = (
    host: string,
    group: CallGroup,
    { before, after }: Versions<HostReplay>,
  ): Promise<void> => {
    const { connection } = group;
    const successor = clients.successor(host, connection);
    const callers = clients.identities(connection);
    const later = {
      ...connection,
      workload: successor?.workload ?? connection.workload,
      caller: callers[0],
      mayChangeIdentity: callers.length > 1 || changesMtls(connection, { before, after }),
    };
    if (connection.isBypass)
      return run.eachCall(group, bypassReplay(host, connection, { before, after }, sums, settings));
    const oldListener = before.listener(connection);
    const newListener = after.listener(later);
    const failure = successor?.missingGrant
      ? `host ${host} has no grant for ${successor.missingGrant}`
      : oldListener &&
        newListener &&
        listenerFailure(connection, oldListener, newListener, secrets);
    // The record holds paths in their current normal form.
    const keepsPaths = before.snapshot.pathNormalization === after.snapshot.pathNormalization;
    const lostPod = lostPodOutcome(connection, ...facts);
    const exportOutcome = exports.of(host, connection, { before, after });
    const edge = sums.of(connection);
    // The workload's other hosts receive the calls if it leaves this one.
    const counted = connection.side === "inbound" && later.workload === "" ? connection : later;
    const accessOf = (request: RequestAttributes, next: RequestAttributes): Outcome => {
      const decided = lostPod ?? after.access(later, next);
      return alwaysFails(decided) ? decided : (exportOutcome?.(request) ?? decided);
    };
    const routeOf = (next: RequestAttributes): Outcome =>
      failure
        ? certain("unroutable", failure)
        : withoutServices(lostServices, after.route(later, next), connection.service);
    /** Call it after the replay of the call, which routed `request` before and `next` after. */
    const settingsOf = (request: RequestAttributes, next: RequestAttributes) => {
      // Both sides get the same attributes. Otherwise each route that becomes possible would be new.
      const known = after.afterFilters(later, request);
      const same = isSameJson(known, before.afterFilters(connection, request)) ? request : known;
      if (same !== request) before.route(connection, same);
      if (same !== next) routeOf(same);
      return [callSettings(before, connection, same), callSettings(after, later, same)] as const;
    };
    return run.eachCall(group, (call) => {
      const { request = {} } = call;
      const next = keepsPaths ? request : { ...request, path: undefined };
      const [oldAccess, access] = [before.access(connection, request), accessOf(request, next)];
      const [oldRoute, route] = [before.route(connection, request), routeOf(next)];
      const ofPolicies = effectsOf(oldAccess, access);
      const ofRoutes = alwaysFails(access) ? [] : effectsOf(oldRoute, route);
      edge.add(call, ofPolicies, ofRoutes);
      // The settings of a call that fails with or without them can do no harm.
      if ([oldAccess, oldRoute, access, route].some(alwaysFails)) return;
      const [old, now] = settingsOf(request, next);
      const ofEndpoints = changedEndpoints(servicesOf(connection, old), servicesOf(later, now));
      settings.add(host, counted, call, (now.services.length > 0 ? now : old).services, [
        ...ofEndpoints,
        ...newSettings(old, now).filter(({ kind }) => kind !== ofEndpoints[0]?.kind),
        ...undecidedSettings(ofPolicies, "access", connection, trustDomain),
        ...undecidedSettings(ofRoutes, "route", connection, trustDomain),
      ]);
    });
  };
  const hosts = await affectedHosts(change, clients.changesIdentity);
  const isUnaffected = unaffectedCalls(change, clients);
  await run.eachHost(hosts, async (host, groups) => {
    if (groups.length === 0) return;
    const old = replayedPart(change.before, host, groups);
    const now = replayedPart(change.after, host, clients.withSuccessors(host, groups));
    if (isUnaffected(old, now)) return run.skip(ownGroups(change.before, host, groups));
    const before = await run.compile(change.before, host, old);
    const after = await run.compile(change.after, host, now);
    for (const group of groups)
      if (before.has(group.connection) && !isCallerGone(group, change.before))
        await replayGroup(host, group, { before, after });
  });
  // The first apply of a new mesh must not depend on its agents.
  const hasWorkloads = hosts.some((host) => change.before.publication.workloadsOn(host).length > 0);
  return { ...resultOf(run, sums, hasWorkloads), changed: settings.changed, trustDomain };
}

function resultOf(run: ReplayRun, { effects }: EffectSums, hasWorkloads: boolean) {
  const needsTap = run.isRedacted && effects.some(({ kind }) => kind === "unknown");
  return {
    effects: effects.slice(0, EFFECTS_MAX),
    omitted: Math.max(0, effects.length - EFFECTS_MAX),
    replayed: run.replayed,
    overMs: run.overMs,
    gaps: [
      ...run.gaps,
      ...(needsTap ? ["paths, hosts and addresses, which require the tap role"] : []),
    ],
    hasFailed: hasWorkloads && (run.hasFailed || run.overMs === undefined),
  };
}

const credentialsIn = ({ state }: PlannedChange["after"]) =>
  new Set(state.secrets.flatMap(({ name }) => credentialOf(name) ?? []));

/** No setting acts on a connection that bypasses the agent, and no stage can see it. */
function bypassReplay(
  host: string,
  connection: ConnectionAttributes,
  { before, after }: Versions<HostReplay>,
  sums: EffectSums,
  settings: SettingSums,
): (call: RecordedCall) => void {
  const effects = newRestrictions(before.bypass(connection), after.bypass(connection));
  const isInbound = connection.side === "inbound";
  const reason = "an open connection bypasses the agent, so the stages cannot test it";
  const undecided = undecidedSettings(effects, "route", connection, after.snapshot.trustDomain).map(
    (setting) => ({ ...setting, evidence: "confirmation", reason }) as const,
  );
  return (call) => {
    sums.of(connection).add(call, isInbound ? effects : [], isInbound ? [] : effects);
    if (undecided.length > 0) settings.add(host, connection, call, [], undecided);
  };
}

/** A changed probe reaches only the destinations' hosts, so their records count too. */
const servicesOf = ({ side, service }: ConnectionAttributes, { services }: CallSettings) =>
  side === "inbound" && service !== undefined ? [service] : services;

/** The groups of the host's own Workloads and processes, whose clients still exist. */
function ownGroups(version: Candidate, host: string, groups: readonly CallGroup[]): CallGroup[] {
  return groups.filter((group) => {
    const { workload, side } = group.connection;
    const declared = version.publication.facts.workloadNamed(workload)?.declaredOn ?? [];
    const isOwn = workload === "" ? side === "outbound" : declared.includes(host);
    return isOwn && !isCallerGone(group, version);
  });
}

/** Returns a test for whether a change leaves all calls as they are, given the parts that replay them. */
function unaffectedCalls({ before, after, edits }: PlannedChange, clients: ChangedClients) {
  // Pods follow the Workloads of other hosts too.
  const hasPods = ofKind(before.publication.resources, "KubernetesCluster").length > 0;
  const actsThroughParts =
    edits.every(({ subject }) => !isBase(subject) || (subject.kind === "Workload" && !hasPods)) &&
    !clients.changesIdentity &&
    isSameJson(before.mesh, after.mesh);
  const endpointsIn = ({ catalog }: Candidate, { services }: Part) =>
    services.map(({ host }) => catalog.endpoints.get(host));
  return (old: Part, now: Part): boolean =>
    actsThroughParts && isSameJson([old, endpointsIn(before, old)], [now, endpointsIn(after, now)]);
}

/**
 * The hosts whose configuration changes, or all if a client gets another identity. Those of the
 * changed namespaces come first, before the time limit.
 */
async function affectedHosts(
  { before: { publication: before }, after: { publication: after } }: Versions<Candidate>,
  changesIdentity: boolean,
): Promise<string[]> {
  const namespaces = new Set(
    after.differenceTo(before).map(({ resource }) => resource?.metadata.namespace),
  );
  const affected = await mapInSlices(before.hosts, ({ name }) =>
    changesIdentity || !after.viewFor(name).equals(before.viewFor(name)) ? name : [],
  );
  const hosts = affected.flat();
  const first = hosts.filter((host) =>
    before.workloadsOn(host).some(({ metadata }) => namespaces.has(metadata.namespace)),
  );
  return [...new Set([...first, ...hosts])];
}

/** Returns a test for whether a client's agent may start or stop using mTLS. */
function mtlsChanges({
  before: { publication: before },
  after: { publication: after },
}: Versions<Candidate>) {
  const addresses = new Set(before.hosts.flatMap((host) => host.addresses));
  const changesClientTls = after
    .differenceTo(before)
    .some(
      ({ resource }) =>
        resource?.kind === "DestinationRule" && referencedNames(resource).has("disable"),
    );
  return (connection: ConnectionAttributes, hosts: Versions<HostReplay>): boolean => {
    const { caller, source } = connection;
    const [was, is] = [hosts.before, hosts.after].map(
      (one) => one.calledPort(connection)?.port.mtls,
    );
    if (caller !== undefined) return is === "disable" && was !== is;
    const mayHaveAgent = source === undefined || addresses.has(source);
    return (
      mayHaveAgent &&
      connection.side === "inbound" &&
      ((was === "disable" && was !== is) || changesClientTls)
    );
  };
}
