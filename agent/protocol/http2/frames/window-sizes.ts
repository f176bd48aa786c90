// Our flow control window sizes (RFC 9113 5.2): how much unread data a peer may send.
import { INITIAL_WINDOW } from "./frame.ts";

/**
 * Bytes per stream and per connection. The latter is the most that one connection can make us
 * buffer.
 */
export interface Windows {
  readonly stream: number;
  readonly connection: number;
}

export const WINDOWS: Windows = { stream: INITIAL_WINDOW, connection: 1 << 20 };

/**
 * Windows for tunnels, which carry bulk data. The stream window limits the bytes per round trip,
 * and equals that of a stream between agents. A dozen tunnels whose apps do not read cannot block
 * the others.
 */
export const TUNNEL_WINDOWS: Windows = { stream: 256 * 1024, connection: 4 * 1024 * 1024 };
