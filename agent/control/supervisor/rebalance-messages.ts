// Messages between the main thread and a data thread for autoscaling and rebalancing connections
// (autoscaler.ts, agent/thread/rebalance.ts).
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";

/**
 * The target of a transfer between threads. Its epoll instance holds the sockets that are in
 * transit to it (Loop.holdFor).
 */
export interface ThreadTarget {
  /** Unique among all threads that this process has started. */
  readonly serial: number;
  readonly epoll: number;
}

/** An idle connection, between two requests. */
export interface MovedConnection {
  readonly fd: number;
  /**
   * NAMESPACE/NAME of the workload whose listener accepted it, or "" for one of the agent's own
   * listeners.
   */
  readonly workload: string;
}

export type RebalanceToThread =
  /**
   * The reply is `listeners_released`. A listener set is identified by the index of the thread that
   * would open it.
   */
  | { readonly type: "release_listeners"; readonly set: number; readonly to: ThreadTarget }
  /** Listeners missing from `sockets` are opened. */
  | {
      readonly type: "accept_listeners";
      readonly set: number;
      readonly sockets: readonly NamedDescriptor[];
    }
  /** Moves this fraction of the connections to these threads. */
  | { readonly type: "share"; readonly part: number; readonly to: readonly ThreadTarget[] }
  | { readonly type: "accept_connections"; readonly connections: readonly MovedConnection[] }
  /**
   * Moves everything to that thread. The reply is `drained` once nothing is left, unless `cancel_leave`
   * arrives first.
   */
  | { readonly type: "leave"; readonly to: ThreadTarget }
  /** The reply is `leave_cancelled`, unless `drained` was already sent. */
  | { readonly type: "cancel_leave" };

export type RebalanceFromThread =
  | { readonly type: "leave_cancelled" }
  /** `sockets` is undefined if they cannot be transferred. The thread then retains them. */
  | {
      readonly type: "listeners_released";
      readonly set: number;
      readonly sockets: readonly NamedDescriptor[] | undefined;
    }
  | {
      readonly type: "connections_released";
      readonly to: number;
      readonly connections: readonly MovedConnection[];
    };
