// Messages between the main thread and a data thread for handing relays over to another process
// (agent/control/upgrade/relay-moves.ts, agent/thread/relay-handover.ts).
import type { ProbeResult } from "#agent/contracts/mesh/peer-waits.ts";
import type { LinkClaim, LinkHolder, MovedRelay } from "#agent/contracts/mesh/relay-state.ts";

export type HandoverToThread =
  /** See RelayMover.moveOut(). */
  | { readonly type: "move_out"; readonly limitMs: number | undefined }
  /** No process accepts relays any more. */
  | { readonly type: "stop_moving" }
  | { readonly type: "adopt"; readonly relay: MovedRelay }
  /** The reply to `claim`. */
  | {
      readonly type: "claimed";
      readonly requestId: number;
      readonly found: MovedRelay | LinkHolder;
    }
  /** See MuxPool.release(). */
  | { readonly type: "release_link"; readonly requestId: number; readonly claim: LinkClaim }
  /** See MuxPool.probe(). The reply is `peer_probed`. */
  | { readonly type: "probe_peer"; readonly address: string }
  /** The main thread has reset this parked relay. The data thread writes its access log record. */
  | { readonly type: "dropped"; readonly relay: MovedRelay }
  /** Connections lost in the main thread, to be added to the data thread's counter. */
  | { readonly type: "lost"; readonly reason: string; readonly count: number };

export type HandoverFromThread =
  | { readonly type: "parked"; readonly relay: MovedRelay }
  /** A batch of checkpoints. After `batch_released`, the main thread discards it. */
  | { readonly type: "batch_stored"; readonly fd: number }
  | { readonly type: "batch_released"; readonly fd: number; readonly hasMoved: boolean }
  | { readonly type: "claim"; readonly requestId: number; readonly claim: LinkClaim }
  /** The reply to `release_link`. It follows the `parked` of that relay. */
  | { readonly type: "link_released"; readonly requestId: number; readonly holder: LinkHolder }
  | { readonly type: "peer_probed"; readonly address: string; readonly result: ProbeResult }
  /** Sent after a `drain` that spares movable relays, once only those remain open. */
  | { readonly type: "only_movable" };
