// What the serving agent and an old process send each other (record 80). The two are different builds, perhaps years apart.
// So a reader ignores unknown messages and fields, and any other change needs a new FORMAT.
import type { ConfigUnit, SignedManifest } from "../../api/session/session.ts";
import type { AccessLogMode } from "../../observe/logs/access-log.ts";
import type { GrownSeries } from "../../observe/metrics/series-growth.ts";
import type { ThreadKeys } from "../supervisor/thread-messages.ts";
import type { LimitUsage } from "./limit-usage.ts";

const FORMAT = 1;
export const REPORT_EVERY_MS = 1_000;

/** Each old process listens here on a socket of its own. */
export const socketDirectory = (stateDir: string): string => `${stateDir}/old`;
export const socketPath = (stateDir: string, pid: number): string =>
  `${socketDirectory(stateDir)}/${pid}.${FORMAT}`;
/** Undefined: the file is no socket of this format. */
export const pidOfSocket = (name: string): number | undefined =>
  Number(new RegExp(`^([1-9][0-9]{0,9})\\.${FORMAT}$`).exec(name)?.[1]) || undefined;

export type ToOldProcess =
  | { readonly type: "keys"; readonly keys: ThreadKeys }
  /** A hash stands for a unit of the previous `version` on this connection. Answered by `applied`. */
  | {
      readonly type: "version";
      readonly manifest: SignedManifest;
      readonly units: readonly (ConfigUnit | string)[];
    }
  | { readonly type: "access_log"; readonly mode: AccessLogMode }
  /** The sender was replaced, and its successor connects instead. */
  | { readonly type: "replaced" }
  /** The service stops or restarts, or there are too many old processes. */
  | { readonly type: "stop" };

export interface OldProcessReport {
  readonly type: "report";
  /** The package's name of the build, or else the agent's version. */
  readonly build: string;
  readonly replacedSeconds: number;
  readonly connections: number;
  readonly residentBytes: number;
  /** Absent while its relays still move. */
  readonly held?: LimitUsage | undefined;
  /** Since its previous report. */
  readonly series: readonly GrownSeries[];
}

export type FromOldProcess = OldProcessReport | { readonly type: "applied" };
