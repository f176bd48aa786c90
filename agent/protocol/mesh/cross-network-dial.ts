// One connection to a host of another network, while it is being dialled. Its handler gets the gateway's stream once that is open.
import type { Timer, Timers } from "../../base/clock.ts";
import type {
  CloseReason,
  CrossNetworkHost,
  GatewayAddress,
  MeshTarget,
  Stream,
  StreamHandler,
} from "../../base/net/net.ts";

/** A handshake with the host behind a gateway takes three round trips; after this, or half of its callers' patience, the next gateway is asked as well. */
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
  /** Under way. */
  readonly #dialled = new Map<GatewayAddress, Stream>();
  #slow: Timer | undefined;
  #isSlow = false;
  /** Some gateway got no answer of the host. */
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
    // They were asked before, or fail only now.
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
    // A gateway that cannot reach the host resets what it had accepted. A certificate that is not the host's may be another program's, which has the
    // gateway's port.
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
  /** Its caller waits no longer. */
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
