// Carries TCP's urgent pointer. The byte itself is ordinary data, so it needs no flow control of its
// own. The frame precedes it, and names its offset since the stream began. Repeating it is harmless.
import { readWord, writeWord } from "#agent/base/bytes.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { FRAME, type FrameKind, URGENT_BYTES, WORD_BYTES } from "./frame.ts";
import type { Receiver } from "./receiver.ts";

/** The part of a MuxStream (stream.ts) that this file uses. */
interface UrgentStream extends Stream {
  readonly urgentOffset: number | undefined;
  readonly receiver: Pick<Receiver, "received" | "bufferedBytes">;
  sendFrame(kind: FrameKind, payload: Uint8Array): void;
}

/** Sends the offset of the last urgent byte, if any. A new session needs it before any data. */
export function sendUrgent(stream: UrgentStream): void {
  const offset = stream.urgentOffset;
  if (offset === undefined) return;
  const payload = new Uint8Array(URGENT_BYTES);
  writeWord(payload, 0, Math.floor(offset / 2 ** 32));
  writeWord(payload, WORD_BYTES, offset % 2 ** 32);
  stream.sendFrame(FRAME.urgent, payload);
}

/** Returns false on a protocol error. Any offset is safe, and that of a delivered byte is ignored. */
export function receiveUrgent(stream: UrgentStream, bytes: Uint8Array, at: number): boolean {
  if (!stream.isOpen) return false;
  const { received, bufferedBytes } = stream.receiver;
  const offset = readWord(bytes, at) * 2 ** 32 + readWord(bytes, at + WORD_BYTES);
  const afterBytes = offset - (received - bufferedBytes);
  if (afterBytes >= 0) stream.handler.onUrgent?.(stream, afterBytes);
  return true;
}
