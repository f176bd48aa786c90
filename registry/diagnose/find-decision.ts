// Looks up a decision by id: finds the host that made it and queries that host's agent.
import * as z from "zod";
import { type DecisionResponse, decisionResult } from "#agent/api/messages/decision.ts";
import { hostTag, tagOf } from "#agent/api/session/decisions.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { explainDecision } from "#agent/policy/explain/explain-decision.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import type { Publication } from "#registry/model/units.ts";
import type { OtherServers } from "#registry/peers/other-servers.ts";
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

/** Limit on hosts whose names hash to the same tag. */
const NAMESAKES_MAX = 8;
const advice = z.string().max(8_192);
const count = z.int().nonnegative();
const decisionShare = z
  .array(
    z.union([
      z.strictObject({
        decision: decisionResult,
        current: z.strictObject({ epoch: count, version: count }).optional(),
      }),
      z.strictObject({
        code: z.enum(["unknown_decision", "host_disconnected"]),
        message: advice,
        hint: advice,
      }),
    ]),
  )
  .max(NAMESAKES_MAX);

export async function findDecision(
  { hub, mesh, others }: FindDeps,
  id: string,
): Promise<Result<DecisionResponse, NotFound>> {
  if (tagOf(id) === undefined) return err(NO_ID);
  const hosts = hostsOf(hub, id);
  const [first] = hosts;
  if (first === undefined) return err(NO_SUCH_HOST);
  const own = await decisionShareOf(hub, id);
  const isSettled = own.length === hosts.length || own.some((one) => "decision" in one);
  const query = { topic: "decision", body: { id }, schema: decisionShare };
  const { shares = [], missing = [] } = (isSettled ? undefined : await others?.query(query)) ?? {};
  const all = [...own, ...shares.flatMap(({ share }) => share)];
  for (const one of all)
    if ("decision" in one && one.decision.record.id === id && hosts.includes(one.decision.host))
      return ok(byOwnPolicies(one.decision, one.current, { hub, mesh }));
  const absent = hostDisconnected(first);
  const message = [absent.message, ...missing].join(". ");
  return err(all.find((one) => "code" in one) ?? { ...absent, message });
}

/**
 * The replies of the matching hosts connected to this server, with each host's current config
 * version. The requesting server computes the explanation.
 */
export async function decisionShareOf(hub: Hub, id: string) {
  const queries = hostsOf(hub, id).map(async (host) => {
    const reply = await queryHost(hub, host, id);
    if (reply === undefined) return [];
    if (!reply.ok) return [reply.error];
    const number = hub.currentNumberOf(host);
    return [
      {
        decision: reply.value,
        current: number && { epoch: number.epoch, version: number.version },
      },
    ];
  });
  return (await Promise.all(queries)).flat().slice(0, NAMESAKES_MAX);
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
    { record, workload: same && found },
    { epoch, version, host: { name: host }, workloads: found === undefined ? [] : [found] },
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
): LocalWorkload | undefined {
  const [namespace = "", name = ""] = title?.split("/") ?? [];
  const known = latest.facts.workload(namespace, name);
  if (known?.hosts.has(host) !== true) return undefined;
  return meshDirectory(latest, mesh).compiled(host, { ...known, hosts: [host] })?.workload;
}

/** Undefined: the host has no session on this server. */
async function queryHost(
  hub: Hub,
  host: string,
  id: string,
): Promise<Result<DecisionResponse, NotFound> | undefined> {
  const pending = hub.explain(host, id);
  if (pending === undefined) return undefined;
  const found = await pending;
  // The host name comes from the session's certificate, not from the reply.
  if (found.ok && found.value.record.id === id) return ok({ ...found.value, host });
  return err({
    code: "unknown_decision",
    message: `host ${host} made that decision and cannot explain it`,
    hint: found.ok ? "its agent returned a different decision: report this as a bug" : found.error,
  });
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
