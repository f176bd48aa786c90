// One of the agent's own requests, whose response is collected in memory.
// agent/proxy/context/provider-calls.ts routes it.
import { copyBytes } from "#agent/base/copy-bytes.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { type LocalClient, LocalStream } from "#agent/proxy/connection/local-stream.ts";

/** Default maximum response size, including the head. The rest of a longer response is not read. */
const RESPONSE_BYTES_MAX = 262_144;
/** Initial buffer size. Most responses are one head and one small message. */
const RESPONSE_BYTES_INITIAL = 512;

export interface ProviderCallDeps {
  /** Runs the task after the current event. */
  soon(task: () => void): void;
}

export class ProviderCall implements LocalClient {
  /** Called before the response grows by this many bytes. False truncates the response. */
  reserve: ((bytes: number) => boolean) | undefined;
  responseBytesMax = RESPONSE_BYTES_MAX;
  isTruncated = false;
  readonly #deps: ProviderCallDeps;
  readonly #stream: LocalStream;
  readonly #done: (response: Uint8Array) => void;
  #response = new Uint8Array(RESPONSE_BYTES_INITIAL);
  #end = 0;
  #isDone = false;

  /**
   * `done` is called once, asynchronously, with all bytes received until the connection closed. The
   * response may be incomplete.
   */
  constructor(deps: ProviderCallDeps, done: (response: Uint8Array) => void) {
    this.#deps = deps;
    this.#done = done;
    this.#stream = new LocalStream(this, deps);
  }

  /**
   * Sends bytes[start..end), a complete request that closes its connection. The bytes need to be
   * valid only until this returns.
   */
  send(serve: (stream: Stream) => void, bytes: Uint8Array, start: number, end: number): void {
    serve(this.#stream);
    this.#stream.send(bytes, start, end);
  }

  /** Aborts the request without calling `done`. */
  cancel(): void {
    this.#isDone = true;
    this.#stream.abort();
  }

  onEnd(): void {
    if (this.#isDone) return;
    this.#isDone = true;
    const response = this.#response.slice(0, this.#end);
    this.#deps.soon(() => this.#done(response));
  }

  onData(bytes: Uint8Array, start: number, end: number): number {
    const room = this.reserve?.(end - start) === false ? 0 : this.responseBytesMax - this.#end;
    const stop = Math.min(end, start + room);
    this.#append(bytes, start, stop);
    if (stop < end) {
      this.isTruncated = true;
      this.onEnd();
      this.#deps.soon(() => this.#stream.abort());
    }
    return end - start;
  }

  #append(bytes: Uint8Array, start: number, end: number): void {
    const length = this.#end + end - start;
    if (length > this.#response.length) {
      const grown = new Uint8Array(Math.max(length, 2 * this.#response.length));
      grown.set(this.#response);
      this.#response = grown;
    }
    copyBytes(bytes, start, end, this.#response, this.#end);
    this.#end = length;
  }
}

/** The head of a unary gRPC request, as HTTP/1.1. `bodyBytes` includes the message's prefix. */
export function unaryCallHead(
  { host, timeoutMs }: { readonly host: string; readonly timeoutMs: number },
  path: string,
  bodyBytes: number,
  more: readonly (readonly [name: string, value: string])[] = [],
): string {
  let head =
    `POST ${path} HTTP/1.1\r\nhost: ${host}\r\n` +
    "content-type: application/grpc\r\nte: trailers\r\n" +
    `grpc-timeout: ${Math.min(timeoutMs, 99_999_999)}m\r\n` +
    `content-length: ${bodyBytes}\r\nconnection: te, close\r\n`;
  for (const [name, value] of more) head += `${name}: ${value}\r\n`;
  return `${head}\r\n`;
}
