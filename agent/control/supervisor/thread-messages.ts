// The messages between the main thread and a data thread, and a data thread's startup
// configuration.

import type { CallRecord } from "#agent/api/messages/call-record.ts";
import type { HttpOptions } from "#agent/api/options/agent-options.ts";
import type { SessionRevocation } from "#agent/api/session/oidc.ts";
import type { LogFields } from "#agent/base/log.ts";
import type {
  CapturedDatagram,
  ContinuedFlow,
  SessionName,
  SessionRekey,
} from "#agent/base/net/datagrams.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import type { Query, Reply } from "#agent/contracts/mesh/pending-queries.ts";
import type { FileContent } from "#agent/io/state-files.ts";
import type { HeartbeatPlan } from "#agent/membership/heartbeats.ts";
import type { AccessLogMode } from "#agent/observe/logs/access-log.ts";
import type { LinesEvent } from "#agent/observe/logs/shared-lines.ts";
import type { DroppedSeries, SeriesAnnouncement } from "#agent/observe/metrics/series.ts";
import type { CallEnds, FlowOwnership } from "#agent/os/container-conntrack.ts";
import type { LoopDescriptors } from "#agent/os/loop/leaked-fds.ts";
import type { ThreadResources } from "#agent/os/sys/ffi.ts";
import type { ListenerPorts } from "#agent/os/thread-listeners.ts";
import type { FileSearch, WatchedFile } from "#agent/os/tls/credential-files.ts";
import type { HeartbeatPorts } from "#agent/os/udp/heartbeat-sockets.ts";
import type { PreparedModule } from "#agent/plugin/sandbox/module.ts";
import type { JwksUpdate } from "#agent/policy/jwt/jwks-cache.ts";
import type { AppliedSelectors } from "#agent/policy/lookup/applied-selectors.ts";
import type { ContainerNames } from "#agent/policy/lookup/container-networks.ts";
import type { SnapshotPiece } from "#agent/policy/lookup/snapshot-chunks.ts";
import type { ResolutionEvent, ResolvedHost } from "#agent/policy/resolved-hosts.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { Collector, LogDestination } from "#agent/policy/telemetry.ts";
import type { QuotaFromThread, QuotaToThread } from "#agent/quota/messages.ts";
import type { HandoverFromThread, HandoverToThread } from "./handover-messages.ts";
import type { RebalanceFromThread, RebalanceToThread } from "./rebalance-messages.ts";
import type { ThreadQueryName } from "./thread-queries.ts";

/** PEM; see agent/os/tls/mesh-tls.ts. */
export interface ThreadKeys {
  readonly identities: readonly {
    readonly identity: string;
    readonly certificates: readonly string[];
    readonly keyPem: string;
    /** See IssuedIdentity. */
    readonly isRevoked?: true;
  }[];
  readonly trustBundle: readonly string[];
}

