// Response types of the dashboard's routes below /dashboard/views/. Times use the server's wall
// clock, whose current value is `nowMs`.

import type { Explanation } from "#agent/api/messages/decision.ts";
import type { EdgeSample } from "#agent/api/messages/edge-report.ts";
import type { FailedCall } from "#agent/api/messages/failed-call.ts";
import type { HostReport } from "#agent/api/messages/host-report.ts";
import type { PolicyChange } from "#agent/api/session/explain.ts";
import type { HostGap, RecordingSummary } from "#agent/api/session/recordings.ts";
import type { FieldChange } from "./audit.ts";

/** `kind` is the result of kindOf(), so the two kinds of Gateway differ. */
export interface ResourceName {
  readonly kind: string;
  readonly namespace: string;
  readonly name: string;
}

export interface HostRow {
  readonly name: string;
  readonly addresses: readonly string[];
  readonly labels: { readonly [name: string]: string };
  /** `NAMESPACE/NAME` */
  readonly workloads: readonly string[];
  /**
   * `elsewhere`: connected to a config server that did not respond. `unseen`: not connected since
   * this server started.
   */
  readonly session: "connected" | "elsewhere" | "disconnected" | "unseen";
  /** When the host connected or disconnected. */
  readonly sinceMs?: number | undefined;
  readonly agentVersion?: string | undefined;
  /** The version of the configuration that the agent acknowledged. */
  readonly configVersion?: number | undefined;
  readonly certificate?: Expiry | undefined;
  /** Absent: the host is not connected, or `noReport` gives the reason. */
  readonly report?: Omit<HostReport, "problems" | "certificates"> | undefined;
  readonly noReport?: string | undefined;
  /**
   * Requests and connections per second over the last minute. Absent: the host is not connected.
   */
  readonly calls?: { readonly inbound: number; readonly outbound: number } | undefined;
  /** `idle`: this server has no report from the host and no recorded problem. */
  readonly health: "ok" | "degraded" | "failing" | "idle";
  /** Most severe first. */
  readonly problems: readonly string[];
}

/** GET hosts */
export interface HostsPage {
  readonly nowMs: number;
  readonly version: number;
  readonly hosts: readonly HostRow[];
  /** Why selected tasks are not protected. Their machines may not be hosts of the mesh. */
  readonly taskErrors: readonly string[];
  /** A sentence for each other config server whose data is missing. */
  readonly missing: readonly string[];
}

/** GET host?name= */
export interface HostPage {
  readonly nowMs: number;
  readonly version: number;
  readonly host: HostRow;
  readonly joinedAtMs: number;
  readonly group?: string | undefined;
  readonly serviceAccounts: readonly string[];
  readonly certificates: readonly CertificateRow[];
  /** A sentence for each other config server whose data is missing. */
  readonly missing: readonly string[];
}

export interface Expiry {
  readonly notAfterMs: number;
  /** `overdue`: its automatic renewal should have happened. `soon`: an operator must replace it. */
  readonly state: "expired" | "overdue" | "soon" | "valid";
}

export interface CertificateRow extends Expiry {
  readonly kind: "root" | "intermediate" | "server" | "gateway" | "host" | "workload";
  readonly name: string;
  readonly host?: string | undefined;
  /** How it is renewed, or the operator's next action. */
  readonly note: string;
}

/** GET certificates */
export interface CertificatesPage {
  readonly nowMs: number;
  /** Earliest expiry first. */
  readonly certificates: readonly CertificateRow[];
  /** One sentence for each gap in the certificate list. */
  readonly gaps: readonly string[];
}

export interface Author {
  readonly user: string;
  readonly atMs: number;
  readonly version: number;
}

/** The parts of the mesh that a resource applies to. */
export interface Reach {
  /** Human-readable, for example `the whole mesh`. */
  readonly scope: string;
  /** `NAMESPACE/NAME` */
  readonly workloads: readonly string[];
  /** Canonical hosts. */
  readonly services: readonly string[];
  /** Gateways that it attaches to, or VirtualServices that delegate to it. */
  readonly parents: readonly ResourceName[];
  /** It names workloads, services or parents, and the mesh has none of them. */
  readonly isEmpty: boolean;
}

