// Fetches an agent's recent failed requests or denials (agent/api/session/recordings.ts), and
// validates each line. The lines are unverified claims of the host, so they are accepted only for
// its own workloads.

import type * as z from "zod";
import { type DecisionRecord, decisionRecord } from "#agent/api/messages/decision.ts";
import { type FailedCall, failedCall, sanitized } from "#agent/api/messages/failed-call.ts";
import { hostTag, tagOf } from "#agent/api/session/decisions.ts";
import type { RecordingQuery } from "#agent/api/session/recordings.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { EMPTY_MESH_INDEX } from "#registry/model/mesh-index.ts";
import type { Hub } from "#registry/push/hub.ts";

export type RecallHub = Pick<Hub, "sessionOf" | "latest">;

/**
 * Fetches a host's recent failed requests, skipping malformed lines. The error states why the host
 * did not reply.
 */
export async function recallFailures(
  hub: RecallHub,
  host: string,
  recall: Omit<RecordingQuery, "kind">,
): Promise<Result<FailedCall[], string>> {
  const calls = await query(hub, host, { ...recall, kind: "failures" }, failedCall);
  if (!calls.ok) return calls;
  const recent = calls.value.filter(({ agoMs }) => agoMs <= recall.withinMs);
  return ok(recent.filter(({ decision }) => !decision || isOwnDecision(hub, host, decision)));
}

/** Like recallFailures(), for denials. */
export async function recallRefusals(
  hub: RecallHub,
  host: string,
  recall: Omit<RecordingQuery, "kind" | "edge">,
): Promise<Result<DecisionRecord[], string>> {
  const records = await query(hub, host, { ...recall, kind: "refusals", edge: "" }, decisionRecord);
  return records.ok ? ok(records.value.filter((one) => isOwnDecision(hub, host, one))) : records;
}

async function query<T>(
  hub: RecallHub,
  host: string,
  recall: RecordingQuery,
  schema: z.ZodType<T>,
): Promise<Result<T[], string>> {
  const reply = await hub.sessionOf(host)?.query("recall", recall);
  if (reply === undefined) return err("its agent has no session with this server");
  if (!reply.ok) return err(sanitized(reply.error));
  const parse = (line: string): T[] => {
    const parsed = schema.safeParse(tryParseJson(line));
    return parsed.success ? [parsed.data] : [];
  };
  return ok(reply.value.lines.slice(0, recall.linesMax).flatMap(parse));
}

/**
 * Checks that a record belongs to this host and is well-formed. Operators paste its client and
 * request into a policy. So the address must not be a CIDR block, and the texts may contain only
 * bytes valid in a request head.
 */
export function isOwnDecision(
  { latest }: Pick<Hub, "latest">,
  host: string,
  { id, from, to, request }: DecisionRecord,
): boolean {
  const [namespace = "", name = ""] = to.workload?.split("/") ?? [];
  const known = (latest?.facts ?? EMPTY_MESH_INDEX).workload(namespace, name);
  return (
    tagOf(id) === hostTag(host) &&
    (to.workload === undefined || known?.hosts.has(host) === true) &&
    (from.address === "" || ipFamily(from.address) !== 0) &&
    /^[!-~\x80-\xff]*$/.test([from.identity, request?.method, request?.path].join(""))
  );
}
