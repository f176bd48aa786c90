// Base class of client and server HTTP/2 connections (RFC 9113): streams, flow control and
// shutdown. Each stream runs on a virtual connection (virtual-connection.ts). Sans-io, except for
// the Stream that it is given.
//
//   connecting -> open -> retiring (GOAWAY sent or received, open streams continue) -> over
//
// flow-control/connection-window.ts bounds the bytes received and not yet delivered. Further
// limits are in frame-receiver.ts (input), frames/flood-guard.ts (useless work that a peer causes)
// and frames/frame-writer.ts (output that a peer does not read).

import { assert } from "#agent/base/assert.ts";
import { writeWord } from "#agent/base/bytes.ts";
import { isLoopback, networkOf } from "#agent/base/net/ip-text.ts";
import {
  type CloseReason,
  EDIT_HEADROOM,
  type Stream,
  type StreamHandler,
} from "#agent/base/net/net.ts";
import type { TlsFacts } from "#agent/base/net/tls-settings.ts";
import type { WindowBudget } from "#agent/base/net/window-budget.ts";
import { ConnectionWindow, type ConnectionWindowDeps } from "./flow-control/connection-window.ts";
import { WINDOWS, type Windows } from "./flow-control/window-sizes.ts";
import { FrameReceiver } from "./frame-receiver.ts";
import { codeOf } from "./frames/field-rules.ts";
import {
  CODE,
  FLAG,
  FRAME,
  type Frame,
  INITIAL_WINDOW,
  SETTING,
  WINDOW_MAX,
} from "./frames/frame.ts";
import type { FrameBuffers } from "./frames/frame-buffers.ts";
import { FrameWriter, type WriterDeps } from "./frames/frame-writer.ts";
import { PeerSettings } from "./frames/peer-settings.ts";
import { StreamHistory } from "./frames/stream-history.ts";
import { trailerBlockBytesMax, writeTrailerBlock } from "./from-http1.ts";
import { NO_TABLE } from "./hpack/encoder.ts";
import type { FieldList } from "./hpack/field-list.ts";
import { isWithin } from "./nested-input.ts";
import { PingRelay } from "./ping-relay.ts";
import { StreamTable } from "./stream-table.ts";
import type { Http2Deps } from "./thread-state.ts";
import { headBytesMax } from "./to-http1.ts";
import type { VirtualConnection } from "./virtual-connection.ts";

/**
 * A DATA frame that the peer's window limits to less than this does not count as progress.
 * Otherwise a peer could grant credit byte by byte and make us send a frame for each.
 */
const DRIP_BYTES = 1_024;

