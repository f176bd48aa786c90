// The protocol between the fault test's app and its clients. A request is `ID\nFILLER`, and its only
// correct response is `HOST SHA256\nREQUEST`.
import { createHash } from "node:crypto";

export const PORTS = { http1: 8400, http2: 8401, grpc: 8402, tcp: 8403 } as const;
export type Protocol = keyof typeof PORTS;
export const PROTOCOLS = Object.keys(PORTS) as Protocol[];

/** One line of a client's output. `by` is the host that served a passed call. */
export interface CallRecord {
  readonly id: string;
  readonly lane: string;
  readonly startedMs: number;
  readonly outcome: "passed" | "failed" | "wrong";
  readonly by?: string;
  readonly reason?: string;
}

/** The filler repeats the id, so that a capture finds it in any packet of a plaintext request. */
export const requestOf = (id: string, bytes: number): Buffer =>
  Buffer.from(`${id}\n${`${id} `.repeat(Math.ceil(bytes / id.length))}`);

export const idOf = (request: Buffer): string =>
  request.subarray(0, request.indexOf("\n")).toString();

export const responseOf = (host: string, request: Buffer): Buffer =>
  Buffer.concat([
    Buffer.from(`${host} ${createHash("sha256").update(request).digest("hex")}\n`),
    request,
  ]);

/** gRPC's message framing, which the TCP port uses too. */
export function framed(message: Buffer): Buffer {
  const prefix = Buffer.alloc(5);
  prefix.writeUInt32BE(message.length, 1);
  return Buffer.concat([prefix, message]);
}

/** Returns a function that takes chunks, and calls `onMessage` for each complete frame. */
export function frameReader(onMessage: (message: Buffer) => void): (chunk: Buffer) => void {
  let buffered = Buffer.alloc(0);
  return (chunk) => {
    buffered = Buffer.concat([buffered, chunk]);
    while (buffered.length >= 5 && buffered.length >= 5 + buffered.readUInt32BE(1)) {
      const end = 5 + buffered.readUInt32BE(1);
      onMessage(buffered.subarray(5, end));
      buffered = buffered.subarray(end);
    }
  };
}
