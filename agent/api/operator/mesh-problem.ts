// An entry of the mesh's list of problems, for `meshctl status`, the dashboard and the alerts.

export interface MeshProblem {
  /** `error`: traffic fails, or the mesh cannot apply its configuration. */
  readonly severity: "error" | "warning";
  /** A stable id of the cause, for programs. */
  readonly code: string;
  /** Names the services, workloads, gateway, host or server. It stays the same while the cause lasts. */
  readonly place: string;
  readonly message: string;
  /** The action that the operator should take. */
  readonly hint: string;
}

/** A gap in the mesh's protection that an operator may intend. It raises no alert. */
export interface MeshNotice {
  /** `policy_unused`, `port_open`, `address_unverified` or `list_truncated`. */
  readonly code: string;
  readonly place: string;
  readonly message: string;
  readonly hint: string;
}
