// Parses and stores the peer's SETTINGS (RFC 9113 6.5.2, RFC 8441 3).
import { readWord } from "#agent/base/bytes.ts";
import { CODE, FRAME_BYTES_MAX, INITIAL_WINDOW, SETTING, WINDOW_MAX } from "./frame.ts";

/** Assumed until the peer's SETTINGS arrive. RFC 9113 5.1.2 recommends at least this. */
const INITIAL_STREAMS_MAX = 100;
const FRAME_BYTES_LIMIT = 16_777_215;

export class PeerSettings {
  initialWindow = INITIAL_WINDOW;
  /** The peer's limit on our concurrent streams. */
  streamsMax = INITIAL_STREAMS_MAX;
  /** True if the peer supports extended CONNECT. */
  offersTunnels = false;
  /** True if the last SETTINGS frame set the header table size. */
  hasResizedTable = false;

  /**
   * Applies a SETTINGS payload. Returns an error code if the connection must be closed. Regardless
   * of the peer's settings, we never exceed FRAME_BYTES_MAX, use the dynamic table, or push.
   */
  read(bytes: Uint8Array, start: number, end: number, isFromClient: boolean): number | undefined {
    this.hasResizedTable = false;
    for (let at = start; at < end; at += 6) {
      const name = ((bytes[at] as number) << 8) | (bytes[at + 1] as number);
      const value = readWord(bytes, at + 2);
      const refused = this.#take(name, value, isFromClient);
      if (refused !== undefined) return refused;
    }
    return undefined;
  }

  #take(name: number, value: number, isFromClient: boolean): number | undefined {
    switch (name) {
      case SETTING.maxConcurrentStreams:
        this.streamsMax = value;
        return undefined;
      case SETTING.headerTableSize:
        this.hasResizedTable = true;
        return undefined;
      case SETTING.enablePush:
        return value > (isFromClient ? 1 : 0) ? CODE.protocolError : undefined;
      case SETTING.initialWindowSize:
        this.initialWindow = value;
        return value > WINDOW_MAX ? CODE.flowControlError : undefined;
      case SETTING.maxFrameSize:
        return value < FRAME_BYTES_MAX || value > FRAME_BYTES_LIMIT
          ? CODE.protocolError
          : undefined;
      case SETTING.enableConnectProtocol:
        return this.#takeTunnels(value);
      default:
        return undefined;
    }
  }

  /** A peer may not withdraw extended CONNECT after offering it. */
  #takeTunnels(value: number): number | undefined {
    if (value > 1 || (value === 0 && this.offersTunnels)) return CODE.protocolError;
    this.offersTunnels = value === 1;
    return undefined;
  }
}
