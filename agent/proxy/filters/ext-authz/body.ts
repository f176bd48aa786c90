// Buffers a request body for an ext_authz provider. Reading continues until the body is complete or
// exceeds the provider's limit. Then the request goes through the filter chain again, with the body
// available.
import type { ExtAuthzProvider } from "#agent/policy/ext-authz-provider.ts";
import { BodyReader, type Framing } from "#agent/protocol/http1/body.ts";
import { NEED_MORE } from "#agent/protocol/http1/parse-error.ts";
import { ByteBuffer } from "#agent/proxy/buffers/byte-buffer.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";

/** Timeout for receiving the body. */
const BODY_TIMEOUT_MS = 30_000;

export class BufferedBody implements Pause {
  readonly is = "paused";
  readonly withinMs = BODY_TIMEOUT_MS;
  readonly provider: Pick<ExtAuthzProvider, "name" | "body">;
  readonly namespace: string | undefined;
  /** `overflow`: there is no buffer capacity for more of the body. */
  state: "receiving" | "complete" | "too_long" | "overflow" = "receiving";
  readonly #bytesMax: number;
  readonly #reader = new BodyReader();
  /** One contiguous buffer, however small the received pieces are. */
  readonly #content = new ByteBuffer();

  constructor(provider: Pick<ExtAuthzProvider, "name" | "body" | "namespace">, framing: Framing) {
    this.provider = provider;
    this.namespace = provider.namespace;
    this.#bytesMax = provider.body?.bytesMax ?? 0;
    this.#reader.begin(framing);
    this.#reader.watcher = { onContent: (bytes, start, end) => this.#append(bytes, start, end) };
  }

  /** The body received so far, up to the provider's limit. */
  get content(): Uint8Array {
    return this.#content.peek((bytes, start, end) =>
      bytes.subarray(start, Math.min(end, this.#bytesMax)),
    );
  }

  takeBody(bytes: Uint8Array, start: number, end: number, hasRoom: boolean): boolean {
    const scanned = this.#reader.scan(bytes, start, end);
    if (this.state !== "receiving") return true;
    // A malformed body is rejected when the request is read again.
    if (this.#reader.isDone || scanned < NEED_MORE) this.state = "complete";
    else if (!hasRoom) this.state = "overflow";
    return this.state !== "receiving";
  }

  #append(bytes: Uint8Array, start: number, end: number): void {
    if (this.state !== "receiving") return;
    this.#content.add(bytes, start, end);
    if (this.#content.length > this.#bytesMax) this.state = "too_long";
  }

  start(resume: () => void): void {
    if (this.state !== "receiving") resume();
  }

  cancel(): void {}
}

/** Returns the buffered body if the request has just waited for it. */
export const bodyFor = (
  { name }: ExtAuthzProvider,
  pause: Pause | undefined,
): BufferedBody | undefined =>
  pause instanceof BufferedBody && pause.provider.name === name ? pause : undefined;
