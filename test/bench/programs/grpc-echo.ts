// Bidirectional gRPC streams, whose ends return each message to the other (RFC 9113).
// `bun grpc-echo.ts serve PORT...` is the server. `bun grpc-echo.ts ADDRESS PORT SECONDS` is the
// client, and prints the number of round trips.
//
// Both must cost less than the proxies, which node:http2 does not. They parse no header fields, and
// ignore the peer's windows, because each stream has only one small message in flight.
import { connect, createServer, type Socket } from "node:net";

const CONNECTIONS = 4;
const STREAMS_PER_CONNECTION = 8;
const MESSAGE = Buffer.concat([Uint8Array.of(0, 0, 0, 0, 200), Buffer.alloc(200, "x")]);
const PREFACE = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES = 9;
const KIND = { data: 0, headers: 1, settings: 4, ping: 6, window: 8 } as const;
const END_STREAM = 1;
const ACK = 1;
const END_HEADERS = 4;
const WINDOW_BYTES = 2 ** 29;
const WINDOW = [WINDOW_BYTES >> 24, 0, 0, 0];
const INITIAL_WINDOW_SIZE = [0, 4];

function frame(
  kind: number,
  flags: number,
  stream: number,
  payload: ArrayLike<number> = [],
): Buffer {
  const bytes = Buffer.alloc(FRAME_HEADER_BYTES + payload.length);
  bytes.writeUInt32BE((payload.length << 8) | kind);
  bytes[4] = flags;
  bytes.writeUInt32BE(stream, 5);
  bytes.set(payload, FRAME_HEADER_BYTES);
  return bytes;
}

function headers(stream: number, fields: Record<string, string>, flags = 0): Buffer {
  const literal = (text: string): number[] => [text.length, ...Buffer.from(text)];
  const block = Object.entries(fields).flatMap((field) => [0, ...field.flatMap(literal)]);
  return frame(KIND.headers, END_HEADERS | flags, stream, block);
}

type Reply = (kind: number, isLast: boolean, stream: number, whole: Buffer) => Buffer | undefined;

/** Passes DATA and HEADERS frames to `reply`. One write carries the replies to one read. */
function serve(socket: Socket, prefaceBytes: number, reply: Reply): void {
  const credit = frame(KIND.window, 0, 0, WINDOW);
  let creditedBytes = WINDOW_BYTES;
  let rest = Buffer.alloc(0);
  let at = prefaceBytes;
  const replyTo = (whole: Buffer): Buffer | undefined => {
    const kind = whole.readUInt8(3);
    const flags = whole.readUInt8(4);
    if (kind <= KIND.headers)
      return reply(kind, (flags & END_STREAM) !== 0, whole.readUInt32BE(5), whole);
    if (flags === ACK) return undefined;
    if (kind === KIND.ping) return frame(kind, ACK, 0, whole.subarray(FRAME_HEADER_BYTES));
    return kind === KIND.settings ? frame(kind, ACK, 0) : undefined;
  };
  socket.setNoDelay(true);
  socket.write(
    Buffer.concat([frame(KIND.settings, 0, 0, [...INITIAL_WINDOW_SIZE, ...WINDOW]), credit]),
  );
  socket.on("data", (piece: Buffer) => {
    const bytes = Buffer.concat([rest, piece]);
    const output: Buffer[] = [];
    while (at + FRAME_HEADER_BYTES <= bytes.length) {
      const end = at + FRAME_HEADER_BYTES + bytes.readUIntBE(at, 3);
      if (end > bytes.length) break;
      const response = replyTo(bytes.subarray(at, end));
      if (response !== undefined) output.push(response);
      at = end;
    }
    rest = bytes.subarray(at);
    at = Math.max(0, at - bytes.length);
    if (socket.bytesRead > creditedBytes) {
      creditedBytes += WINDOW_BYTES;
      output.push(credit);
    }
    if (output.length > 0) socket.write(Buffer.concat(output));
  });
}

function accept(socket: Socket): void {
  socket.on("error", () => socket.destroy());
  serve(socket, PREFACE.length, (kind, isLast, stream, whole) => {
    if (isLast) return headers(stream, { "grpc-status": "0" }, END_STREAM);
    if (kind === KIND.data) return whole;
    return headers(stream, { ":status": "200", "content-type": "application/grpc" });
  });
}

/** Joins the DATA frames of one connection's messages, which a proxy may split. */
function withWholeMessages(reply: Reply): Reply {
  const missingBytes = new Map<number, number>();
  return (kind, isLast, stream, whole) => {
    if (kind !== KIND.data || isLast) return reply(kind, isLast, stream, whole);
    const payloadBytes = whole.length - FRAME_HEADER_BYTES;
    const missing = (missingBytes.get(stream) || MESSAGE.length) - payloadBytes;
    missingBytes.set(stream, missing);
    if (missing > 0) return undefined;
    const message = payloadBytes === MESSAGE.length ? whole : frame(kind, 0, stream, MESSAGE);
    return reply(kind, isLast, stream, message);
  };
}

function runClient(host: string, port: number, seconds: number): void {
  const deadlineMs = performance.now() + seconds * 1_000;
  const head = {
    ":method": "POST",
    ":scheme": "http",
    ":authority": host,
    ":path": "/bench.Chat/Echo",
    "content-type": "application/grpc",
    te: "trailers",
  };
  let openStreams = CONNECTIONS * STREAMS_PER_CONNECTION;
  let roundTrips = 0;
  const reply: Reply = (kind, isLast, stream, whole) => {
    const isOver = performance.now() > deadlineMs;
    if (isLast && !isOver) throw new Error("a stream ended early");
    if (isLast && --openStreams === 0) {
      console.log(`${roundTrips}`);
      process.exit(0);
    }
    if (kind !== KIND.data) return undefined;
    roundTrips++;
    return isOver ? frame(KIND.data, END_STREAM, stream) : whole;
  };
  for (let i = 0; i < CONNECTIONS; i++) {
    const socket = connect({ host, port });
    socket.write(PREFACE);
    serve(socket, 0, withWholeMessages(reply));
    for (let stream = 1; stream < 2 * STREAMS_PER_CONNECTION; stream += 2)
      socket.write(Buffer.concat([headers(stream, head), frame(KIND.data, 0, stream, MESSAGE)]));
  }
}

const [target = "", ...numbers] = process.argv.slice(2);
if (target === "serve")
  for (const port of numbers) createServer(accept).listen(Number(port), "0.0.0.0");
else runClient(target, Number(numbers[0]), Number(numbers[1]));
