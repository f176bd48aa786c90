// Builds and reads the frames of the mesh protocol, for tests that play a hostile agent.
import { bytesOf, concat, writeWord } from "#agent/base/bytes.ts";
import {
  FRAME,
  FRAME_HEADER_BYTES,
  type FrameKind,
  STREAM_TYPES,
  type StreamType,
  WORD_BYTES,
  writeFrameHeader,
} from "#agent/protocol/mesh/mux/frame.ts";
import { FrameReader } from "#agent/protocol/mesh/mux/frame-reader.ts";

/** A number becomes a word. */
export function muxFrame(
  kind: FrameKind,
  stream: number,
  payload: Uint8Array | number = new Uint8Array(0),
): Uint8Array {
  const body = typeof payload === "number" ? new Uint8Array(WORD_BYTES) : payload;
  if (typeof payload === "number") writeWord(body, 0, payload);
  const header = new Uint8Array(FRAME_HEADER_BYTES);
  writeFrameHeader(header, 0, { kind, stream, length: body.length });
  return concat([header, body]);
}

export const openFrame = (stream: number, type: StreamType): Uint8Array =>
  muxFrame(FRAME.open, stream, STREAM_TYPES.indexOf(type));

/** The kinds of the control frames in an accepting agent's output, without `ack`. */
export function controlKindsIn(text: string): FrameKind[] {
  const kinds: FrameKind[] = [];
  const reader = new FrameReader("acceptor", {
    onDataFrame() {},
    onPayload() {},
    onFrame: ({ kind }) => kind === FRAME.ack || kinds.push(kind),
  });
  reader.read(bytesOf(text), 0, text.length);
  return kinds;
}
