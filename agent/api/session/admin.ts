// Paths and response types of the agent's admin API: JSON over HTTP on a unix socket that only its
// group may open. Used by `meshctl status`, `meshctl config` and scripts.

import type { GatewayProblem } from "#agent/api/messages/gateway-report.ts";
import type { HostBuilds } from "#agent/api/messages/upgrade-report.ts";
import type { FailClosedResource } from "./session.ts";

export const ADMIN_SOCKET = "/run/ironmesh/admin.sock";
/** The endpoints of UDP flows are beside the socket, because /run never waits for a disk. */
export const flowFileOf = (adminSocket: string): string => `${adminSocket}.flows`;
/** The measurements of a staged change, for the agent's next process. */
export const stageFileOf = (adminSocket: string): string => `${adminSocket}.stage`;
/**
 * Owned by the agent's user, and therefore separate from /var/log/ironmesh, where operators export
 * the audit log.
 */
export const LOG_DIR = "/var/log/ironmesh-agent";
/**
 * Istio's metrics path, with durations in milliseconds as in Istio. `/metrics` uses seconds,
 * following Prometheus conventions.
 */
export const ISTIO_METRICS_PATH = "/stats/prometheus";

export interface AgentStatus {
  readonly agentVersion: string;
  /** Absent: the agent was not installed from a package. */
  readonly builds?: HostBuilds | undefined;
  readonly host: string;
  readonly pid: number;
  readonly uptimeSeconds: number;
  /** Version of the snapshot in use; undefined before the first. */
  readonly epoch: number | undefined;
  readonly version: number | undefined;
  /** `disk`: the last good snapshot, loaded at start. `server`: pushed by the server. */
  readonly snapshotFrom: "disk" | "server" | undefined;
  readonly server: {
    readonly url: string;
    readonly isConnected: boolean;
    /** Its release. Absent: it is not connected, or runs 0.1.0. */
    readonly release?: string | undefined;
    readonly lastError: string | undefined;
  };
  /** The first expiry among the certificates of the host and its workloads, in Unix milliseconds. */
  readonly firstExpiryMs?: number | undefined;
  readonly workers: number;
  /** Maximum number of data threads under load. */
  readonly workersMax: number;
  /** Data threads that died or stalled and were replaced, since start. */
  readonly threadsReplaced: number;
  /** Includes the connections of old processes. */
  readonly openConnections: number;
  /** Processes that upgrades replaced and that still run, oldest first. */
  readonly oldProcesses: readonly OldProcessStatus[];
  /** `--upgrade-processes-max`. */
  readonly oldProcessesMax: number;
  /** The I/O backend for small socket calls. */
  readonly io: "io_uring" | "epoll";
  readonly redirect: {
    readonly backend: string;
    readonly mode: string;
    readonly isApplied: boolean;
    readonly problem: string | undefined;
    /** The last change of the rules failed. Absent: `problem` names a limit of this host. */
    readonly hasFailed?: true;
    /** One sentence for each Workload whose user or slice does not exist on this host yet. */
    readonly missing: readonly string[];
    /**
     * One sentence for each Workload whose user conflicts or whose port cannot be redirected.
     */
    readonly conflicts: readonly string[];
    /** Workloads (`NAMESPACE/NAME`) whose addresses on a container bridge the agent found in the kernel. */
    readonly bridged: readonly string[];
    /** Connections rejected because they did not arrive through the redirect. */
    readonly refused: number;
  };
  /** Why the last config version was rejected. */
  readonly problems: readonly string[];
  /**
   * Resources that run in a stricter, fail-closed form, because this agent does not support all
   * their fields. Absent: none.
   */
  readonly failClosed?: readonly FailClosedResource[] | undefined;
  /** Other warnings about this host's membership in the mesh. */
  readonly warnings: readonly AgentWarning[];
}
export interface OldProcessStatus {
  readonly pid: number;
  readonly build: string;
  /** Time since its upgrade. */
  readonly replacedSeconds: number;
  /** An HTTP/2 connection and each of its streams count as one each. */
  readonly connections: number;
  readonly residentBytes: number;
}
export interface AgentWarning {
  /**
   * Set if traffic fails because of it: the resource that cannot serve, as `KIND NAMESPACE/NAME`,
   * optionally followed by a part, such as ` port 443`. It stays the same while the cause lasts.
   */
  readonly unavailable?: string | undefined;
  /** A stable id for programs. */
  readonly code:
    | GatewayProblem["code"]
    | "access_log_failed"
    | "address_unverified"
    | "audit_sink_failed"
    | "app_not_ready"
    | "certificate_write_failed"
    | "workload_api_unavailable"
    | "clock_skew"
    | "container_helper_unreachable"
    | "container_runtime_unreachable"
    | "health_check_failed"
    | "health_check_no_quorum"
    | "host_is_clone"
    | "jwks_fetch_failed"
    | "local_path_blocked"
    | "redirect_failed"
    | "memory_lock_failed"
    | "metric_series_overflow"
    | "metrics_certificate_failed"
    | "path_mtu_black_hole"
    | "peer_unreachable"
    | "plugin_unavailable"
    | "oidc_unavailable"
    | "quota_unavailable"
    | "snapshot_lost"
    | "udp_blocked"
    | "undeclared_listeners"
    | "state_write_failed";
  readonly message: string;
  /** The action that the operator should take. */
  readonly hint: string;
  /** For `peer_unreachable`: the hosts, each with the errno of its last dial. */
  readonly peers?: readonly { readonly host: string; readonly error: string }[] | undefined;
}

