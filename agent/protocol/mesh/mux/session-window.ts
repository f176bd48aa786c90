// The base window of a session's streams, in each direction. It is not reserved, because almost every
// reader keeps up. While slow readers hold too much memory, the receiving end lowers it for the
// sessions that have them. The sender then gives up each stream's excess credit at its next write.
import type { MeshPeer } from "#agent/base/net/net.ts";
import { BUFFER_BYTES_MIN, type WindowBudget } from "#agent/base/net/window-budget.ts";
import { WINDOW_BYTES } from "./frame.ts";

/** Names the share of the budget for the data that one identity exchanges with one port. */
export const shareOf = (peer: MeshPeer | undefined): string =>
  `${peer?.identity} ${peer?.serverName}`;

export class SessionWindow {
  receiveBytes = WINDOW_BYTES;
  sendBytes = WINDOW_BYTES;
  /** Set once the session is open. */
  share: string | undefined;
  readonly #budget: WindowBudget;
  readonly #announce: (bytes: number) => void;

  constructor(budget: WindowBudget, announce: (bytes: number) => void) {
    this.#budget = budget;
    this.#announce = announce;
  }

  /** Follows the budget. Returns true if the window has shrunk. */
  update(): boolean {
    const before = this.receiveBytes;
    const isLimited = this.share !== undefined && this.#budget.isBacklogged(this.share);
    this.receiveBytes = isLimited ? this.#budget.bufferBytesMax : WINDOW_BYTES;
    if (this.receiveBytes !== before) this.#announce(this.receiveBytes);
    return this.receiveBytes < before;
  }

  /** Returns false on a protocol error. */
  onAnnounced(bytes: number): boolean {
    this.sendBytes = bytes;
    return bytes >= BUFFER_BYTES_MIN && bytes <= WINDOW_BYTES;
  }
}
