// The CONNECT tunnels to one agent (RFC 9113 8.5), as streams of the runtime. The agent's own HBONE
// client carries them. We do not use node:http2: Bun's stalls with large windows, and reports some
// resets as the end of the stream, so that a cut dump would look complete.
import type { Socket } from "node:net";
import { Duplex } from "node:stream";
import { Bug } from "#agent/base/assert.ts";
import { bytesOf, readLatin1 } from "#agent/base/bytes.ts";
import { type CloseReason, EDIT_HEADROOM, type Stream } from "#agent/base/net/net.ts";
import { FIXED_WINDOWS } from "#agent/base/net/window-budget.ts";
import { REASON_FIELD } from "#agent/contracts/mesh/user-tunnel.ts";
import { RUNTIME_TIMERS } from "#agent/io/throttle.ts";
import { ClientConnection } from "#agent/protocol/http2/client-connection.ts";
import { CODE, FRAME_BYTES_MAX, SETTING } from "#agent/protocol/http2/frames/frame.ts";
import type { FieldList } from "#agent/protocol/http2/hpack/field-list.ts";
import { DialledTunnel } from "#agent/protocol/http2/pools/hbone-client.ts";
import { sharedByThread } from "#agent/protocol/http2/thread-state.ts";
import { SocketStream } from "./socket-stream.ts";

/**
 * A stream's window bounds the bytes that wait for a slow program. Its credit returns in halves, and
 * one half fills 1 Gbit/s at 130 ms.
 */
const WINDOWS = { stream: 32 << 20, connection: 1 << 30 };
const OPTIONS = {
  windows: WINDOWS,
  settings: [[SETTING.initialWindowSize, WINDOWS.stream]],
} as const;
/** PINGs keep the flow alive in proxies and NATs. */
const PING_EVERY_MS = 15_000;
/**
 * The connection ends after this many intervals without a byte, so that its programs do not hang.
 * Any byte counts, because on a slow link the reply to a PING waits behind a window of content.
 */
const SILENT_INTERVALS_MAX = 4;
/** The close code of a tunnel that the agent has reset. */
const RESET = "reset";
const RESPONSE_FIELDS_MAX = 16;
const STAGE_BYTES = FRAME_BYTES_MAX + 2 * EDIT_HEADROOM;

/** The agent has responded with an error. The message is its reason. */
export class TunnelRejected extends Error {
  readonly status: number;

  constructor(status: number, reason = `status ${status}`) {
    super(reason);
    this.status = status;
  }
}

export class TunnelConnection extends ClientConnection {
  readonly #socket: Socket;
  #silentIntervals = 0;

  /** Takes over a connection on which the peer has selected `h2`. */
  constructor(socket: Socket) {
    super(http2Deps(socket), { onRetired() {}, onEmpty() {}, onOver() {} }, OPTIONS);
    this.#socket = socket;
    const timer = setInterval(() => {
      if (this.#silentIntervals++ >= SILENT_INTERVALS_MAX) socket.destroy();
      else if (this.state === "open") this.sendPing();
    }, PING_EVERY_MS);
    socket.once("close", () => clearInterval(timer));
    socket.on("data", () => {
      this.#silentIntervals = 0;
    });
    this.onOpen(new SocketStream(socket, this));
  }

  /**
   * Rejects with TunnelRejected, or with another error if the agent does not respond in time. The
   * tunnel ends only after END_STREAM, and otherwise fails.
   */
  async openTunnel(authority: string, timeoutMs: number): Promise<Duplex> {
    if (!this.mayOpen) throw new Error("the connection has ended");
    const tunnel = new TunnelDuplex(this, authority);
    const late = () => tunnel.destroy(new Error(`no response within ${timeoutMs} ms`));
    const timer = setTimeout(late, timeoutMs);
    await tunnel.opened.promise.finally(() => clearTimeout(timer));
    return tunnel;
  }

  /** Also closes the connection after its last tunnel. */
  override retire(): void {
    super.retire();
    this.emptied();
  }

  /** The last bytes of an upload may need longer than a lingering close waits. */
  protected override leave(_stream: Stream, rest: Uint8Array): void {
    this.#socket.end(rest);
  }
}

function http2Deps(socket: Socket) {
  const bug = (error: unknown): void => void socket.destroy(error as Error);
  const noWebSocket = (): never => {
    throw new Bug("a tunnel converts no WebSocket handshake");
  };
  return sharedByThread(RESPONSE_FIELDS_MAX, {
    soon: (task) => void Promise.resolve().then(task).catch(bug),
    now: () => performance.now(),
    arrivals: { messages: 0 },
    timers: RUNTIME_TIMERS,
    budget: FIXED_WINDOWS,
    stage: { bytes: new Uint8Array(STAGE_BYTES), start: 0, end: STAGE_BYTES },
    webSocketKeys: { make: noWebSocket, acceptOf: noWebSocket },
    bug,
    count() {}, // the CLI has no metrics
  });
}

class UserTunnel extends DialledTunnel {
  rejection: TunnelRejected | undefined;