/** True for a warning that only the mesh's status lists, as a MeshNotice. The host is healthy. */
export const isNotice = ({ code }: { readonly code: string }): boolean =>
  code === "address_unverified";

/**
 * True for an incomplete setup of a gateway, a workload or the agent's limits, and for a fault of
 * another machine. The host has not failed.
 */
export const isSetupWarning = ({ code, unavailable }: AgentWarning): boolean =>
  (/^(gateway|health_check)_/.test(code) ||
    ["undeclared_listeners", "memory_lock_failed", "peer_unreachable"].includes(code)) &&
  unavailable === undefined;

export interface AgentCertificate {
  readonly identity: string;
  /** When this host got it, on its own wall clock. */
  readonly issuedAtMs: number;
  readonly notAfterMs: number;
}

/** The DNS resolution state of an endpoint's host name on this host. */
export interface DnsNameStatus {
  readonly name: string;
  /** A local client used the name recently. Unused names are not resolved. */
  readonly isUsed: boolean;
  /** The addresses of the last successful response. */
  readonly addresses: readonly string[];
  /** The address that DNS_ROUND_ROBIN dials. */
  readonly first: string | undefined;
  /** Forbidden addresses in the response, each with the reason. */
  readonly refused: readonly string[];
  /** The resolver, TTL and age of that response. Undefined: there was no successful response. */
  readonly resolver: string | undefined;
  readonly ttlSeconds: number | undefined;
  readonly ageSeconds: number | undefined;
  /** Why the name could not be refreshed. Undefined: no refresh is due. */
  readonly failure: string | undefined;
}

/** Paths: GET /status, /snapshot (policy/snapshot.ts Snapshot), /certs, /names (DnsNameStatus[]), /members (agent/api/session/gossip.ts MembersResponse), /metrics, /healthz/ready; PUT /access-log?mode=off|on|errors, /renew, and for tests /fault?thread=N&kind=throw|stall|busy */
export const ADMIN_PATHS = {
  status: "/status",
  snapshot: "/snapshot",
  certificates: "/certs",
  names: "/names",
  metrics: "/metrics",
  members: "/members",
  /** PUT, with the server's new address in `url`. */
  reconnect: "/reconnect",
  /** GET, with an id behind it: agent/api/session/decisions.ts DecisionResponse. */
  decisions: "/decisions/",
  ready: "/healthz/ready",
  accessLog: "/access-log",
  /** PUT ?level=debug&seconds=600: the level of the options returns afterwards. */
  logLevel: "/log-level",
  /**
   * Requests new certificates now. Responds with their number, and they are renewed one at a time.
   */
  renew: "/renew",
  /** PUT: see `meshctl upgrade`. Responds with the new process's id once it is serving. */
  upgrade: "/upgrade",
  /** PUT: like `upgrade`, but switches to the package's previous build. */
  rollback: "/rollback",
  /** PUT: like `upgrade`, but keeps the package's running build. */
  reload: "/reload",
  /** Available only if the agent was started with --test-faults. */
  fault: "/fault",
} as const;

/** Begins the reason of a failed upgrade, if only a restart can apply the options. */
export const RESTART_REQUIRED = "restart required";
/** The exit code of the new process and of `meshctl upgrade` in that case. */
export const EXIT_RESTART_REQUIRED = 6;
/** An upgrade's failure has no code. Under 0.1.0, its text has only the new process's exit code. */
export const requiresRestart = (reason: string): boolean =>
  reason.startsWith(RESTART_REQUIRED) ||
  reason.startsWith(`the new process exited with ${EXIT_RESTART_REQUIRED}:`);

/**
 * The default time that a gateway keeps accepting after its readiness has failed. HAProxy's default
 * health check needs three failures, 2 s apart.
 */
export const GATEWAY_SHUTDOWN_DELAY_MS = 7_000;
