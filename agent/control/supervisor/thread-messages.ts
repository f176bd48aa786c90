// What the main thread and a data thread say to each other, and what a data thread is started with.

import type { RecordingQuery } from "../../api/session/recordings.ts";
import type { Watch } from "../../api/session/watches.ts";
import type { LogFields } from "../../base/log.ts";
import type { DemoHostConfig } from "../../base/net/demo-address.ts";
import type { OriginalDestination } from "../../base/net/net.ts";
import type { HeartbeatPlan } from "../../membership/heartbeats.ts";
import type { AccessLogMode } from "../../observe/logs/access-log.ts";
import type { Decision } from "../../observe/logs/denial-log.ts";
import type { ThreadCalls } from "../../observe/logs/taps.ts";
import type { DroppedSeries, SeriesAnnouncement } from "../../observe/metrics/series.ts";
import type { CallEnds, FlowOwnership } from "../../os/container-conntrack.ts";
import type { LoopDescriptors } from "../../os/loop/leaked-fds.ts";
import type { NamedDescriptor } from "../../os/process/sd-notify.ts";
import type { ThreadResources } from "../../os/sys/ffi.ts";
import type { RedirectedCall } from "../../os/tcp/original-destinations.ts";
import type { HeartbeatPorts } from "../../os/udp/heartbeat-sockets.ts";
import type { JwksUpdate } from "../../policy/jwt/jwks-cache.ts";
import type { ContainerNames } from "../../policy/lookup/container-networks.ts";
import type { SnapshotPiece } from "../../policy/lookup/snapshot-chunks.ts";
import type { ResolutionEvent, ResolvedHost } from "../../policy/resolved-hosts.ts";
import type { Collector, LogDestination } from "../../policy/telemetry.ts";
import type { HttpOptions } from "../state/options.ts";
import type { HandoverFromThread, HandoverToThread } from "./handover-messages.ts";
import type { RebalanceFromThread, RebalanceToThread } from "./rebalance-messages.ts";

/** PEM; see agent/os/tls/mesh-tls.ts. */
export interface ThreadKeys {
  readonly identities: readonly {
    readonly identity: string;
    readonly certificates: readonly string[];
    readonly keyPem: string;
  }[];
  readonly trustBundle: readonly string[];
}

export interface ThreadConfig {
  readonly index: number;
  readonly seed: number;
  readonly slots: SharedArrayBuffer;
  /** What this thread holds of the slots (base/slots.ts). */
  readonly slotUsage: SharedArrayBuffer;
  /** One cell, which each turn of the thread's loop counts up: what stands still has stalled. */
  readonly beat: SharedArrayBuffer;
  /** Tests may make it throw or stall. */
  readonly allowsTestFaults: boolean;
  /** Rate limits' buckets of callers (resilience/keyed-buckets.ts), and the secret that says where each lies. */
  readonly buckets: {
    readonly memory: SharedArrayBuffer;
    readonly seed: readonly [number, number];
    readonly reserved: number;
  };
  readonly connectionsMax: number;
  /** See proxy/config.ts. */
  readonly callerSlots: { readonly first: number; readonly count: number };
  readonly http: HttpOptions;
  /** Once told to drain, open connections that are left after this are cut. */
  readonly drainTimeoutMs: number;
  readonly accessLog: AccessLogMode;
  readonly hostListenerPort: number;
  readonly inboundPort: number;
  readonly containerPort: number;
  readonly meshPort: number;
  /** Set only in the demo's rootless mode. */
  readonly demo?: DemoHostConfig | undefined;
  /** Other hosts can be reached by IPv6. */
  readonly hasIpv6: boolean;
  /** This host's own programs, or its neighbours, can come by IPv6. */
  readonly listensIpv6: boolean;
  readonly usesUring: boolean;
  readonly resumesSessions: boolean;
  /** Reports that another program may have changed the host (agent/os/host/host-changes.ts). */
  readonly watchesHost: boolean;
  /** This host has a redirect, or will have it in a moment. */
  readonly isRedirected: boolean;
  /** It answers for servers while their callers wait in connect(). */
  readonly checksConnects: boolean;
  /** Where names are redirected to this thread; undefined: it answers none. */
  readonly dns: { readonly port: number } | undefined;
  /** The agent asks these for endpoints' names; for the one thread that looks them up. */
  readonly resolvers: readonly string[];
  /** See proxy/names.ts. */
  readonly fallbackResolvers: readonly string[];
  readonly searchDomains: readonly string[];
  /** Where listeners are given to, that they outlive the process (agent/os/tcp/listener-store.ts); undefined: nobody keeps them. */
  readonly notifySocket: string | undefined;
  /** Directories in which certificates of gateways lie by their names. */
  readonly credentialDirs: readonly string[];
  /** The directory of agent/os/tls/challenge-files.ts. */
  readonly challengeDir: string;
  /** False: it is given them once it serves. */
  readonly opensListeners: boolean;
  /** Datagrams of programs, and of gateways' clients, come to it. */
  readonly receivesDatagrams: boolean;
  /** Listeners that were kept for this thread, and for others whose part it has. */
  readonly kept: readonly { readonly fd: number; readonly name: string }[];
}

