// Dashboard routes for recordings and denied requests (docs/design/telemetry.md). Every operator
// can see that an edge failed and which client was denied. Individual requests require the tap
// role, checked on every read, and the audit log records the reader.

import { type Context, Hono } from "hono";
import { createMiddleware } from "hono/factory";
import * as z from "zod";
import type { RecordingPage } from "#agent/api/operator/page-views.ts";
import { mayTap, tapperOf } from "#agent/api/operator/roles.ts";
import {
  type RecordingsPage,
  type RefusalPage,
  type RefusalsPage,
  withoutParameters,
} from "#agent/api/session/recordings.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { isOnEdge, namespaceOf, refusalPage, refusalRows } from "#registry/diagnose/denial-view.ts";
import type { DenialCollector, Refusal } from "#registry/diagnose/denials.ts";
import { compiledOn, findDecision } from "#registry/diagnose/find-decision.ts";
import { isOwnDecision } from "#registry/diagnose/recall.ts";
import {
  meshRecording,
  meshRecordings,
  meshRefusals,
  recordingShareOf,
  recordingsQuery,
  refusalElsewhere,
  refusalQuery,
  roundShareOf,
} from "#registry/diagnose/recorder-share.ts";
import type { Recordings } from "#registry/diagnose/recordings.ts";
import { auditReading } from "#registry/http/call-audit.ts";
import { refuse, tooSoon } from "#registry/http/errors.ts";
import { topic } from "#registry/http/peers.ts";
import { AGENTS_WITHIN_MS } from "#registry/peers/other-servers.ts";
import { onlySessions, type SessionEnv } from "./only-sessions.ts";
import type { OperatorSessions } from "./sessions.ts";
import { recordingPage, summaryOf } from "./views/recording-view.ts";

export interface RecorderDeps
  extends Pick<ServerCore, "hub" | "mesh" | "others" | "limits" | "clock" | "timers"> {
  readonly recordings: Recordings;
  readonly refusals: DenialCollector;
  readonly sessions: OperatorSessions;
}

const NO_SUCH_RECORDING =
  "there is no such recording: a server records an edge from 5 % of failed or refused calls, or with a failing path, and keeps that for a day or until it restarts";

export function recorderRoutes(deps: RecorderDeps) {
  const { hub, mesh, refusals, others, clock } = deps;
  const audited = async (c: Context<SessionEnv>, page: object): Promise<Response> =>
    (await auditReading(c, c.var.session.operator, deps)) ?? c.json(page);
  const operator = onlySessions(deps.sessions);
  const polls = limitPolls(deps);
  return new Hono<SessionEnv>()
    .get("/recordings", operator, polls, async (c) => {
      const { all, isFull, missing } = await meshRecordings(deps);
      const atMs = clock.wallMs();
      const summaries = all.map((one) => summaryOf(one, atMs)).reverse();
      return c.json({ atMs, recordings: summaries, isFull, missing } satisfies RecordingsPage);
    })
    .get("/recording", operator, polls, async (c) => {
      const { id, edge } = c.req.query();
      const { recording, missing } = await meshRecording(deps, id, edge);
      const { latest } = hub;
      if (recording === undefined || latest === undefined)
        return refuse(c, 404, "not_found", [NO_SUCH_RECORDING, ...missing].join(". "));
      const viewing = {
        roles: c.var.session.roles,
        latest,
        mesh: mesh.settings,
        atMs: clock.wallMs(),
      };
      const page: RecordingPage = { ...recordingPage(recording, viewing), missing };
      return page.calls.length > 0 ? audited(c, page) : c.json(page);
    })
    .get("/refusals", operator, polls, async (c) => {
      const { refusals: all, ...coverage } = await meshRefusals(refusals.read(), others, hub);
      const { from, to, mtls } = c.req.query();
      const edge = from && to ? { from, to, isMtls: mtls === "all" } : undefined;
      const wanted = edge && hub.latest ? all.filter(isOnEdge(edge, hub.latest)) : all;
      const rows = refusalRows(wanted, c.var.session.roles, mesh.settings.trustDomain);
      const hosts = hub.latest?.facts.hostCount ?? 0;
      const page: RefusalsPage = { ...coverage, atMs: clock.wallMs(), rows, hosts };
      return rows.some(({ call }) => call) ? audited(c, page) : c.json(page);
    })
    .get("/refusal", operator, polls, async (c) => {
      const found = await findAnywhere(deps, c.req.query("id") ?? "");
      if (!found.ok) return refuse(c, 404, "unknown_decision", found.error);
      const { host, record } = found.value;
      const namespace = namespaceOf(record);
      if (!mayTap(c.var.session.roles, namespace))
        return refuse(c, 403, "forbidden", `this needs the role ${tapperOf(namespace)} or admin`);
      const workload =
        hub.latest && compiledOn(host, record.to.workload, hub.latest, mesh.settings);
      const page: RefusalPage = refusalPage(
        found.value,
        workload,
        clock.wallMs(),
        mesh.settings.trustDomain,
      );
      return audited(c, page);
    });
}

/** The queries that other servers may send. The responses contain only this server's own data. */
export const recorderTopics = (deps: RecorderDeps) => ({
  recordings: topic(recordingsQuery, ({ edge }) => recordingShareOf(deps.recordings, edge)),
  refusals: topic(z.strictObject({}), async () =>
    roundShareOf(await deps.refusals.readWithin(AGENTS_WITHIN_MS, deps.timers)),
  ),
  refusal: topic(refusalQuery, async ({ id }) => {
    const found = await findRefusal(deps, deps.refusals, id);
    return found.ok ? [found.value] : [];
  }),
});

async function findAnywhere(deps: RecorderDeps, id: string): Promise<Result<Refusal, string>> {
  const own = await findRefusal(deps, deps.refusals, id);
  if (own.ok) return own;
  const { found, missing } = await refusalElsewhere(id, deps.others, deps.hub);
  return found === undefined ? err([own.error, ...missing].join(". ")) : ok(found);
}

const limitPolls = ({ limits }: RecorderDeps) =>
  createMiddleware<SessionEnv>(async (c, next) => {
    const waitMs = limits.poll(c.var.session.operator);
    return waitMs > 0 ? tooSoon(c, waitMs, "too many requests by this operator") : next();
  });

/**
 * Finds a denial by id. The server's own copies come first, because the host may have dropped the
 * record. The error includes a hint.
 */
async function findRefusal(
  { hub, mesh, recordings }: RecorderDeps,
  refusals: DenialCollector,
  id: string,
): Promise<Result<Refusal, string>> {
  const recorded = recordings.all
    .flatMap(({ witnesses }) => witnesses)
    .flatMap(({ host, calls }) =>
      calls.flatMap(({ decision: record }) => (record ? { host, record } : [])),
    );
  const cached = [...refusals.last, ...recorded.reverse()].find(({ record }) => record.id === id);
  if (cached !== undefined) return ok(cached);
  const found = await findDecision({ hub, mesh: mesh.settings }, id);
  if (!found.ok) return err(`${found.error.message}: ${found.error.hint}`);
  const { host, record } = found.value;
  return isOwnDecision(hub, host, record)
    ? ok({ host, record: withoutParameters(record) })
    : err(`host ${host} does not run the workload of that decision`);
}
