// HTTP routes of the admin socket (for operators on the host) and the metrics port (for Prometheus
// and health checks). The main thread, which carries no traffic, serves both.

import type { DecisionResponse } from "#agent/api/messages/decision.ts";
import {
  ADMIN_PATHS,
  type AgentCertificate,
  type AgentStatus,
  type DnsNameStatus,
  ISTIO_METRICS_PATH,
} from "#agent/api/session/admin.ts";
import type { MembersResponse } from "#agent/api/session/gossip.ts";
import { isUrlList } from "#agent/api/session/server-list.ts";
import { isLogLevel, type LogLevel } from "#agent/base/log.ts";
import type { Result } from "#agent/base/result.ts";
import type { ThreadFault } from "#agent/control/supervisor/thread-messages.ts";
import type { AccessLogMode } from "#agent/observe/logs/access-log.ts";
import { PROMETHEUS_TEXT } from "#agent/observe/metrics/prometheus.ts";
import type { LocalResponse } from "#agent/os/tcp/local-http.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

export interface AdminSource {
  status(): AgentStatus;
  snapshot(): Snapshot | undefined;
  certificates(): readonly AgentCertificate[];
  names(): readonly DnsNameStatus[];
  members(): MembersResponse;
  /**
   * Prometheus text. With `inSeconds`, request durations are in seconds instead of Istio's
   * milliseconds.
   */
  metrics(inSeconds: boolean): LocalResponse["body"];
  /** Undefined if the agent is ready. */
  notReadyReason(): string | undefined;
  /** A drain fails only the health check of load balancers, because it is no fault. */
  isDrained(): boolean;
  setAccessLog(mode: AccessLogMode): void;
  setLogLevel(level: LogLevel, forMs: number): void;
  /** Starts renewal and returns the number of certificates requested. */
  renew(): number;
  /** Stores a config server's URL, and connects to it. */
  reconnect(url: string): void;
  /** Fault injection for tests: makes a data thread throw, stall, or stay busy for two seconds. */
  fault(thread: number, kind: ThreadFault): "done" | "not_allowed" | "no_such_thread";
}

const json = (value: unknown): LocalResponse => ({
  status: 200,
  contentType: "application/json",
  body: `${JSON.stringify(value)}\n`,
});
const text = (
  status: number,
  body: LocalResponse["body"],
  contentType = "text/plain",
): LocalResponse => ({
  status,
  contentType,
  body,
});

/** Handles a request on the metrics port. No route here exposes configuration or changes state. */
export function handleMetricsRequest(
  source: AdminSource,
  method: string,
  target: string,
): LocalResponse {
  if (method !== "GET" && method !== "HEAD") return text(405, "GET only\n");
  const path = URL.parse(target, "http://metrics")?.pathname;
  if (path === ADMIN_PATHS.metrics || path === ISTIO_METRICS_PATH)
    return text(200, source.metrics(path === ADMIN_PATHS.metrics), PROMETHEUS_TEXT);
  if (path === ADMIN_PATHS.ready) {
    if (source.isDrained()) return text(503, "not ready: drained; see `meshctl host undrain`\n");
    const reason = source.notReadyReason();
    return reason === undefined ? text(200, "ready\n") : text(503, `not ready: ${reason}\n`);
  }
  return text(404, `try ${ADMIN_PATHS.metrics} or ${ADMIN_PATHS.ready}\n`);
}

/**
 * Matches the request to restart the agent's executable in place
 * (agent/control/upgrade/upgrade.ts). The response is sent once the new process serves.
 */
export const isUpgrade = (method: string, target: string): boolean =>
  method === "PUT" && target === ADMIN_PATHS.upgrade;

export const isRollback = (method: string, target: string): boolean =>
  method === "PUT" && target === ADMIN_PATHS.rollback;

export const isReload = (method: string, target: string): boolean =>
  method === "PUT" && target === ADMIN_PATHS.reload;

export const upgradeResponse = (outcome: Result<number, string>): LocalResponse =>
  outcome.ok ? json({ pid: outcome.value }) : text(500, `${outcome.error}\n`);

/** Returns the requested decision id, or undefined for any other request. */
export const decisionIdIn = (method: string, target: string): string | undefined =>
  method === "GET" && target.startsWith(ADMIN_PATHS.decisions)
    ? target.slice(ADMIN_PATHS.decisions.length)
    : undefined;

export const decisionResponse = (found: Result<DecisionResponse, string>): LocalResponse =>
  found.ok ? json(found.value) : text(404, `${found.error}\n`);

/** Handles a request on the admin socket. */
export function handleAdminRequest(
  source: AdminSource,
  method: string,
  target: string,
): LocalResponse {
  // A target such as `//` is not a URL, and an exception here would crash the agent.
  const url = URL.parse(target, "http://admin");
  if (url === null) return text(400, "not a path\n");
  if (method === "PUT") return handlePut(source, url);
  if (method !== "GET") return text(405, "GET only\n");
  if (url.pathname === ADMIN_PATHS.status) return json(source.status());
  if (url.pathname === ADMIN_PATHS.certificates) return json(source.certificates());
  if (url.pathname === ADMIN_PATHS.names) return json(source.names());
  if (url.pathname === ADMIN_PATHS.members) return json(source.members());
  if (url.pathname === ADMIN_PATHS.snapshot) {
    const snapshot = source.snapshot();
    return snapshot === undefined ? text(503, "no snapshot yet\n") : json(snapshot);
  }
  return handleMetricsRequest(source, method, target);
}

function handleFault(source: AdminSource, params: URLSearchParams): LocalResponse {
  const kind = params.get("kind");
  const thread = params.get("thread") ?? "";
  if ((kind !== "throw" && kind !== "stall" && kind !== "busy") || !/^[0-9]{1,3}$/.test(thread)) {
    return text(400, "expected thread=N and kind=throw, stall or busy\n");
  }
  const done = source.fault(Number(thread), kind);
  if (done === "done") return json({ thread: Number(thread), kind });
  return done === "not_allowed"
    ? text(403, "this agent was not started with --test-faults\n")
    : text(404, "there is no such thread\n");
}

const LEVEL_SECONDS_MAX = 86_400;

function handleLogLevel(source: AdminSource, params: URLSearchParams): LocalResponse {
  const [level, seconds] = [params.get("level") ?? "", Number(params.get("seconds") ?? 600)];
  if (!isLogLevel(level)) return text(400, "level must be error, warn, info or debug\n");
  if (!(seconds >= 1 && seconds <= LEVEL_SECONDS_MAX))
    return text(400, `seconds must be from 1 to ${LEVEL_SECONDS_MAX}\n`);
  source.setLogLevel(level, seconds * 1_000);
  return json({ level, seconds });
}

function handlePut(source: AdminSource, { pathname, searchParams }: URL): LocalResponse {
  if (pathname === ADMIN_PATHS.renew) return json({ requested: source.renew() });
  if (pathname === ADMIN_PATHS.reconnect) {
    const url = searchParams.get("url") ?? "";
    if (!isUrlList([url])) return text(400, "url must be https://HOST:PORT\n");
    source.reconnect(url);
    return json({ url });
  }
  if (pathname === ADMIN_PATHS.fault) return handleFault(source, searchParams);
  if (pathname === ADMIN_PATHS.logLevel) return handleLogLevel(source, searchParams);
  if (pathname !== ADMIN_PATHS.accessLog) return text(405, "GET only\n");
  const mode = searchParams.get("mode");
  if (mode !== "off" && mode !== "on" && mode !== "errors") {
    return text(400, "mode must be off, on or errors\n");
  }
  source.setAccessLog(mode);
  return json({ mode });
}