/** These change with the host's addresses and its resolv.conf. */
export type ThreadNamesConfig = Pick<
  ThreadConfig,
  "hasIpv6" | "resolvers" | "fallbackResolvers" | "searchDomains"
>;

/** What a test may do to a thread. */
export type ThreadFault = "throw" | "stall" | "toil";

/** Conntrack does not know a container's connection any more. The thread that has it tells conntrack where it was going. */
interface ConntrackEntryLost {
  readonly type: "forgotten";
  /** Its end, as the agent sees it. */
  readonly container: OriginalDestination;
}

/** A container sent a packet of a connection that conntrack does not know. */
interface FlowOwnerQuery {
  readonly type: "whose_call";
  readonly requestId: number;
  readonly call: CallEnds;
}

interface FlowOwnerReply {
  readonly type: "call_known";
  readonly requestId: number;
  readonly known: FlowOwnership;
}

/** See membership/heartbeats.ts. */
export type HeartbeatEvent =
  | { readonly is: "opened"; readonly ports: HeartbeatPorts }
  | { readonly is: "heard"; readonly name: string }
  | { readonly is: "missed"; readonly name: string }
  | { readonly is: "clock_set" };

export type ToThread =
  | RebalanceToThread
  | HandoverToThread
  | { readonly type: "start"; readonly config: ThreadConfig }
  | { readonly type: "keys"; readonly keys: ThreadKeys }
  /** Each is answered by `taken`. */
  | { readonly type: "snapshot"; readonly piece: SnapshotPiece }
  | { readonly type: "access_log"; readonly mode: AccessLogMode }
  /** Whether the agent logs at level debug. */
  | { readonly type: "debug"; readonly isOn: boolean }
  /** Answered by `watch`. */
  | { readonly type: "watch"; readonly requestId: number; readonly watch: Watch }
  | { readonly type: "free_series"; readonly dropped: DroppedSeries }
  /** Answered by `watch`. */
  | { readonly type: "recall"; readonly requestId: number; readonly recall: RecordingQuery }
  /** To the first thread alone: an encoded OTLP Metric with that many data points. */
  | {
      readonly type: "metric";
      readonly collector: Collector;
      readonly item: Uint8Array;
      readonly points: number;
    }
  /** Some host went down or came back; the slots say which. */
  | { readonly type: "hosts" }
  /** Another thread let a caller in beyond the limit: silent connections are dropped to make up for it. */
  | { readonly type: "shed" }
  /** To the first thread alone: names of endpoints that it is to look up, again and again, and those that it need not any more. */
  | {
      readonly type: "look_up";
      readonly names: readonly string[];
      readonly dropped: readonly string[];
    }
  | { readonly type: "names"; readonly names: readonly ResolvedHost[] }
  /** Answers `keys_wanted`, and comes whenever an issuer's keys change. */
  | { readonly type: "issuer_keys"; readonly keys: readonly JwksUpdate[] }
  | { readonly type: "containers"; readonly names: ContainerNames }
  | ConntrackEntryLost
  /** Answered by `call_known`. */
  | FlowOwnerQuery
  /** To the first thread, which asked: one answer of as many as there are threads. */
  | (FlowOwnerReply & { readonly threads: number })
  /** To the first thread alone. */
  | { readonly type: "host_names"; readonly names: ThreadNamesConfig }
  /** To the first thread alone. Undefined: no heartbeats any more. */
  | { readonly type: "heartbeats"; readonly plan: HeartbeatPlan | undefined }
  /** `sparesMovable`: the next process takes relays over. Answered by `only_movable` then. */
  | { readonly type: "drain"; readonly sparesMovable?: true }
  /** Answered by `sockets`. */
  | { readonly type: "name_sockets" }
  /** A successor accepts on all of them: drain slowly, for `limitMs` at most, which may be Infinity. */
  | { readonly type: "hand_over"; readonly limitMs: number }
  /** After `hand_over`: reset all connections now. */
  | { readonly type: "cut" }
  /** The process is about to end: what is asked from now on waits for the next one. Answered by `ended`. */
  | { readonly type: "end" }
  /** Answered by `decision`. */
  | { readonly type: "decision"; readonly requestId: number; readonly id: string }
  /** Answered by `redirected_calls`. */
  | { readonly type: "list_redirected" }
  /** For tests. */
  | { readonly type: "fault"; readonly fault: ThreadFault };

