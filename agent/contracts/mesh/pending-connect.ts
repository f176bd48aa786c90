// Types for a connect() that is kept pending until the agent has checked whether the server is
// reachable.
import type { OriginalDestination } from "#agent/base/net/net.ts";

/**
 * The outcome that the client sees:
 *   up           the server listens, or its state is unknown: the connect proceeds
 *   refused      connect() fails with ECONNREFUSED
 *   unreachable  connect() fails with EHOSTUNREACH
 *   silent       no reply: the client retransmits until its own timeout
 */
export type ConnectResult = "up" | "refused" | "unreachable" | "silent";

/** `redirect`: the destination is a dynamic port, which no rule would redirect by itself. */
export type SynVerdict = ConnectResult | "redirect";

export interface PendingConnect {
  readonly from: OriginalDestination;
  readonly to: OriginalDestination;
  /** The client is a program on this host. */
  readonly isLocal: boolean;
  /** The uid of that program, if the kernel reports it. */
  readonly uid?: number | undefined;
}

export interface PortProbe {
  /** The canonical host. */
  readonly service: string;
  readonly port: number;
  readonly result: ConnectResult;
  /** Absent if the agent cannot try the port's endpoints, so that `up` is only assumed. */
  readonly tookMs?: number | undefined;
  /** This host's open connections in the fullest pool of the port. */
  readonly connections?: number | undefined;
}

export type OnConnectResult = (result: ConnectResult) => void;

/** A cgroup that may belong to a new task, with the values that its sockets show. */
export interface TaskCgroup {
  /** Relative to the root of the hierarchy. */
  readonly path: string;
  readonly ageMs: number;
  /** With cgroups v2: its own inode first, then those of its descendants. */
  readonly cgroupIds: readonly number[];
  /** With cgroups v1: its `net_cls.classid`, if it has one. */
  readonly classId?: number | undefined;
}