export abstract class Http2Connection
  extends FrameReceiver
  implements StreamHandler, ConnectionWindowDeps, WriterDeps
{
  abstract readonly isServer: boolean;
  readonly deps: Http2Deps;
  readonly budget: WindowBudget;
  readonly buffers: FrameBuffers;
  readonly out: FrameWriter;
  protected readonly vconns = new StreamTable<VirtualConnection>();
  protected readonly peer = new PeerSettings();
  protected readonly history = new StreamHistory();
  protected stream: Stream | undefined;
  protected state: "connecting" | "open" | "over" = "connecting";
  isRetiring = false;
  sendWindow = INITIAL_WINDOW;
  readonly receiveWindow: ConnectionWindow;
  readonly #waiting: VirtualConnection[] = [];
  #isWakeDue = false;
  #pingRelay: PingRelay | undefined;
  /**
   * True if the next header block must announce a dynamic table size of 0. That applies to the
   * first block and after each change of the peer's limit (RFC 9113 4.3.1).
   */
  #mustSendTableSize = true;
  /** Allocated once, because every finished stream needs them. */
  readonly #wakeTask = (): void => this.#wake();
  readonly #emptyTask = (): void => this.emptied();

  constructor(deps: Http2Deps, windows: Windows = WINDOWS) {
    super(deps);
    this.deps = deps;
    this.budget = deps.budget;
    this.buffers = deps.frameBuffers;
    this.receiveWindow = new ConnectionWindow(windows, this);
    this.out = new FrameWriter(this);
  }

  get tls(): TlsFacts | undefined {
    return this.stream?.tls;
  }
  get parent(): Stream | undefined {
    return this.stream;
  }
  get peerExpiry(): Stream["peerExpiry"] {
    return this.stream?.peerExpiry;
  }
  get localEnd(): string | undefined {
    return this.stream?.localEnd;
  }
  get peerAddress(): string {
    return this.stream?.peerAddress ?? "";
  }
  get peerPort(): number {
    return this.stream?.peerPort ?? 0;
  }
  get streamCount(): number {
    return this.vconns.size;
  }

  // ---- services for the receive window and the writer. Closures would enlarge each connection.

  now(): number {
    return this.deps.now();
  }
  get streams(): { readonly size: number } {
    return this.vconns;
  }
  get isLocal(): boolean {
    const address = this.localEnd?.slice(0, this.localEnd.lastIndexOf(":"));
    return address !== undefined && (isLoopback(address) || address === this.peerAddress);
  }
  share(): string {
    return `${networkOf(this.peerAddress)} ${this.isServer ? this.localEnd : this.peerPort}`;
  }
  sendCredit(id: number, bytes: number): void {
    if (this.state === "open") this.out.word(FRAME.windowUpdate, id, bytes);
  }
  sendBaseWindow(bytes: number): void {
    this.#sendSettings([[SETTING.initialWindowSize, bytes]]);
    this.soon(() => {
      for (const vconn of this.vconns.values()) vconn.onBaseWindowChanged();
    });
  }
  onOverflow(): void {
    this.fail(CODE.enhanceYourCalm, "slow_read");
  }

  // ---- services for virtual connections

  soon(task: () => void): void {
    this.deps.soon(task);
  }
  count(reason: string): void {
    this.deps.count(reason);
  }
  /** The initial send window of a stream. */
  get peerWindow(): number {
    return this.peer.initialWindow;
  }
  get canSend(): boolean {
    return this.state === "open" && this.out.room > 0;
  }
  get pieceBytesMax(): number {
    return this.deps.stage.end - this.deps.stage.start - EDIT_HEADROOM;
  }
  /** True if we may open a stream now. See ClientConnection. */
  get mayOpen(): boolean {
    return false;
  }
  open(_vconn: VirtualConnection): number {
    return 0;
  }

  /**
   * Returns a buffer for a head or trailers: the stage, or a new array if they are too long for it.
   */
  bufferFor(fields: FieldList): { readonly bytes: Uint8Array; readonly start: number } {
    const most = headBytesMax(fields);
    return most <= this.pieceBytesMax
      ? this.deps.stage
      : { bytes: new Uint8Array(most + EDIT_HEADROOM), start: 0 };
  }

  /**
   * Reserves room for a header block of up to `bytesMax` bytes, and returns its offset in `out`.
   */
  beginBlock(bytesMax: number): number {
    this.guard.onProgress();
    const at = this.out.beginBlock(bytesMax + 1);
    if (!this.#mustSendTableSize) return at;
    this.#mustSendTableSize = false;
    this.out.bytes[at] = NO_TABLE;
    return at + 1;
  }

  sendTrailers(id: number, lines: Uint8Array, length: number): void {
    const at = this.beginBlock(trailerBlockBytesMax(length));
    this.out.endBlock(id, writeTrailerBlock(lines, length, this.out.bytes, at), true);
  }

  /** Records that `bytes` of content were sent, where `most` were allowed. */
  sentContent(bytes: number, most: number): void {
    if (bytes < most || bytes >= DRIP_BYTES) this.guard.onProgress();
    this.#pingRelay?.onContent();
  }

  /** Calls the virtual connection's writable() once there may be room. */
  wait(vconn: VirtualConnection): void {
    if (vconn.isWaiting) return;
    vconn.isWaiting = true;
    if (vconn.isBlocked) return; // a WINDOW_UPDATE for its stream wakes it
    this.#waiting.push(vconn);
    if (this.out.isFull) this.wakeSoon(); // after the pending flush
  }

  wakeSoon(): void {
    if (this.#isWakeDue || this.#waiting.length === 0) return;
    this.#isWakeDue = true;
    this.soon(this.#wakeTask);
  }

  #wake(): void {
    this.#isWakeDue = false;
    for (let remaining = this.#waiting.length; remaining > 0 && this.canSend; remaining--)
      this.#waiting.shift()?.writable();
  }

  /** Removes a finished stream. If given, `vconn` is free for the next stream. */
  forget(id: number, vconn: VirtualConnection | undefined): void {
    this.vconns.delete(id);
    this.wakeSoon();
    if (vconn !== undefined) this.onIdle(vconn);
    this.#settleEmpty();
  }

  /** On a server, makes a virtual connection available for the next stream. */
  onIdle(_vconn: VirtualConnection): void {}
  /** Called when a virtual connection was closed by its owner or has failed. */
  onVconnClosed(_vconn: VirtualConnection): void {}
  /** Called when no stream is open. */
  protected emptied(): void {
    if (this.isRetiring && this.vconns.size === 0) this.end();
  }

  resetStream(id: number, code: number): void {
    if (this.state !== "open") return;
    this.out.word(FRAME.rstStream, id, code);
    this.history.wasReset(id);
    if (this.vconns.get(id)?.tunnel === "open") this.guard.onTunnelReset();
  }

  // ---- opening and closing

  /** Sends our SETTINGS first on the established connection. */
  protected start(stream: Stream, settings: readonly (readonly [number, number])[]): void {
    assert(this.state === "connecting", "an HTTP/2 connection starts once");
    this.stream = stream;
    this.state = "open";
    this.#sendSettings(settings);
    this.out.word(FRAME.windowUpdate, 0, this.receiveWindow.initial.connection - INITIAL_WINDOW);
    this.receiveWindow.onSettingsSent(networkOf(stream.peerAddress));
    this.out.open(stream);
  }

  #sendSettings(settings: readonly (readonly [number, number])[]): void {
    const at = this.out.frame(FRAME.settings, 0, 0, settings.length * 6);
    settings.forEach(([name, value], i) => {
      this.out.bytes[at + 6 * i] = 0;
      this.out.bytes[at + 6 * i + 1] = name;
      writeWord(this.out.bytes, at + 6 * i + 2, value);
    });
  }

  protected sendGoaway(last: number, code: number): void {
    const at = this.out.frame(FRAME.goaway, 0, 0, 8);
    writeWord(this.out.bytes, at, last);
    writeWord(this.out.bytes, at + 4, code);
  }

  override fail(code: number, reason: string): void {
    if (this.state === "over") return;
    this.count(reason);
    if (this.state === "open") this.sendGoaway(this.isServer ? this.history.last : 0, code);
    this.end();
  }

  /** Flushes pending frames and closes. */
  end(): void {
    if (this.state === "over") return;
    this.out.flush();
    if (this.stream !== undefined) this.leave(this.stream, this.out.unsent);
    this.over({ is: "failed", code: "ECONNRESET" });
  }

  /** Disposes of the stream. `rest` holds the final bytes that it has not accepted yet. */
  protected abstract leave(stream: Stream, rest: Uint8Array): void;

  cut(): void {
    if (this.state === "over") return;
    this.stream?.reset();
    this.over({ is: "failed", code: "ECONNRESET" });
  }

  protected over(reason: CloseReason): void {
    if (this.state === "over") return;
    this.state = "over";
    this.isRetiring = true;
    this.stopReading();
    this.#pingRelay?.stop();
    this.out.stop();
    this.receiveWindow.close();
    const vconns = this.vconns.values();
    this.vconns.clear();
    this.ended(reason);
    for (const vconn of vconns) vconn.died(reason);
  }

  /** Called when the connection has ended. The subclass must close the idle virtual connections. */
  protected abstract ended(reason: CloseReason): void;

  // ---- stream events

  abstract onOpen(stream: Stream): void;

  onData(_stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    if (this.state !== "open") return;
    try {
      this.#pingRelay?.onInput();
      const { stage, nested } = this.deps;
      if (isWithin(stage, bytes, start))
        this.reader.read(nested.copy(bytes, start, end), 0, end - start);
      else this.reader.read(bytes, start, end);
    } catch (error) {
      this.deps.bug(error);
      this.cut();
    }
  }
  onWritable(): void {
    this.out.flush();
    this.#wake();
  }
  onEnd(): void {
    this.out.flush();
    this.stream?.close();
    this.over({ is: "failed", code: "ECONNRESET" });
  }
  onClose(_stream: Stream, reason: CloseReason): void {
    this.over(reason);
  }

  // ---- frames

  protected override onFields(id: number, fields: FieldList, isLast: boolean): void {
    const vconn = this.vconns.get(id);
    if (vconn === undefined) {
      this.onNewFields(id, isLast);
      return;
    }
    const wrong = fields.isTooLong ? "fields_too_long" : vconn.receiveFields(fields, isLast);
    if (wrong !== undefined) this.refuseStream(id, codeOf(wrong), wrong);
  }

  /** Called when `deps.fields` was decoded for a stream that is not open. */
  protected abstract onNewFields(id: number, isLast: boolean): void;

  /**
   * Handles a frame for a closed stream. It is not an error if we reset the stream and the peer
   * could not know yet.
   */
  protected late(id: number): void {
    if (this.history.allowsLateFrames(id)) this.spendIdle("late_frames");
    else this.fail(CODE.streamClosed, "stream_closed");
  }

  protected override onContent(
    { stream: id, length, flags }: Readonly<Frame>,
    bytes: Uint8Array,
    start: number,
    end: number,
    isEditable: boolean,
  ): void {
    if (!this.receiveWindow.take(length)) {
      this.fail(CODE.flowControlError, "flow_control");
      return;
    }
    const vconn = this.vconns.get(id);
    if (vconn === undefined) {
      this.receiveWindow.consumed(length);
      const isExpected = this.history.allowsLateFrames(id) && this.guard.allowsLateContent(length);
      if (!isExpected) this.late(id);
      return;
    }
    if (start < end) this.guard.onProgress();
    const isEnd = (flags & FLAG.endStream) !== 0;
    const wrong = vconn.receiveData(bytes, start, end, length, isEnd, isEditable);
    if (wrong === undefined) return;
    this.receiveWindow.consumed(length);
    this.refuseStream(id, codeOf(wrong), wrong);
  }

  /** Handles a stream error (RFC 9113 5.4.2). */
  protected refuseStream(id: number, code: number, reason: string): void {
    this.count(reason);
    if (!this.guard.allowsReset()) {
      this.fail(CODE.enhanceYourCalm, "made_you_reset");
      return;
    }
    const vconn = this.vconns.get(id);
    this.vconns.delete(id);
    this.resetStream(id, code);
    vconn?.died({ is: "failed", code: "EPROTO" });
    this.#settleEmpty();
  }

  /** True if the peer's reset of this stream counts towards `rapid_reset`. */
  protected countsResetOf(_vconn: VirtualConnection): boolean {
    return this.isServer;
  }

  protected override onReset(id: number, code: number): void {
    this.#pingRelay?.onOtherPurpose();
    const vconn = this.vconns.get(id);
    if (vconn === undefined) {
      this.spendIdle("late_frames");
      return;
    }
    if (this.countsResetOf(vconn) && !this.guard.allowsReset()) {
      this.fail(CODE.enhanceYourCalm, "rapid_reset");
      return;
    }
    this.vconns.delete(id);
    vconn.peerReset(code);
    this.wakeSoon();
    this.#settleEmpty();
  }

  protected override onPriority(id: number, isWellFormed: boolean): void {
    if (isWellFormed) return;
    if (this.vconns.has(id)) this.refuseStream(id, CODE.frameSizeError, "frame_size");
    else this.sizeError();
  }

  protected override onSettings(bytes: Uint8Array, start: number, end: number): void {
    const before = this.peer.initialWindow;
    const refused = this.peer.read(bytes, start, end, this.isServer);
    if (this.peer.hasResizedTable) this.#mustSendTableSize = true;
    const change = this.peer.initialWindow - before;
    if (refused !== undefined) this.fail(refused, "settings");
    else if (change !== 0 && this.vconns.values().some((vconn) => !vconn.credited(change)))
      this.fail(CODE.flowControlError, "flow_control");
    else {
      this.out.frame(FRAME.settings, FLAG.ack, 0, 0);
      this.wakeSoon(); // more streams may be allowed
    }
  }

  protected override onSettingsAck(): void {
    this.receiveWindow.onSettingsAck();
  }

  protected override onPing(bytes: Uint8Array, start: number): void {
    this.pingRelay.onPing(new Uint8Array(bytes.subarray(start, start + 8)));
  }

  get pingRelay(): PingRelay {
    this.#pingRelay ??= new PingRelay(
      {
        streams: this.vconns,
        sendAck: (payload) => {
          const at = this.out.frame(FRAME.ping, FLAG.ack, 0, 8);
          for (let i = 0; i < 8; i++) this.out.bytes[at + i] = payload[i] as number;
        },
        sendEmptySettings: () => this.out.frame(FRAME.settings, 0, 0, 0),
        expire: (id) =>
          this.refuseStream(
            id,
            this.isServer ? CODE.internalError : CODE.cancel,
            "keepalive_timeout",
          ),
      },
      this.deps,
    );
    return this.#pingRelay;
  }

  protected sendPing(): void {
    const at = this.out.frame(FRAME.ping, 0, 0, 8);
    this.out.bytes.fill(0, at, at + 8);
  }

  protected override onWindow(id: number, bytes: number): void {
    if (id === 0) {
      this.sendWindow += bytes;
      if (bytes === 0) this.fail(CODE.protocolError, "window_update");
      else if (this.sendWindow > WINDOW_MAX) this.fail(CODE.flowControlError, "flow_control");
      else this.wakeSoon();
    } else if (bytes === 0) {
      if (this.vconns.has(id)) this.refuseStream(id, CODE.protocolError, "window_update");
    } else if (this.vconns.get(id)?.credited(bytes) === false)
      this.refuseStream(id, CODE.flowControlError, "flow_control");
  }

  #settleEmpty(): void {
    if (this.vconns.size === 0) this.soon(this.#emptyTask);
  }
}