  protected override onRefused(status: number, fields: FieldList): void {
    let reason: string | undefined;
    for (let i = 0; i < fields.count; i++)
      if (fields.isNamed(i, bytesOf(REASON_FIELD)))
        reason = readLatin1(fields.bytes, fields.valueStart(i), fields.valueEnd(i));
    this.rejection = new TunnelRejected(status, reason);
    super.onRefused(status, fields);
  }

  /**
   * After END_STREAM, an agent's NO_ERROR stands for the close of a socket (RFC 9113 8.1), so even a
   * blocked writer gets the whole response. Any other reset has lost bytes.
   */
  override peerReset(code: number): void {
    if (code === CODE.noError && this.hasReceived) {
      this.isWaiting = false;
      super.peerReset(code);
    } else {
      this.streamId = 0;
      this.die({ is: "failed", code: RESET });
    }
  }
}

type Done = (error?: Error) => void;

class TunnelDuplex extends Duplex {
  readonly opened = Promise.withResolvers<void>();
  readonly #tunnel: UserTunnel;
  #pending: { readonly bytes: Uint8Array; at: number; readonly done: Done } | undefined;

  constructor(connection: ClientConnection, authority: string) {
    super({ allowHalfOpen: true });
    this.on("error", this.opened.reject);
    this.#tunnel = new UserTunnel(
      connection,
      {
        onOpen: () => this.opened.resolve(),
        onData: (tunnel, bytes, start, end) => {
          if (!this.push(Buffer.from(bytes.subarray(start, end)))) tunnel.pause();
        },
        onWritable: () => this.#send(),
        onEnd: () => this.push(null),
        onClose: (_tunnel, reason) => this.#onClose(reason),
      },
      authority,
    );
    connection.adopt(this.#tunnel);
    this.#tunnel.opened();
  }

  #onClose(reason: CloseReason): void {
    const { rejection } = this.#tunnel;
    if (reason.is === "ended") this.#send();
    else if (rejection !== undefined) this.destroy(rejection);
    else if (reason.code === RESET) this.destroy(new Error("the agent reset the tunnel"));
    else this.destroy(new Error("the connection has ended"));
  }

  #send(): void {
    const pending = this.#pending;
    if (pending === undefined) return;
    pending.at += this.#tunnel.write(pending.bytes, pending.at, pending.bytes.length);
    if (pending.at < pending.bytes.length && this.#tunnel.isOpen) return;
    this.#pending = undefined;
    // As in TCP, a write after the close fails, but only after the program has got the response.
    const fail = () => pending.done(new Error("the app has closed the connection"));
    if (this.#tunnel.isOpen) pending.done();
    else if (this.readableEnded) fail();
    else this.once("end", fail);
  }

  override _write(bytes: Buffer, _encoding: unknown, done: Done): void {
    this.#pending = { bytes, at: 0, done };
    this.#send();
  }

  override _final(done: Done): void {
    this.#tunnel.endWrite();
    done();
  }

  override _read(): void {
    this.#tunnel.resume();
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    this.#tunnel.close();
    done(error);
  }
}