export interface ThreadConfig extends ListenerPorts {
  readonly index: number;
  readonly seed: number;
  readonly slots: SharedArrayBuffer;
  /** This thread's contribution to the shared slots, released if it dies (base/slots.ts). */
  readonly slotUsage: SharedArrayBuffer;
  /** One cell that each loop iteration increments. The main thread uses it to detect stalls. */
  readonly beat: SharedArrayBuffer;
  /** Whether tests may make the thread throw or stall. */
  readonly allowsTestFaults: boolean;
  /**
   * Per-client rate limit buckets (resilience/keyed-buckets.ts), and the secret hash seed that
   * locates them.
   */
  readonly buckets: {
    readonly memory: SharedArrayBuffer;
    readonly seed: readonly [number, number];
    readonly reserved: number;
  };
  /** Shared by all threads. See agent/thread/gateway/termination.ts. */
  readonly resumptionMemory: Readonly<Record<"issuers" | "mailboxes", SharedArrayBuffer>>;
  readonly connectionsMax: number;
  /** See proxy/config.ts. */
  readonly callerSlots: { readonly first: number; readonly count: number };
  /** See WindowBudgetConfig. */
  readonly windowSlots: { readonly first: number; readonly count: number };
  readonly http: HttpOptions;
  /** Connections still open this long after `drain` are cut. */
  readonly drainTimeoutMs: number;
  readonly accessLog: AccessLogMode;
  /** Other hosts are reachable by IPv6. */
  readonly hasIpv6: boolean;
  readonly usesUring: boolean;
  readonly resumesSessions: boolean;
  /** Whether this thread reports host changes by other programs (agent/os/host/host-changes.ts). */
  readonly watchesHost: boolean;
  /** The redirect is installed, or is about to be. */
  readonly isRedirected: boolean;
  /** Whether this thread checks a server's availability while its client waits in connect(). */
  readonly checksConnects: boolean;
  /** The port to which DNS is redirected. Undefined if this thread serves no DNS. */
  readonly dns: { readonly port: number } | undefined;
  /** Resolvers for endpoint host names. Only the resolving thread uses them. */
  readonly resolvers: readonly string[];
  /** See proxy/names.ts. */
  readonly fallbackResolvers: readonly string[];
  readonly searchDomains: readonly string[];
  /**
   * systemd's notify socket, for storing listeners across restarts
   * (agent/os/tcp/listener-store.ts). Undefined if there is no store.
   */
  readonly notifySocket: string | undefined;
  /** Directories that hold gateway certificates by name. */
  readonly credentialDirs: readonly string[];
  /** Directory of ACME challenges. See agent/os/tls/challenge-files.ts. */
  readonly challengeDir: string;
  /** If false, the thread receives its listeners once it serves a version. */
  readonly opensListeners: boolean;
  /** Whether this thread receives the datagrams of local programs and gateway clients. */
  readonly receivesDatagrams: boolean;
  /** See agent/os/udp/flow-file.ts. */
  readonly flowFileFd: number;
  /** Inherited listeners: this thread's own, and those of other threads that it stands in for. */
  readonly kept: readonly { readonly fd: number; readonly name: string }[];
}

/** These change with the host's addresses and its resolv.conf. */
export type ThreadNamesConfig = Pick<
  ThreadConfig,
  "hasIpv6" | "resolvers" | "fallbackResolvers" | "searchDomains"
>;

export interface ThreadSnapshot extends Snapshot {
  /** The compiled modules of its plug-ins, by moduleKey(). Threads share the machine code. */
  readonly pluginModules?: ReadonlyMap<string, PreparedModule>;
}

/** A request could not enter a plug-in, or an external processor failed. */
export interface PluginUnavailable {
  readonly type: "plugin_unavailable";
  readonly name: string;
  readonly revision: string;
  readonly reason: string;
}

/** Faults that a test can inject. */
export type ThreadFault = "throw" | "stall" | "busy";

/**
 * Conntrack has lost a container's connection. The thread that owns it restores the original
 * destination in conntrack.
 */
interface ConntrackEntryLost {
  readonly type: "unknown_flow";
  /** The container's address and port, as the agent sees them. */
  readonly container: OriginalDestination;
}

/** Keys for a UDP session that the sending thread lacks. They are forwarded to the others. */
interface UdpRekey {
  readonly type: "udp_rekey";
  readonly rekey: SessionRekey;
}

/** The main thread forwards it to the other threads, which end the named UDP session. */
interface UdpResume {
  readonly type: "udp_resume";
  readonly name: SessionName;
}

/** The main thread forwards it to the other threads. See UdpPlane.onContinuedElsewhere(). */
interface UdpFlowContinued {
  readonly type: "udp_flow_continued";
  readonly flow: ContinuedFlow;
}

/** The main thread selects its peer (udp-replies.ts), and returns it to all threads. */
interface UdpReply {
  readonly type: "udp_reply";
  readonly reply: CapturedDatagram;
}

/** A container sent a packet of a connection that is not in conntrack. */
interface FlowOwnerQuery {
  readonly type: "classify_call";
  readonly requestId: number;
  readonly call: CallEnds;
}

