// The forms of a change on its way through Mesh: the request, the computed rows, and the refusal.

import type { AppliedResource } from "#agent/api/operator/operator-api.ts";
import type { Role } from "#agent/api/operator/roles.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem, Result } from "#agent/base/result.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import type { DeletionRequest } from "#registry/changes/review/deletions.ts";
import type { ReviewRequest } from "#registry/changes/review/review.ts";
import type { RecordedChange } from "#registry/changes/undo-log.ts";
import type { Fleet } from "#registry/changes/version-skew.ts";
import type { WorkLimit } from "#registry/changes/work-limit.ts";
import type { Edit, EditCheck } from "#registry/model/edits.ts";
import type { OtherChange } from "#registry/pending/other-changes.ts";
import type { HostRecord, MeshRows, MeshState, ResourceKey } from "#registry/store/store.ts";

export interface Refusal {
  readonly code:
    | "invalid_resource"
    | "agents_cannot_run"
    | "not_found"
    | "conflict"
    | "change_pending"
    | "unconfirmed"
    | "tests_failed"
    | "plan_changed"
    | "forbidden"
    | "changed_since";
  readonly problems: readonly Problem[];
}

export interface ApplyRequest extends DeletionRequest, Pick<OtherChange, "waitsForPending"> {
  readonly documents: readonly unknown[];
  readonly user: string;
  readonly isDryRun: boolean;
  /**
   * Only for admins. Stores the change even if `check` rejects it, or connected agents cannot
   * enforce all of it. Those problems become warnings, and such agents fail closed.
   */
  readonly isForced?: boolean;
  /** Absent: the operator may change everything. A dry run reports the check's problems as warnings. */
  readonly check?: EditCheck | undefined;
  /** The dry run of a request that is no dry run itself. `check` rejects it too. */
  readonly precedesCommit?: boolean;
  /** See ApplyResponse.planId. */
  readonly planId?: string | undefined;
  readonly isByWriter?: boolean;
  /** The roles of the operator for whom a dry run predicts its effect. Absent: it predicts nothing. */
  readonly predictsFor?: readonly Role[] | undefined;
  /** Only then does the server fetch modules and start plug-ins. */
  readonly isByAdmin?: boolean;
  /** Absent: the request may cause any amount of work. */
  readonly workLimit?: WorkLimit | undefined;
  /**
   * For operators who may not read provider headers. The response then does not depend on the
   * header values in `documents`, so it cannot confirm a guess. Requires a dry run, or a `check`
   * that denies the MeshConfig.
   */
  readonly ignoresProviderHeaders?: boolean;
  /**
   * The change that this one undoes. `documents` then holds the resources from before that change.
   */
  readonly undoes?: RecordedChange | undefined;
  /** Absent: the resources are stored at once. */
  readonly stage?: Stage | undefined;
}

/** Returns the transaction that starts a valid change in stages. */
export type Stage = (
  state: MeshState,
  change: Change,
  versions: Versions,
) => Result<Change, Refusal>;

export type Author = Pick<ApplyRequest, "user" | "isDryRun" | "isByWriter">;

export type Versions = { readonly before: Candidate; readonly after: Candidate };

export type PlannedChange = Versions & { readonly edits: readonly Edit[] };

export interface Change extends MeshRows {
  readonly put: readonly ResourceDocument[];
  readonly remove: readonly ResourceKey[];
  readonly putHosts: readonly HostRecord[];
  readonly actions: readonly string[];
  /** Creates a version, but no audit line. */
  readonly isUnaudited?: boolean;
}

/** A change with the inputs of its validation. */
export interface Computed extends OtherChange {
  readonly stage?: Stage | undefined;
  /** Present for an operator's change of resources. */
  readonly review?: ReviewRequest | undefined;
  /** Absent: only this server's agents are checked. */
  readonly remote?: Fleet["remote"];
  readonly onPlanned?: (versions: Versions) => void;
  readonly change: Change;
  readonly results?: readonly AppliedResource[];
  /** The resources for which the client wants warnings. */
  readonly titles?: readonly string[];
  readonly isByWriter?: boolean;
  readonly workLimit?: WorkLimit | undefined;
}
