// What the main thread and a data thread say to each other when threads come and go under load (autoscaler.ts, agent/thread/rebalance.ts).
import type { NamedDescriptor } from "../../os/process/sd-notify.ts";

/** A thread as others reach it: its epoll keeps what is on its way to it (Loop.holdFor). */
export interface ThreadTarget {
  /** Of each thread there ever was another. */
  readonly serial: number;
  readonly epoll: number;
}

/** A connection between two requests. */
export interface MovedConnection {
  readonly fd: number;
  /** Whose own listener accepted it, as NAMESPACE/NAME; "": one of the agent's. */
  readonly workload: string;
}

export type RebalanceToThread =
  /** Answered by `gave_listeners`. A set is named by the thread that would open it. */
  | { readonly type: "give_listeners"; readonly set: number; readonly to: ThreadTarget }
  /** What is not among the sockets is opened. */
  | {
      readonly type: "take_listeners";
      readonly set: number;
      readonly sockets: readonly NamedDescriptor[];
    }
  /** That part of the connections is for these threads. */
  | { readonly type: "share"; readonly part: number; readonly to: readonly ThreadTarget[] }
  | { readonly type: "take_connections"; readonly connections: readonly MovedConnection[] }
  /** All is for that thread. Answered by `drained` once nothing is left, unless `stay` comes first. */
  | { readonly type: "leave"; readonly to: ThreadTarget }
  /** Answered by `stays`, or `drained` is on its way. */
  | { readonly type: "stay" };

export type RebalanceFromThread =
  | { readonly type: "stays" }
  /** Undefined: it keeps them, since they cannot be given. */
  | {
      readonly type: "gave_listeners";
      readonly set: number;
      readonly sockets: readonly NamedDescriptor[] | undefined;
    }
  | {
      readonly type: "gave_connections";
      readonly to: number;
      readonly connections: readonly MovedConnection[];
    };
