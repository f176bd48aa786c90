// A pending dial to a host in another network, which races that network's gateways. The handler
// gets the stream of the first gateway that opens.
import type { Timer, Timers } from "#agent/base/clock.ts";
import type {
  CloseReason,
  CrossNetworkHost,
  GatewayAddress,
  MeshTarget,
  Stream,
  StreamHandler,
} from "#agent/base/net/net.ts";

/**
 * After this delay, or half the connect timeout if that is less, the next gateway is dialled in
 * parallel. A handshake through a gateway takes three round trips.
 */
export const SLOW_MS = 1_000;

export interface CrossNetworkDeps {
  readonly timers: Timers;
  dialBy(target: MeshTarget, gateway: GatewayAddress, handler: StreamHandler): Stream;
  noteGateway(gateway: GatewayAddress, isReachable: boolean): void;
  noteHost(remote: CrossNetworkHost, isReachable: boolean): void;
}

export class CrossNetworkDial implements Stream {
  handler: StreamHandler;
  readonly isOpen = false;
  readonly mesh: undefined;
  readonly peerAddress: string;
  readonly peerPort: number;
  readonly #attempts: CrossNetworkDeps;
  readonly #target: MeshTarget;
  readonly #left: GatewayAddress[];
  /** Dials in progress. */
  readonly #dialled = new Map<GatewayAddress, Stream>();
  #slow: Timer | undefined;
  #isSlow = false;
  /** True if a gateway got no response from the host. */
  #isHostSilent = false;
  #isDone = false;

  constructor(
    attempts: CrossNetworkDeps,
    target: MeshTarget,
    gateways: readonly GatewayAddress[],
    handler: StreamHandler,
  ) {
    this.#attempts = attempts;
    this.#target = target;
    this.handler = handler;
    this.peerAddress = target.address;
    this.peerPort = target.port;
    this.#left = [...gateways];
    this.#next();
  }

  #next(): void {
    const gateway = this.#left.shift();
    if (gateway === undefined) return;
    const stream = this.#attempts.dialBy(this.#target, gateway, {
      onOpen: (open) => this.#opened(gateway, open),
      onClose: (_, reason) => this.#failed(gateway, reason),
      onData() {},
      onWritable() {},
      onEnd() {},
    });
    this.#dialled.set(gateway, stream);
    this.#slow?.cancel();
    const patienceMs = this.#target.crossNetwork?.connectTimeoutMs ?? SLOW_MS;
    this.#slow = this.#attempts.timers.after(Math.min(SLOW_MS, patienceMs / 2), () => {
      this.#isSlow = true;
      this.#next();
    });
  }

  #opened(gateway: GatewayAddress, stream: Stream): void {
    if (this.#isDone) {
      stream.reset();
      return;
    }
    this.#dialled.delete(gateway);
    // The other gateways were dialled earlier and are slower, so mark them as unavailable.
    for (const slower of this.#dialled.keys()) this.#attempts.noteGateway(slower, false);
    this.#giveUp();
    this.#attempts.noteGateway(gateway, true);
    this.#note(true);
    stream.handler = this.handler;
    this.handler.onOpen(stream);
  }

  #failed(gateway: GatewayAddress, reason: CloseReason): void {
    if (this.#isDone) return;
    this.#dialled.delete(gateway);
    const code = "code" in reason ? reason.code : "ECONNRESET";
    // A gateway that cannot reach the host resets the accepted connection, which is not the
    // gateway's fault. A wrong certificate may come from another program on the gateway's port.
    if (code !== "ECONNRESET") this.#attempts.noteGateway(gateway, false);
    this.#isHostSilent ||= /^E[A-Z]+$/.test(code);
    if (this.#left.length > 0) {
      this.#next();
      return;
    }
    if (this.#dialled.size > 0) return;
    this.#giveUp();
    this.#note(!this.#isHostSilent);
    this.handler.onClose(this, { is: "connect_failed", code });
  }

  #note(isReachable: boolean): void {
    if (this.#target.crossNetwork !== undefined)
      this.#attempts.noteHost(this.#target.crossNetwork, isReachable);
  }

  #giveUp(): void {
    this.#isDone = true;
    this.#slow?.cancel();
    for (const stream of this.#dialled.values()) stream.reset();
    this.#dialled.clear();
  }

  close(): void {
    this.reset();
  }
  /** Called when the caller gives up. */
  reset(): void {
    if (this.#isDone) return;
    this.#giveUp();
    if (this.#isSlow) this.#note(false);
  }
  write(): number {
    return 0;
  }
  pause(): void {}
  resume(): void {}
  endWrite(): void {}
}
