// Looks up a decision by id: finds the host that made it and queries that host's agent.

import type { DecisionResponse } from "#agent/api/messages/decision.ts";
import { hostTag, tagOf } from "#agent/api/session/decisions.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { CompiledWorkload } from "#agent/policy/explain/directory.ts";
import { explainDecision } from "#agent/policy/explain/explain-decision.ts";
import type { Publication } from "#registry/model/units.ts";
import type { OtherServers } from "#registry/peers/other-servers.ts";
import { queryHosts } from "#registry/push/host-queries.ts";
import type { Hub } from "#registry/push/hub.ts";
import type { Position } from "#registry/store/store.ts";
import { meshDirectory } from "./explain-mesh.ts";

export interface NotFound {
  readonly code: "invalid_id" | "unknown_decision" | "host_disconnected";
  readonly message: string;
  readonly hint: string;
}

export interface FindDeps {
  readonly hub: Hub;
  readonly mesh: MeshSettings;
  /** Queried for a host that has no session on this server. */
  readonly others?: OtherServers;
}

export async function findDecision(
  deps: FindDeps,
  id: string,
): Promise<Result<DecisionResponse, NotFound>> {
  if (tagOf(id) === undefined) return err(NO_ID);
  const hosts = hostsOf(deps.hub, id);
  const [first] = hosts;
  if (first === undefined) return err(NO_SUCH_HOST);
  const requests = hosts.map((host) => ({ host, body: id }));
  const { replies, missing } = await queryHosts(deps, "decision", requests);
  let failure: NotFound | undefined;
  for (const host of hosts) {
    const reply = replies.get(host);
    if (reply === undefined) continue;
    // The host name comes from the session's certificate, not from the reply.
    if (reply.ok && reply.value.record.id === id)
      return ok(byOwnPolicies({ ...reply.value, host }, reply.current, deps));
    failure ??= {
      code: "unknown_decision",
      message: `host ${host} made that decision and cannot explain it`,
      hint: reply.ok
        ? "its agent returned a different decision: report this as a bug"
        : reply.error,
    };
  }
  const absent = hostDisconnected(first);
  return err(failure ?? { ...absent, message: [absent.message, ...missing].join(". ") });
}

const hostsOf = ({ latest }: Hub, id: string): string[] =>
  (latest?.hosts ?? []).map(({ name }) => name).filter((name) => hostTag(name) === tagOf(id));

/**
 * Recomputes the explanation from the server's own policies, especially the edit that an operator
 * may paste. The host is trusted only for the record of the denial. For outdated policies only the
 * host has an explanation: it is attributed to the host and offers no edit.
 */
function byOwnPolicies(
  reply: DecisionResponse,
  current: Position | undefined,
  { hub, mesh }: FindDeps,
): DecisionResponse {
  const { latest } = hub;
  const { record, host, explanation } = reply;
  const attributed = (reason: string): string => `its agent says: ${reason}`;
  const then = explanation && {
    ...explanation,
    reason: attributed(explanation.reason),
    admit: [],
    notes: [],
  };
  const unverified = {
    ...reply,
    reason: attributed(reply.reason),
    hint: undefined,
    now: undefined,
  };
  const bare = then === undefined ? unverified : { ...unverified, explanation: then };
  if (latest === undefined) return bare;
  const found = compiledOn(host, record.to.workload, latest, mesh);
  if (found === undefined && record.cause !== "connection" && record.cause !== "authentication")
    return bare;
  const same = [latest.position, current].find(
    (one) => record.epoch === one?.epoch && record.version === one.version,
  );
  const { epoch, version } = same ?? latest.position;
  const own = explainDecision(
    { record, workload: same && found?.workload },
    {
      epoch,
      version,
      host: { name: host },
      workloads: found === undefined ? [] : [found.workload],
      gateways: found?.gateways,
    },
  );
  if (own.explanation !== undefined || then === undefined) return own;
  return { ...own, explanation: then, reason: then.reason, hint: undefined };
}

/** `title`: `NAMESPACE/NAME`. Undefined: the host does not run that workload. */
export function compiledOn(
  host: string,
  title: string | undefined,
  latest: Publication,
  mesh: MeshSettings,
): CompiledWorkload | undefined {
  const [namespace = "", name = ""] = title?.split("/") ?? [];
  const known = latest.facts.workload(namespace, name);
  if (known?.hosts.has(host) !== true) return undefined;
  return meshDirectory(latest, mesh).compiled(host, { ...known, hosts: [host] });
}

const NO_ID: NotFound = {
  code: "invalid_id",
  message: "that is not a valid decision id",
  hint: "copy it from the response header x-ironmesh-decision or the agent's log; it looks like 3h7k2q-0a1b2-c",
};

const NO_SUCH_HOST: NotFound = {
  code: "unknown_decision",
  message: "no host of this mesh has made that decision",
  hint: "if the id is from another mesh, select that with `meshctl auth context use NAME`",
};

const hostDisconnected = (host: string): NotFound => ({
  code: "host_disconnected",
  message: `host ${host} made that decision, and its agent is not connected`,
  hint: `run this on the host: \`meshctl explain ID --agent\`; \`meshctl host describe ${host}\` shows its state`,
});