export type FromThread =
  | RebalanceFromThread
  | HandoverFromThread
  | {
      readonly type: "started";
      readonly resources: ThreadResources;
      /** As the kernel numbers it. */
      readonly tid: number;
      readonly series: SharedArrayBuffer;
      readonly descriptors: LoopDescriptors;
    }
  | { readonly type: "series"; readonly series: SeriesAnnouncement }
  | { readonly type: "taken" }
  /** It has no silent connection left to drop, and the agent has more connections than it may: `shed` goes to the others. */
  | { readonly type: "shed" }
  /** Another program may have changed the host. */
  | { readonly type: "host_changed" }
  /** These go to all threads. */
  | ConntrackEntryLost
  | FlowOwnerQuery
  | FlowOwnerReply
  | { readonly type: "heartbeat_news"; readonly news: HeartbeatEvent }
  /** Somebody dials an endpoint of that name. */
  | { readonly type: "name_used"; readonly name: string }
  /** Of another network: no gateway gets through to it. */
  | { readonly type: "host_lost"; readonly host: string }
  /** Some token needs newer keys than the thread knows of that URL. */
  | { readonly type: "keys_wanted"; readonly url: string }
  | { readonly type: "name_news"; readonly news: ResolutionEvent }
  /** It cannot do its work, and another in its place could not either: a port is taken. One sentence for the operator. */
  | { readonly type: "unable"; readonly reason: string }
  | { readonly type: "sockets"; readonly sockets: readonly NamedDescriptor[] }
  | { readonly type: "redirected_calls"; readonly calls: readonly RedirectedCall[] }
  /** After `drain` or `hand_over`: no connection is open any more, and its last log lines are told. */
  | { readonly type: "drained"; readonly resources: ThreadResources }
  | { readonly type: "ended" }
  /** The snapshot is in use and all its listeners are open. */
  | { readonly type: "serving"; readonly epoch: number; readonly version: number }
  /** Without `to`: for standard output. */
  | {
      readonly type: "access";
      readonly lines: string;
      readonly dropped: number;
      readonly to?: LogDestination;
    }
  | { readonly type: "watch"; readonly requestId: number; readonly calls: ThreadCalls }
  | {
      readonly type: "log";
      readonly level: "error" | "warn" | "info" | "debug";
      readonly message: string;
      readonly fields?: LogFields | undefined;
    }
  /** Undefined: this thread does not know it. */
  | { readonly type: "decision"; readonly requestId: number; readonly found: Decision | undefined }
  | { readonly type: "bug"; readonly message: string };

/** The part of a Worker that is used here. */
export interface ThreadHandle {
  send(message: ToThread): void;
  /** Ends it, whatever it does; onExit follows. */
  end(reason: string): void;
  /** After end(), onExit comes no sooner than this. Default: 0. */
  readonly exitDelayMs?: number;
  stop(): void;
}
export interface ThreadEvents {
  onMessage(message: FromThread): void;
  onExit(reason: string): void;
}
