// What the main thread and a data thread say to each other when relays move (agent/control/upgrade/relay-moves.ts, agent/thread/relay-handover.ts).
import type { MovedRelay } from "../../base/net/relay-state.ts";

export type HandoverToThread =
  /** See RelayMover.moveOut(). */
  | { readonly type: "move_out"; readonly limitMs: number | undefined }
  /** No process takes relays any more. */
  | { readonly type: "stop_moving" }
  | { readonly type: "adopt"; readonly relay: MovedRelay }
  /** Answers `claim`. */
  | { readonly type: "claimed"; readonly requestId: number; readonly relay: MovedRelay | undefined }
  /** The main thread has reset this parked relay: the thread writes its access record. */
  | { readonly type: "dropped"; readonly relay: MovedRelay }
  /** For the thread's counter: so many connections were lost in the main thread. */
  | { readonly type: "lost"; readonly reason: string; readonly count: number };

export type HandoverFromThread =
  | { readonly type: "parked"; readonly relay: MovedRelay }
  | { readonly type: "claim"; readonly requestId: number; readonly key: string }
  /** After a `drain` that spares them: only relays that can move are open. */
  | { readonly type: "only_movable" };
