// Encodes a server's WebSocket text frame (RFC 6455 5.2). Sessions write frames directly, because
// Bun's `ws` retains a buffer of the largest message for each connection's lifetime. That cost 128
// KiB per agent (ADR 83).

const FINAL_TEXT = 0x81;
/** These lengths announce a field of two or eight bytes. */
const LENGTH_16 = 126;
const LENGTH_64 = 127;

/** The whole message as one unmasked frame. */
export function textFrame(text: string): Buffer {
  const length = Buffer.byteLength(text);
  const headerBytes = length < LENGTH_16 ? 2 : length <= 0xffff ? 4 : 10;
  const frame = Buffer.allocUnsafe(headerBytes + length);
  frame[0] = FINAL_TEXT;
  frame[1] = headerBytes === 2 ? length : headerBytes === 4 ? LENGTH_16 : LENGTH_64;
  if (headerBytes === 4) frame.writeUInt16BE(length, 2);
  if (headerBytes === 10) frame.writeBigUInt64BE(BigInt(length), 2);
  // The buffer is not zeroed, so only the written bytes may be sent.
  return frame.subarray(0, headerBytes + frame.write(text, headerBytes));
}
