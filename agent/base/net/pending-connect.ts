// A call that waits in connect() until the agent knows what became of its server.
import type { OriginalDestination } from "./net.ts";

/**
 * up           somebody listens, or nobody knows: the call goes on
 * refused      connect() fails with ECONNREFUSED
 * unreachable  with EHOSTUNREACH
 * silent       the caller hears nothing, asks again by itself and gives up when it likes
 */
export type ConnectResult = "up" | "refused" | "unreachable" | "silent";

export interface PendingConnect {
  readonly from: OriginalDestination;
  readonly to: OriginalDestination;
  /** A program of this host calls. */
  readonly isLocal: boolean;
  /** The user of that program, if the kernel names it. */
  readonly uid?: number | undefined;
}

export type OnConnectResult = (result: ConnectResult) => void;
