// Predicts the effect of a change: replays each affected host's recorded calls against its snapshot
// before and after the change (ADR 129).

import type { CallGroup, ConnectionAttributes } from "#agent/api/messages/call-record.ts";
import type { Prediction } from "#agent/api/operator/prediction.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import { referencedNames } from "#registry/changes/rule-references.ts";
import { EffectSums } from "./effect-sums.ts";
import type { HostReplay } from "./host-replay.ts";
import { alwaysFails, effectsOf } from "./outcome.ts";
import { type ReplayDeps, ReplayRun, type Requester } from "./replay-run.ts";

const EFFECTS_MAX = 1_000;

interface Versions<T> {
  readonly before: T;
  readonly after: T;
}

export async function predict(
  change: Versions<Candidate> & Requester,
  deps: ReplayDeps,
): Promise<Prediction> {
  const run = new ReplayRun(change, deps);
  const sums = new EffectSums();
  const changesIdentity = identityChanges(change);
  const replayGroup = (
    group: CallGroup,
    { before, after }: Versions<HostReplay>,
  ): Promise<void> => {
    const { connection } = group;
    const later = {
      ...connection,
      mayChangeIdentity: changesIdentity(connection, { before, after }),
    };
    // The record holds paths in their current normal form.
    const keepsPaths = before.snapshot.pathNormalization === after.snapshot.pathNormalization;
    const edge = sums.of(connection);
    return run.eachCall(group, (call) => {
      const { request = {} } = call;
      const next = keepsPaths ? request : { ...request, path: undefined };
      const access = after.access(later, next);
      edge.add(
        call,
        effectsOf(before.access(connection, request), access),
        alwaysFails(access)
          ? []
          : effectsOf(before.route(connection, request), after.route(later, next)),
      );
    });
  };
  await run.eachHost(affectedHosts(change), async (host, groups) => {
    if (groups.length === 0) return;
    const before = await run.compile(change.before, host, groups);
    const after = await run.compile(change.after, host, groups);
    for (const group of groups)
      if (before.has(group.connection)) await replayGroup(group, { before, after });
  });
  const { effects } = sums;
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
  };
}

/** The hosts whose configuration changes. Those of the changed namespaces come first, before the time limit. */
function affectedHosts({
  before: { publication: before },
  after: { publication: after },
}: Versions<Candidate>): string[] {
  const namespaces = new Set(
    after.differenceTo(before).map(({ resource }) => resource?.metadata.namespace),
  );
  const hosts = before.hosts
    .map(({ name }) => name)
    .filter((host) => !after.viewFor(host).editFrom(before.viewFor(host)).isEmpty);
  const first = hosts.filter((host) =>
    before.workloadsOn(host).some(({ metadata }) => namespaces.has(metadata.namespace)),
  );
  return [...new Set([...first, ...hosts])];
}

/**
 * Returns a test for whether a client may arrive with another identity after the change. Its Workload
 * may get another account, or its agent may start or stop using mTLS.
 */
function identityChanges({
  before: { publication: before },
  after: { publication: after },
}: Versions<Candidate>) {
  const replaced = new Set<string | undefined>();
  for (const { namespace, name, identity } of before.facts.workloads)
    if (after.facts.workload(namespace, name)?.identity !== identity) replaced.add(identity);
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
    if (caller !== undefined) return replaced.has(caller) || (is === "disable" && was !== is);
    const mayHaveAgent = source === undefined || addresses.has(source);
    return (
      mayHaveAgent &&
      connection.side === "inbound" &&
      ((was === "disable" && was !== is) || changesClientTls)
    );
  };
}