interface FlowOwnerReply {
  readonly type: "call_classified";
  readonly requestId: number;
  readonly known: FlowOwnership;
}

/** See membership/heartbeats.ts. */
export type HeartbeatEvent =
  | { readonly is: "opened"; readonly ports: HeartbeatPorts }
  | { readonly is: "received"; readonly name: string }
  | { readonly is: "missed"; readonly name: string }
  | { readonly is: "clock_set" };

export type ToThread =
  | RebalanceToThread
  | HandoverToThread
  | Query<ThreadQueryName>
  | { readonly type: "oidc_reply"; readonly reply: Reply }
  | { readonly type: "oidc_keys_changed" }
  | {
      readonly type: "oidc_revoked";
      readonly policy: string;
      readonly added: readonly SessionRevocation[];
    }
  | { readonly type: "quota"; readonly quota: QuotaToThread }
  | { readonly type: "start"; readonly config: ThreadConfig }
  | { readonly type: "keys"; readonly keys: ThreadKeys }
  /** All revoked ids (revoked-serials.ts). The reply is `revoked`, with the same `requestId`. */
  | { readonly type: "revoked"; readonly requestId: number; readonly ids: readonly string[] }
  /** Each chunk is acknowledged. */
  | { readonly type: "snapshot"; readonly piece: SnapshotPiece }
  | { readonly type: "access_log"; readonly mode: AccessLogMode }
  /** Whether the agent logs at level debug. */
  | { readonly type: "debug"; readonly isOn: boolean }
  | { readonly type: "free_series"; readonly dropped: DroppedSeries }
  /** First thread only: an encoded OTLP Metric and its number of data points. */
  | {
      readonly type: "metric";
      readonly collector: Collector;
      readonly item: Uint8Array;
      readonly points: number;
    }
  /** A host went down or came back. The slots hold the details. */
  | { readonly type: "hosts" }
  /**
   * Another thread admitted a client beyond the limit. Silent connections are dropped to
   * compensate.
   */
  | { readonly type: "shed" }
  | UdpRekey
  | UdpResume
  | UdpFlowContinued
  | (UdpReply & { readonly peer: string })
  | { readonly type: "udp_reply_dropped"; readonly reason: "ambiguous_reply" | "no_flow" }
  /**
   * First thread only: endpoint host names to start resolving periodically, and names to stop
   * resolving.
   */
  | {
      readonly type: "resolve";
      readonly names: readonly string[];
      readonly dropped: readonly string[];
    }
  | { readonly type: "names"; readonly names: readonly ResolvedHost[] }
  /** The reply to `request_keys`. Also sent when an issuer's keys change. */
  | { readonly type: "issuer_keys"; readonly keys: readonly JwksUpdate[] }
  /** Gateway secrets that are not on disk yet. */
  | { readonly type: "unstored_files"; readonly files: readonly FileContent[] }
  /** The changes of certificate files. The reply to `watch_files`, and sent to all threads. */
  | { readonly type: "watched_files"; readonly files: readonly WatchedFile[] }
  | { readonly type: "selectors"; readonly selectors: AppliedSelectors }
  | { readonly type: "containers"; readonly names: ContainerNames }
  | ConntrackEntryLost
  /** The reply is `call_classified`. */
  | FlowOwnerQuery
  /** To the first thread, which sent the query. One of `threads` replies. */
  | (FlowOwnerReply & { readonly threads: number })
  /** First thread only. */
  | { readonly type: "host_names"; readonly names: ThreadNamesConfig }
  /** First thread only. An undefined plan stops the heartbeats. */
  | { readonly type: "heartbeats"; readonly plan: HeartbeatPlan | undefined }
  /**
   * With `sparesMovable`, the next process takes over the relays, and the reply is `only_movable`.
   */
  | { readonly type: "drain"; readonly sparesMovable?: true }
  /**
   * A successor now accepts on all listeners. Drain slowly, for at most `limitMs`, which may be
   * Infinity.
   */
  | { readonly type: "hand_over"; readonly limitMs: number }
  /** After `hand_over`: reset all connections now. */
  | { readonly type: "cut" }
  /** For tests. */
  | { readonly type: "fault"; readonly fault: ThreadFault };

