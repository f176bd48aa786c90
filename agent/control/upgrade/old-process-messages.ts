// Messages between the serving agent and an old process (ADR 80). The two are different builds,
// perhaps years apart. Readers therefore ignore unknown messages and fields, and any other change
// needs a new FORMAT.

import type { CallRecord } from "#agent/api/messages/call-record.ts";
import type { ConfigUnit, SignedManifest } from "#agent/api/session/session.ts";
import type { PoolHealth } from "#agent/control/gossip/gossip-pool.ts";
import type { ThreadKeys } from "#agent/control/supervisor/thread-messages.ts";
import type { AccessLogMode } from "#agent/observe/logs/access-log.ts";
import type { GrownSeries } from "#agent/observe/metrics/series-growth.ts";
import type { ReportedCalls } from "#agent/os/tcp/original-destinations.ts";
import type { ReadinessByKey } from "#agent/policy/snapshot.ts";
import type { LimitUsage } from "./limit-usage.ts";

const FORMAT = 1;
export const REPORT_EVERY_MS = 1_000;

/** Each old process listens here on a socket of its own. /run never waits for a disk. */
export const socketDirectory = (adminSocket: string): string => `${adminSocket}.old`;
export const socketPath = (adminSocket: string, pid: number): string =>
  `${socketDirectory(adminSocket)}/${pid}.${FORMAT}`;
/** Returns undefined if the file is not a socket of this format. */
export const pidOfSocket = (name: string): number | undefined =>
  Number(new RegExp(`^([1-9][0-9]{0,9})\\.${FORMAT}$`).exec(name)?.[1]) || undefined;

/** An old process runs neither gossip nor probes. */
export interface SharedHealth extends PoolHealth {
  /** See Snapshot.ownReadiness. */
  readonly own: ReadinessByKey | undefined;
}

export type ToOldProcess =
  | ({ readonly type: "health" } & SharedHealth)
  | { readonly type: "keys"; readonly keys: ThreadKeys }
  /**
   * A bare hash refers to a unit of the previous `version` on this connection. The reply is
   * `applied`.
   */
  | {
      readonly type: "version";
      readonly manifest: SignedManifest;
      readonly units: readonly (ConfigUnit | string)[];
    }
  | { readonly type: "revoked"; readonly ids: readonly string[] }
  | { readonly type: "access_log"; readonly mode: AccessLogMode }
  /** Conntrack entries are missing. The reply is `redirected_calls`. */
  | { readonly type: "list_redirected" }
  /** The sender was replaced, and its successor connects instead. */
  | { readonly type: "replaced" }
  /** The service stops or restarts, or there are too many old processes. */
  | { readonly type: "stop" };

export interface OldProcessReport {
  readonly type: "report";
  /** The build's name in the package, or else the agent's version. */
  readonly build: string;
  readonly replacedSeconds: number;
  readonly connections: number;
  readonly residentBytes: number;
  /** Limit usage. Absent while relays are still being handed over. */
  readonly limitUsage?: LimitUsage | undefined;
  /** Metric deltas since the previous report. */
  readonly series: readonly GrownSeries[];
  /** The calls that it has collected since the previous report. */
  readonly calls?: CallRecord | undefined;
}

export type FromOldProcess =
  | OldProcessReport
  | { readonly type: "applied" }
  | ({ readonly type: "redirected_calls" } & ReportedCalls);
