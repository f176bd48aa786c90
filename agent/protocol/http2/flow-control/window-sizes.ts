// The initial sizes of our receive windows (RFC 9113 5.2): how much unread data a peer may send.
import { INITIAL_WINDOW } from "#agent/protocol/http2/frames/frame.ts";

/** Bytes per stream and per connection. A connection buffers more only within the window budget. */
export interface Windows {
  readonly stream: number;
  readonly connection: number;
}

export const WINDOWS: Windows = { stream: INITIAL_WINDOW, connection: 1 << 20 };

/** Windows for tunnels, which often carry bulk data. */
export const TUNNEL_WINDOWS: Windows = { stream: 256 * 1024, connection: 4 * 1024 * 1024 };