export interface PolicyRow extends ResourceName {
  readonly effect: string;
  /** As Reach.scope, with counts. */
  readonly matches: string;
  readonly isEmpty: boolean;
  /** Absent: its last change is no longer in the audit log. */
  readonly author?: Author | undefined;
}

/** GET policies */
export interface PoliciesPage {
  readonly nowMs: number;
  readonly policies: readonly PolicyRow[];
  /** Why authors may be missing. */
  readonly problem?: string | undefined;
}

/** GET resource?kind=&namespace=&name= */
export interface ResourcePage {
  readonly nowMs: number;
  /** Absent: the resource was deleted, and only its history is left. */
  readonly stored?: {
    readonly effect: string;
    readonly yaml: string;
    readonly hasHiddenValues: boolean;
    /** Absent: the resource is neither a policy nor a route. */
    readonly reach?: Reach | undefined;
    readonly warnings: readonly string[];
    readonly author?: Author | undefined;
  };
  /** Newest first. */
  readonly changes: readonly ChangeRow[];
  readonly problem?: string | undefined;
}

export interface ChangeRow extends Author {
  /** The first of its `lineCount` audit lines. */
  readonly lines: readonly string[];
  readonly lineCount: number;
}

/** GET changes?text=&before=&all= */
export interface ChangesPage {
  readonly nowMs: number;
  /** Newest first. */
  readonly changes: readonly ChangeRow[];
  readonly hasOlder: boolean;
  /** The oldest version that was searched. */
  readonly oldestVersion?: number | undefined;
  readonly problem?: string | undefined;
}

export interface ResourceDiff extends ResourceName {
  readonly action: "created" | "changed" | "deleted";
  /** The output of lineDiff(). */
  readonly lines: readonly string[];
  readonly omittedLines: number;
}

/** GET change?version= */
export interface ChangePage extends Author {
  readonly nowMs: number;
  readonly diffs: readonly ResourceDiff[];
  /** Audit records that no diff covers. */
  readonly records: readonly {
    readonly action: string;
    readonly changes: readonly FieldChange[];
  }[];
  /** Number of audit lines omitted. */
  readonly omitted: number;
  /** Absent: `notes` gives the reason. */
  readonly undo?: string | undefined;
  readonly notes: readonly string[];
}

/** GET explain, with the options of `meshctl explain` as its query. */
export interface ExplainPage {
  readonly version: number;
  /** Workloads with the same explanation share one entry. */
  readonly verdicts: readonly (Omit<Explanation, "admit"> & {
    readonly workloads: readonly string[];
    readonly admit: readonly (PolicyChange & { readonly yaml: string })[];
  })[];
  readonly notes: readonly string[];
  /** The equivalent shell command. */
  readonly command: string;
}

/** GET names: suggestions for the search and the `explain` form. No agent is queried. */
export interface NamesPage {
  /** Names of services and workloads. */
  readonly names: readonly string[];
  readonly hosts: readonly Pick<HostRow, "name" | "addresses">[];
  /** All resources except Workloads. */
  readonly resources: readonly ResourceName[];
}

export interface FailedCallView extends Omit<FailedCall, "agoMs" | "decision"> {
  /** Human-readable meaning of the flags. */
  readonly meaning: string | undefined;
  readonly atMs: number;
  readonly host: string;
  readonly reporter: EdgeSample["reporter"];
  /** Absent: the request was not sampled, or the MeshConfig has no trace URL. */
  readonly traceUrl?: string | undefined;
  readonly decision?: { readonly id: string; readonly reason: string } | undefined;
}

/** GET /dashboard/recording?id=ID */
export interface RecordingPage extends RecordingSummary {
  readonly atMs: number;
  /** Newest first. */
  readonly calls: readonly FailedCallView[];
  /** With these roles the operator would see more calls. */
  readonly missingRoles: readonly string[];
  /** A sentence for each other config server whose data is missing. */
  readonly missing: readonly string[];
  readonly gaps: readonly HostGap[];
}
