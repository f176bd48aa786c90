// What the clients and apps of all transports share.
import type { Readable, Writable } from "node:stream";
import { type Call, type CallLog, type Flow, messageOf } from "#test/simulation/world/calls.ts";
import { current } from "#test/simulation/world/kernel/process.ts";
import { net } from "#test/simulation/world/runtime/net.ts";

/** A peer that lost power sends nothing, so even without a mesh only keepalive ends the wait. */
export const KEEPALIVE_MS = 60_000;
/** Every tenth call takes the app up to this long, so that faults meet calls in flight. */
const SLOW_MS = 800;

export interface Target {
  readonly host: string;
  readonly port: number;
  readonly authority: string;
  readonly flow: Flow;
  readonly log: CallLog;
}

/** Receives the response's message, or the reason for a failure. */
export type Done = (result: Buffer | string) => void;

/** A client's connection. */
export interface Channel {
  send(call: Call, done: Done): void;
  close(): void;
}

export const ignore = (): void => {};
export const reasonOf = (error: NodeJS.ErrnoException): string => error.code ?? error.message;
export const connect = (target: Target) => net.connect(target).setKeepAlive(true, KEEPALIVE_MS);

export function collect(stream: Readable, onEnd: (bytes: Buffer) => void): void {
  const chunks: Buffer[] = [];
  stream.on("data", (chunk) => chunks.push(chunk)).on("end", () => onEnd(Buffer.concat(chunks)));
}

export function pauseReading(stream: Readable, { pauseMs }: Call): void {
  stream.pause();
  current().after(pauseMs, () => stream.resume());
}

export interface Output {
  readonly stream: Writable;
  /** Writes the message's last bytes. */
  finish(bytes: Buffer): void;
  abort(): void;
}

export const pausesUpload = ({ behavior }: Call): boolean =>
  ["slow-upload", "client-aborts", "early-response", "early-error"].includes(behavior ?? "");

export function writeRequest(call: Call, output: Output): void {
  const message = messageOf(call);
  if (!pausesUpload(call)) {
    output.finish(message);
    return;
  }
  const half = message.length >> 1;
  output.stream.write(message.subarray(0, half));
  current().after(call.pauseMs, () =>
    call.behavior === "client-aborts" ? output.abort() : output.finish(message.subarray(half)),
  );
}

/** Some responses pause in the middle. `begin` runs before the first byte. */
export function writeResponse(call: Call, output: Output, begin = ignore): void {
  const thread = current();
  const { random } = thread.process;
  const { behavior } = call;
  const message = messageOf(call);
  const aborts = behavior === "app-aborts";
  const half = aborts || (call.id % 3 === 0 && behavior !== "head") ? message.length >> 1 : 0;
  const usualMs = random.unit() < 0.1 ? random.unit() * SLOW_MS : 1;
  call.isAppError ||= aborts;
  if (half > 0) {
    begin();
    try {
      output.stream.write(message.subarray(0, half));
    } catch (error) {
      // Bun's node:http2 throws if it has read a reset of the stream, and has not emitted it yet.
      if ((error as Error).message !== "Invalid stream id") throw error;
      return;
    }
  }
  thread.after(behavior === "long-poll" ? call.pauseMs : usualMs, () => {
    if (output.stream.destroyed || output.stream.writableEnded) return;
    if (half === 0) begin();
    if (aborts) output.abort();
    else output.finish(message.subarray(half));
  });
}
