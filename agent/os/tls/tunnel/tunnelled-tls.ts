// TLS to an app inside an opaque mesh stream (docs/design/gateways.md). The runtime's TLS needs a
// descriptor, so a socket pair connects it to the stream:
//
//   owner <-> TunnelledTls <-> runtime's TLS <-> socket pair <-> mesh stream <-> the app's agent
//
// A socket pair cannot carry a reset, so TunnelledTls passes resets on itself.
import type { Liveness } from "#agent/base/net/liveness.ts";
import { type CloseReason, IGNORE, type Stream, type StreamHandler } from "#agent/base/net/net.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { moreLibc } from "#agent/os/loop/shared-socket.ts";
import { AF_UNIX, SOCK_FLAGS, SOCK_STREAM } from "#agent/os/sys/libc.ts";
import { TcpStream } from "#agent/os/tcp/tcp.ts";
import { TlsStream } from "#agent/os/tls/tls-stream.ts";

/** How long the last bytes may take to leave after close(), or to arrive after a reset. */
const LINGER_MAX_MS = 30_000;

export class TunnelledTls extends TlsStream {
  readonly #loop: Loop;
  /** The dial's handle at first, and then the open stream. */
  #mesh: Stream | undefined;
  #pair: Stream | undefined;
  /** The error of the mesh stream. The owner receives it after the bytes that preceded it. */
  #failure: string | undefined;
  #linger: { cancel(): void } | undefined;
  /** The error came before the app's end of stream. */
  #isTruncated = false;
  #hasReadAll = false;
  #hasSentAll = false;

  constructor(loop: Loop, view: Buffer, handler: StreamHandler) {
    super(loop, view, handler, "external");
    this.#loop = loop;
  }

  /**
   * Opens the mesh stream with `dial`, and sends `preamble` on it. `secure` then takes ownership of
   * the descriptor on which to start TLS.
   */
  connect(
    dial: (handler: StreamHandler) => Stream,
    preamble: Uint8Array | undefined,
    secure: (fd: number) => void,
  ): void {
    const onOpen = (mesh: Stream): void => {
      this.#mesh = mesh;
      const { arena, at } = this.#loop.scratch;
      if (moreLibc().socketpair(AF_UNIX, SOCK_STREAM | SOCK_FLAGS, 0, arena.base + at) !== 0) {
        this.failDial("EMFILE");
        return;
      }
      const [own = -1, theirs = -1] = arena.words.subarray(at >> 2, (at >> 2) + 2);
      this.#join(mesh, own, preamble);
      secure(theirs);
    };
    const onClose = (_: Stream, reason: CloseReason): void => this.failDial(codeOf(reason));
    this.#mesh = dial({ ...IGNORE, onOpen, onClose });
  }

  #join(mesh: Stream, fd: number, preamble: Uint8Array | undefined): void {
    const pair = new TcpStream(this.#loop, fd, IGNORE, { address: "", port: 0 }, false);
    this.#pair = pair;
    const inward = new Pipe(mesh, pair, () => pair.endWrite());
    const outward = new Pipe(pair, mesh, () => {
      this.#hasSentAll = true;
      if (this.isGone) this.#release("close");
      else mesh.endWrite();
    });
    mesh.handler = handlerOf(inward, outward, (reason) => {
      if (reason.is !== "ended") {
        this.#failure = reason.code;
        this.#isTruncated = !inward.hasEnded;
        this.#limitLinger();
        if (this.#hasReadAll) this.fail(reason.code);
      }
      outward.discard();
      inward.end();
    });
    mesh.handler.onSilence = () => this.handler.onSilence?.(this);
    pair.handler = handlerOf(outward, inward, () => {
      inward.discard();
      outward.end();
    });
    if (preamble !== undefined) outward.send(preamble, 0, preamble.length);
  }

  #limitLinger(): void {
    this.#linger ??= this.#loop.wheel.after(LINGER_MAX_MS, () => {
      this.fail(this.#failure ?? "ETIMEDOUT");
      this.#release("reset");
    });
  }

  #release(how: "close" | "reset"): void {
    this.#linger?.cancel();
    this.#mesh?.[how]();
    this.#pair?.close();
  }

  override get localEnd(): string | undefined {
    return this.#mesh?.localEnd;
  }

  override get liveness(): Liveness | undefined {
    return this.#mesh?.liveness;
  }

  /** The connection also ends with the certificate of the app's agent. */
  override setOpen(): void {
    const outer = this.#mesh?.peerExpiry;
    const innerMs = this.peerExpiry?.notAfterMs ?? Number.POSITIVE_INFINITY;
    if (outer !== undefined && outer.notAfterMs < innerMs) this.peerExpiry = outer;
    super.setOpen();
  }

  /** The runtime does not distinguish a close_notify from the end of the socket pair. */
  override ended(): void {
    this.#hasReadAll = true;
    if (!this.#isTruncated) super.ended();
    if (this.#failure !== undefined) this.fail(this.#failure);
  }

  override closed(error: { code?: string } | undefined): void {
    if (this.isGone) return;
    const failure = this.#failure === undefined ? error : { code: this.#failure };
    super.closed(failure);
    if (failure === undefined) this.#finish();
    else this.#release("reset");
  }

  override close(): void {
    if (this.isGone) return;
    const wasOpen = this.isOpen;
    super.close();
    if (wasOpen) this.#finish();
    else this.#release("reset");
  }

  /** Closes the mesh stream once the runtime's last bytes have passed through the socket pair. */
  #finish(): void {
    if (this.#hasSentAll) this.#release("close");
    else this.#limitLinger();
  }

  override reset(): void {
    if (this.isGone) return;
    super.reset();
    this.#release("reset");
  }
}

const codeOf = (reason: CloseReason): string =>
  reason.is === "ended" ? "ECONNRESET" : reason.code;

/** Handles the events of the stream that `reader` reads and `writer` writes. */
const handlerOf = (
  reader: Pipe,
  writer: Pipe,
  onClose: (reason: CloseReason) => void,
): StreamHandler => ({
  onOpen: IGNORE.onOpen,
  onData: (_, bytes, start, end) => reader.send(bytes, start, end),
  onWritable: () => writer.flush(),
  onEnd: () => reader.end(),
  onClose: (_, reason) => onClose(reason),
});

/** Copies one direction. It pauses the source while the sink is blocked, so it buffers one read. */
class Pipe {
  hasEnded = false;
  readonly #source: Stream;
  #sink: Stream | undefined;
  #onDrained: (() => void) | undefined;
  #unsent: Uint8Array | undefined;

  /** `onDrained` is called once, when the source has ended and all its bytes are written. */
  constructor(source: Stream, sink: Stream, onDrained: () => void) {
    this.#source = source;
    this.#sink = sink;
    this.#onDrained = onDrained;
  }

  send(bytes: Uint8Array, start: number, end: number): void {
    const stop = this.#sink === undefined ? end : start + this.#sink.write(bytes, start, end);
    this.#unsent = stop < end ? bytes.slice(stop, end) : undefined;
    if (stop < end) this.#source.pause();
  }

  flush(): void {
    const unsent = this.#unsent;
    if (unsent !== undefined) this.send(unsent, 0, unsent.length);
    if (this.#unsent !== undefined) return;
    if (unsent !== undefined) this.#source.resume();
    if (!this.hasEnded) return;
    const onDrained = this.#onDrained;
    this.#onDrained = undefined;
    onDrained?.();
  }

  end(): void {
    this.hasEnded = true;
    this.flush();
  }

  /** Drops all further bytes, because the sink has closed. */
  discard(): void {
    this.#sink = undefined;
    this.flush();
  }
}
