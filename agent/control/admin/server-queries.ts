// The agent's handlers of the config server's queries (agent/api/messages/queries.ts). Each
// validates its body. Their code is loaded on first use.

import type { ProbesReport } from "#agent/api/messages/probes-report.ts";
import type { QueryHandlers } from "#agent/api/messages/queries.ts";
import { REPORT_TEXT_CHARS_MAX, REPORTED_PROBES_MAX } from "#agent/api/session/host-report.ts";
import {
  CANARY_SECONDS_MAX,
  CANARY_SECONDS_MIN,
  isBuildName,
  type UpgradeOrder,
} from "#agent/api/session/upgrades.ts";
import type { Timers } from "#agent/base/clock.ts";
import { Lazy } from "#agent/base/lazy.ts";
import { err, ok } from "#agent/base/result.ts";
import type { HostComponents } from "#agent/control/host/host-components.ts";
import type { CallStore } from "#agent/control/supervisor/call-store.ts";
import type { DataThreads } from "#agent/control/supervisor/data-threads.ts";
import type { BuildSwitch } from "#agent/control/upgrade/build-switch.ts";
import { tryRenewCachedReads } from "#agent/os/files/cached-reads.ts";
import { hostRunner } from "#agent/os/process/exec.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { DrainReportDeps } from "./drain-reports.ts";
import type { ExplainHandler } from "./explain.ts";
import type { AdminSource } from "./routes.ts";
import type { TapHandlerDeps } from "./tap.ts";

interface ServerQueriesDeps extends TapHandlerDeps, DrainReportDeps {
  readonly timers: Timers;
  readonly threads: DataThreads;
  readonly callStore: Pick<CallStore, "read">;
  readonly explainHandler: ExplainHandler;
  readonly healthChecks: Lazy<Pick<ProbesReport, "checked">>;
  readonly builds: Pick<BuildSwitch, "order">;
  readonly host: Pick<HostComponents, "probes" | "redirect" | "owners">;
  /** Undefined for 0.1.0. */
  serverVersion(): string | undefined;
  snapshot(): Snapshot | undefined;
  readonly source: Pick<AdminSource, "status" | "certificates" | "notReadyReason">;
}

export function serverQueries(deps: ServerQueriesDeps): QueryHandlers {
  const { explainHandler, builds, source } = deps;
  const taps = new Lazy(async () => new (await import("./tap.ts")).TapHandler(deps));
  /** Concurrent queries share one list of the host's sockets. */
  let reading: ReturnType<typeof readCalls> | undefined;
  return {
    decision: (id) => explainHandler.explain(id),
    async report() {
      const { ownReport } = await import("./own-report.ts");
      await tryRenewCachedReads(deps.timers);
      return ok(ownReport(source.status(), source.certificates()));
    },
    async upgrade(body) {
      const order = parseOrder(body);
      return order === undefined ? err("the upgrade order is malformed") : builds.order(order);
    },
    tap: async (body) => (await taps.load()).read(body),
    recall: async (body) => (await taps.load()).recall(body),
    gateways: async () => deps.gateways.value?.boundedReports() ?? ok([]),
    calls: (body) => {
      // A server of 0.1.0 rejects them, also one that only forwards the query.
      if (body !== "bypasses" || deps.serverVersion() === undefined) return deps.callStore.read();
      reading ??= readCalls(deps).finally(() => {
        reading = undefined;
      });
      return reading;
    },
    drain: async () => (await import("./drain-reports.ts")).reportDrain(deps),
    apps: async () => (await import("./drain-reports.ts")).reportApps(deps),
    probes: async () =>
      ok({
        failures: bounded(deps.host.probes.value?.failures),
        checked: bounded(deps.healthChecks.value?.checked),
      }),
    route: async (body) => (await import("./route-probe.ts")).probeRoute(body),
    exchange: async (body) =>
      (await import("./address-exchange.ts")).exchangeSecrets(body, deps.timers),
  };
}

const bounded = <Result extends { readonly reason?: string | undefined }>(
  all: readonly Result[] = [],
): Result[] =>
  all
    .slice(0, REPORTED_PROBES_MAX)
    .map((one) => ({ ...one, reason: one.reason?.slice(0, REPORT_TEXT_CHARS_MAX) }));

async function readCalls({ callStore, host, timers, ...deps }: ServerQueriesDeps) {
  const [record, snapshot] = [callStore.read(), deps.snapshot()];
  if (snapshot === undefined || !host.redirect.status.isApplied) return record;
  const { withBypasses } = await import("./bypassing-calls.ts");
  const uidOf = (user: string) => host.owners.uidOf(user);
  const { settings } = host.redirect;
  return withBypasses(record, { snapshot, settings, runner: hostRunner(), timers, uidOf });
}

export function parseOrder(value: unknown): UpgradeOrder | undefined {
  const { action, build, canarySeconds } = (value ?? {}) as { readonly [name: string]: unknown };
  if (action === "report" || action === "abort") return { action };
  if (typeof build !== "string" || !isBuildName(build)) return undefined;
  if (action === "promote") return { action, build };
  if (action !== "try" || typeof canarySeconds !== "number") return undefined;
  const isBounded = canarySeconds >= CANARY_SECONDS_MIN && canarySeconds <= CANARY_SECONDS_MAX;
  return isBounded ? { action, build, canarySeconds } : undefined;
}
