// What the agent's admin socket answers: JSON over HTTP on a unix socket that only its group may open. Read by `meshctl status`,
// `meshctl config` and scripts.
import type { FailClosedResource } from "./session.ts";
import type { HostBuilds } from "./upgrades.ts";

export const ADMIN_SOCKET = "/run/ironmesh/admin.sock";
/** The agent's user owns it. So it is not /var/log/ironmesh, where operators export the audit log. */
export const LOG_DIR = "/var/log/ironmesh-agent";
/** Istio's path. It has durations in milliseconds, as Istio has; `/metrics` has seconds, as Prometheus' conventions demand. */
export const ISTIO_METRICS_PATH = "/stats/prometheus";

export interface AgentStatus {
  readonly agentVersion: string;
  /** Absent: the agent was not installed from a package, or is older. */
  readonly builds?: HostBuilds | undefined;
  readonly host: string;
  readonly pid: number;
  readonly uptimeSeconds: number;
  /** Version of the snapshot in use; undefined before the first. */
  readonly epoch: number | undefined;
  readonly version: number | undefined;
  /** `disk`: the last good one, since start; `server`: pushed. */
  readonly snapshotFrom: "disk" | "server" | undefined;
  readonly server: {
    readonly url: string;
    readonly isConnected: boolean;
    readonly lastError: string | undefined;
  };
  readonly workers: number;
  /** As many may serve under load. Absent: the agent is older, and all of them serve always. */
  readonly workersMax?: number;
  /** Data threads that died or stalled and were replaced, since start. */
  readonly threadsReplaced: number;
  /** Those of old processes included. */
  readonly openConnections: number;
  /** Replaced by upgrades and still running, oldest first. Absent: the agent is older. */
  readonly oldProcesses?: readonly OldProcessStatus[];
  /** `--upgrade-processes-max`. */
  readonly oldProcessesMax?: number;
  /** How small socket calls are made. */
  readonly io: "io_uring" | "epoll";
  readonly redirect: {
    readonly backend: string;
    readonly mode: string;
    readonly isApplied: boolean;
    readonly problem: string | undefined;
    /** The last change of the rules failed. Absent: `problem` names a limit of this host, or the agent is older. */
    readonly hasFailed?: true;
    /** Workloads whose user or slice this host does not have yet, a sentence each; absent: an older agent. */
    readonly missing?: readonly string[];
    /** Workloads with a user that cannot be theirs or a port that cannot be redirected, a sentence each; absent: an older agent. */
    readonly conflicts?: readonly string[];
    /** Workloads (`NAMESPACE/NAME`) whose addresses on a container bridge the agent found in the kernel; absent: an older agent. */
    readonly bridged?: readonly string[];
    /** Connections refused because nothing had redirected them; absent: an older agent. */
    readonly refused?: number;
  };
  /** Why the last version was refused. */
  readonly problems: readonly string[];
  /** Resources that refuse more than they say, because this agent does not know all of them; absent: an older agent, or none. */
  readonly failClosed?: readonly FailClosedResource[] | undefined;
  /** What else is wrong with this host as a member; absent: an older agent. */
  readonly warnings?: readonly AgentWarning[];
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
  readonly found: string;
  /** What the operator does. */
  readonly next: string;
}

export interface AgentCertificate {
  readonly identity: string;
  /** When this host got it, on its own wall clock. */
  readonly issuedAtMs: number;
  readonly notAfterMs: number;
}

/** A host name of endpoints, as this host knows it. */
export interface DnsNameStatus {
  readonly name: string;
  /** Somebody on this host used it of late, or it is not looked up. */
  readonly isUsed: boolean;
  /** Of the last good answer. */
  readonly addresses: readonly string[];
  /** What DNS_ROUND_ROBIN dials. */
  readonly first: string | undefined;
  /** Addresses that the answer had and that are not dialled, each with why. */
  readonly refused: readonly string[];
  /** Who gave that answer, for how long it was meant to hold, and how old it is; undefined: there was none. */
  readonly resolver: string | undefined;
  readonly ttlSeconds: number | undefined;
  readonly ageSeconds: number | undefined;
  /** Why there is no newer one; undefined: none is due. */
  readonly failure: string | undefined;
}

/** Paths: GET /status, /snapshot (policy/snapshot.ts Snapshot), /certs, /names (LookedUpName[]), /members (agent/api/session/gossip.ts MembersAnswer), /metrics, /healthz/ready; PUT /access-log?mode=off|on|errors, /renew, and for tests /fault?thread=N&kind=throw|stall|toil */
export const ADMIN_PATHS = {
  status: "/status",
  snapshot: "/snapshot",
  certificates: "/certs",
  names: "/names",
  metrics: "/metrics",
  members: "/members",
  /** GET, with an id behind it: agent/api/session/decisions.ts DecisionAnswer. */
  decisions: "/decisions/",
  ready: "/healthz/ready",
  accessLog: "/access-log",
  /** PUT ?level=debug&seconds=600: the level of the options returns afterwards. */
  logLevel: "/log-level",
  /** Asks for new certificates now; answers how many: they come one after the other. */
  renew: "/renew",
  /** PUT: see `meshctl upgrade`. Answers with the new process's id once it serves. */
  upgrade: "/upgrade",
  /** PUT: the same with the previous build of a package. */
  rollback: "/rollback",
  /** Only of an agent that was started with --test-faults. */
  fault: "/fault",
} as const;
