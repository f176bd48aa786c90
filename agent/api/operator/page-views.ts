// The answers of the dashboard's routes below /dashboard/views/. Types only. Times are of the server's wall clock, which `nowMs` gives.

import type { Explanation, PolicyChange } from "../session/explain.ts";
import type { HostReport } from "../session/host-report.ts";
import type { FieldChange } from "./audit.ts";

/** `kind` as kindOf() has it, so the two kinds of Gateway differ. */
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
  /** `elsewhere`: at a config server that did not answer. `unseen`: not connected since this server started. */
  readonly session: "connected" | "elsewhere" | "away" | "unseen";
  /** Start of the session, or of the absence. */
  readonly sinceMs?: number | undefined;
  readonly agentVersion?: string | undefined;
  /** The version of the configuration that the agent acknowledged. */
  readonly configVersion?: number | undefined;
  readonly certificate?: Expiry | undefined;
  /** Absent: the host is not connected, or `noReport` gives the reason. */
  readonly report?: Omit<HostReport, "problems" | "certificates"> | undefined;
  readonly noReport?: string | undefined;
  /** Requests and connections a second over the last minute. Absent: the host is not connected. */
  readonly calls?: { readonly inbound: number; readonly outbound: number } | undefined;
  /** `idle`: this server has no report of the host, and knows of no problem. */
  readonly health: "ok" | "degraded" | "failing" | "idle";
  /** The worst first. */
  readonly problems: readonly string[];
}

/** GET hosts */
export interface HostsPage {
  readonly nowMs: number;
  readonly version: number;
  readonly hosts: readonly HostRow[];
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
  /** The first to expire first. */
  readonly certificates: readonly CertificateRow[];
  /** The certificates that the list lacks, a sentence each. */
  readonly gaps: readonly string[];
}

export interface Author {
  readonly who: string;
  readonly atMs: number;
  readonly version: number;
}

/** The parts of the mesh that a resource applies to. */
export interface Reach {
  /** In words: `the whole mesh`. */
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
  /** Absent: the audit no longer has its last change. */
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
  /** Absent: it is not stored, and only its history is left. */
  readonly stored?: {
    readonly effect: string;
    readonly yaml: string;
    readonly hasHiddenValues: boolean;
    /** Absent: it is no policy or route. */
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
  /** As lineDiff() gives them. */
  readonly lines: readonly string[];
  readonly omittedLines: number;
}

/** GET change?version= */
export interface ChangePage extends Author {
  readonly nowMs: number;
  readonly diffs: readonly ResourceDiff[];
  /** The audit's lines that no diff shows. */
  readonly records: readonly { readonly what: string; readonly changes: readonly FieldChange[] }[];
  /** Lines of the audit that are left out. */
  readonly omitted: number;
  /** Absent: `notes` gives the reason. */
  readonly undo?: string | undefined;
  readonly notes: readonly string[];
}

/** GET explain, with the options of `meshctl explain` as its query. */
export interface ExplainPage {
  readonly version: number;
  /** Workloads with the same explanation share one. */
  readonly verdicts: readonly (Omit<Explanation, "admit"> & {
    readonly workloads: readonly string[];
    readonly admit: readonly (PolicyChange & { readonly yaml: string })[];
  })[];
  readonly notes: readonly string[];
  /** The same question for a shell. */
  readonly command: string;
}

/** GET names: for the search and the form of `explain`. It asks no agent. */
export interface NamesPage {
  /** Of services and workloads. */
  readonly names: readonly string[];
  readonly hosts: readonly Pick<HostRow, "name" | "addresses">[];
  /** All but the Workloads. */
  readonly resources: readonly ResourceName[];
}
