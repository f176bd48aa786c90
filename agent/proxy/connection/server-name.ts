// TLS inspector: reads the server name (SNI) from a ClientHello without consuming it. The bytes are
// buffered and replayed unchanged as the next handler's first event. client-hello.ts limits the
// size, and the deadlines below limit the time. With Encrypted Client Hello the result is the outer
// name, the only one that intermediaries can see and route by.
import type { Stream } from "#agent/base/net/net.ts";
import { type ClientHello, readClientHello } from "#agent/protocol/client-hello.ts";
import { FirstBytes } from "./first-bytes.ts";
import { isServerFirst, noteServerFirst, type OnFirstByte } from "./server-first.ts";
import type { ThreadContext } from "./thread-context.ts";

export type SniResult =
  /** `serverName` is undefined if the ClientHello has no SNI. */
  | Extract<ClientHello, { is: "hello" }>
  /** Not TLS, or a ClientHello that the strict parser rejects. */
  | { readonly is: "not_tls" }
  /** The ClientHello was not complete in time. */
  | { readonly is: "hello_timeout" };

export interface SniOptions {
  /** The same for all connections to one destination. */
  readonly destinationKey: string;
  /**
   * True if a route or policy depends on the name, so helloTimeoutMs applies. Otherwise
   * detectTimeoutMs applies, and server-first ports do not wait at all.
   */
  readonly isNeeded: boolean;
  /** Replaces helloTimeoutMs. */
  readonly timeoutMs?: number;
  /** A client that half-closes without a byte gets `not_tls`. Default: it is closed. */
  readonly mayServerSpeakFirst?: boolean;
}

/**
 * Takes over the stream by setting its handler or resetting it. If given, `onFirstByte` must be
 * called with the side that sends first.
 */
export type OnSni = (sni: SniResult, onFirstByte?: OnFirstByte) => void;

const NOT_TLS: SniResult = { is: "not_tls" };
const TIMEOUT: SniResult = { is: "hello_timeout" };

export function readServerName(
  stream: Stream,
  context: ThreadContext,
  options: SniOptions,
  onSni: OnSni,
): void {
  const { slots } = context.deps;
  const { destinationKey, isNeeded } = options;
  if (!isNeeded && isServerFirst(slots, destinationKey))
    onSni(TIMEOUT, (by) => noteServerFirst(slots, destinationKey, by === "server"));
  else new SniReader(stream, context, options, onSni);
}

class SniReader extends FirstBytes {
  readonly #onSni: OnSni;
  readonly #mayServerSpeakFirst: boolean;
  #bufferedBytes = 0;
  /** Number of bytes needed before it is worth parsing again. */
  #wantedBytes = 0;

  constructor(
    stream: Stream,
    context: ThreadContext,
    { destinationKey, isNeeded, timeoutMs, mayServerSpeakFirst = false }: SniOptions,
    onSni: OnSni,
  ) {
    const { helloTimeoutMs, detectTimeoutMs } = context.config;
    super(
      stream,
      context,
      destinationKey,
      isNeeded ? (timeoutMs ?? helloTimeoutMs) : detectTimeoutMs,
    );
    this.#onSni = onSni;
    this.#mayServerSpeakFirst = mayServerSpeakFirst;
  }

  protected override get mayServerSpeakFirst(): boolean {
    return this.#mayServerSpeakFirst;
  }

  protected override inspect(bytes: Uint8Array, start: number, end: number): void {
    const { buffered } = this;
    buffered.add(bytes, start, end);
    this.#bufferedBytes += end - start;
    if (this.#bufferedBytes < this.#wantedBytes) return;
    const all = buffered.take();
    const found = readClientHello(all, 0, this.#bufferedBytes);
    buffered.add(all, 0, this.#bufferedBytes);
    if (found.is === "need_more") this.#wantedBytes = found.bytes;
    else this.#decide(found.is === "hello" ? found : NOT_TLS);
  }

  #decide(sni: SniResult, wasSilent = false): void {
    this.decide((onFirstByte) => this.#onSni(sni, onFirstByte), wasSilent);
  }

  protected override onTimeout(): void {
    this.#decide(TIMEOUT, this.buffered.isEmpty);
  }
  protected override onEarlyEnd(): void {
    this.#decide(NOT_TLS);
  }
}