export type FromThread =
  | RebalanceFromThread
  | HandoverFromThread
  | Reply<ThreadQueryName>
  /** The body is an OidcQuery. */
  | { readonly type: "oidc_query"; readonly query: Query }
  | { readonly type: "quota"; readonly quota: QuotaFromThread }
  | {
      readonly type: "started";
      readonly resources: ThreadResources;
      /** The kernel's thread id. */
      readonly tid: number;
      readonly series: SharedArrayBuffer;
      readonly descriptors: LoopDescriptors;
    }
  | { readonly type: "series"; readonly series: SeriesAnnouncement }
  | { readonly type: "chunk_ack" }
  | PluginUnavailable
  /**
   * The agent is over its connection limit, and this thread has no silent connection left to drop.
   * `shed` is forwarded to the others.
   */
  | { readonly type: "shed" }
  | UdpRekey
  | UdpResume
  | UdpFlowContinued
  | UdpReply
  /** Another program may have changed the host's configuration. */
  | { readonly type: "host_changed" }
  /** The thread has read this certificate file from the disk. */
  | { readonly type: "watch_files"; readonly searches: readonly FileSearch[] }
  /** The thread has shrunk its heap. The main thread releases the rest of the memory. */
  | { readonly type: "load_ended" }
  /** These are forwarded to all threads. */
  | ConntrackEntryLost
  | FlowOwnerQuery
  | FlowOwnerReply
  | { readonly type: "heartbeat_event"; readonly event: HeartbeatEvent }
  /** The thread dials an endpoint with this host name. */
  | { readonly type: "name_used"; readonly name: string }
  /** The path to this peer silently drops large packets. */
  | { readonly type: "black_hole"; readonly address: string }
  /** A session to the agent at this address has not opened, or has fallen silent. */
  | { readonly type: "peer_silent"; readonly address: string }
  /** Whether datagrams return from a peer's mesh port, which is given as `address:port`. */
  | { readonly type: "udp_path"; readonly peer: string; readonly isBlocked: boolean }
  /** No gateway can reach this host of another network. */
  | { readonly type: "host_lost"; readonly host: string }
  | { readonly type: "revoked"; readonly requestId: number }
  /** A token needs newer keys from this URL than the thread has. */
  | { readonly type: "request_keys"; readonly url: string }
  | { readonly type: "lookup_event"; readonly event: ResolutionEvent }
  /**
   * A fatal error that a replacement thread would hit too, such as a port in use. One sentence for
   * the operator.
   */
  | { readonly type: "cannot_listen"; readonly reason: string }
  /** See CallRecorder.onNewCall. */
  | { readonly type: "new_call" }
  /** After `drain` or `hand_over`: all connections are closed, and the last log lines are sent. */
  | { readonly type: "drained"; readonly resources: ThreadResources; readonly calls: CallRecord }
  /** The snapshot is in use and all its listeners are open. */
  | { readonly type: "serving"; readonly epoch: number; readonly version: number }
  | { readonly type: "access"; readonly to: LogDestination; readonly event: LinesEvent }
  /** See AccessLog.addAudit(). */
  | { readonly type: "audit"; readonly owner: string; readonly lines: string }
  | {
      readonly type: "log";
      readonly level: "error" | "warn" | "info" | "debug";
      readonly message: string;
      readonly fields?: LogFields | undefined;
    }
  | { readonly type: "bug"; readonly message: string };

/** The part of a Worker that is used here. */
export interface ThreadHandle {
  send(message: ToThread): void;
  /** Terminates the thread. onExit follows once it has stopped. */
  end(reason: string): void;
  /** False if end() takes effect only when the thread returns to its event loop. */
  readonly isInterruptible: boolean;
  stop(): void;
}
export interface ThreadEvents {
  onMessage(message: FromThread): void;
  onExit(reason: string): void;
  /** The kernel's id of the thread, once it has started. */
  tid(): number | undefined;
}
