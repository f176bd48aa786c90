// Whom the client of a TLS connection wants, heard from its ClientHello without touching it: what came is held, and follows as the next
// handler's first event, byte for byte. Bounded in bytes by client-hello.ts, in time by the deadlines below. With Encrypted Client Hello
// it is the outer name: what the connection can be routed by, and all that anybody on the way can see.
import type { Stream } from "../../base/net/net.ts";
import { type ClientHello, readClientHello } from "../../protocol/client-hello.ts";
import { FirstBytes } from "./first-bytes.ts";
import { isServerFirst, noteServerFirst, type OnFirstByte } from "./server-first.ts";
import type { ThreadContext } from "./thread-context.ts";

export type SniResult =
  /** `serverName`: undefined when it names none. */
  | Extract<ClientHello, { is: "hello" }>
  /** Not TLS, or no ClientHello that a strict reader takes. */
  | { readonly is: "not_tls" }
  /** Not whole in time. */
  | { readonly is: "hello_timeout" };

export interface SniOptions {
  /** Where it goes, as all that goes there says. */
  readonly destinationKey: string;
  /** Something hangs on the name: worth helloTimeoutMs. Otherwise only detectTimeoutMs, and nothing where servers speak first. */
  readonly isNeeded: boolean;
}

/** Takes the stream over: sets its handler, or resets it. `spoke`, if given, wants to know who speaks first. */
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
  #bufferedBytes = 0;
  /** Before so many are there, looking again is no use. */
  #wantedBytes = 0;

  constructor(
    stream: Stream,
    context: ThreadContext,
    { destinationKey, isNeeded }: SniOptions,
    onSni: OnSni,
  ) {
    const { helloTimeoutMs, detectTimeoutMs } = context.config;
    super(stream, context, destinationKey, isNeeded ? helloTimeoutMs : detectTimeoutMs);
    this.#onSni = onSni;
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
