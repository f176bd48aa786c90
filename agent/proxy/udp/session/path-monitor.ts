// Detects that a session's datagrams no longer arrive although its connection lives, as after a NAT
// rebinding. Many apps never reply, so the dialler pings the acceptor if nothing comes back.
import type { Deadline } from "#agent/base/timer-wheel.ts";
import type { UdpContext } from "#agent/proxy/udp/udp-context.ts";

const PING_INTERVAL_MS = 1_000;
/** Unanswered pings before the first onSuspect(), and between later ones. */
const SUSPECT_AFTER = 2;
const SUSPECT_EVERY = 15;
/** Unanswered pings after a reply by TCP, until UDP counts as blocked. */
const BLOCKED_AFTER = 3;

export interface MonitoredPath {
  /** True during an outage of the peer's host, which the session must outlast. */
  isSilent(): boolean;
  ping(): void;
  onSuspect(): void;
  /** Called with the first result, and with each change. */
  onBlocked(isBlocked: boolean): void;
  /** Nothing has arrived for flowIdleMs, so the acceptor may have ended the flows anyway. */
  onDead(): void;
}

export class PathMonitor {
  readonly #udp: UdpContext;
  readonly #path: MonitoredPath;
  readonly #next: Deadline;
  #isRunning = false;
  #hasReceived = false;
  #pings = 0;
  #blockedAtPing = Infinity;
  #isBlocked: boolean | undefined;

  constructor(udp: UdpContext, path: MonitoredPath) {
    this.#udp = udp;
    this.#path = path;
    this.#next = udp.proxy.context.deadline(() => this.#check());
  }

  sent(): void {
    if (this.#isRunning) return;
    this.#isRunning = true;
    this.#hasReceived = false;
    this.#pings = 0;
    this.#blockedAtPing = Infinity;
    this.#checkLater();
  }

  /** Call it for authentic datagrams only. */
  received(): void {
    this.#hasReceived = true;
  }

  /** Only a reply by TCP distinguishes a blocked port from an outage or a stalled agent. */
  receivedByTcp(): void {
    this.#blockedAtPing = this.#pings + BLOCKED_AFTER;
  }

  stop(): void {
    this.#isRunning = false;
    this.#next.cancel();
  }

  #checkLater(): void {
    this.#next.set(this.#udp.proxy.context.nowMs() + PING_INTERVAL_MS);
  }

  #check(): void {
    if (this.#hasReceived) this.#report(false);
    if (this.#hasReceived || this.#path.isSilent()) this.stop();
    else if (this.#pings * PING_INTERVAL_MS >= this.#udp.bounds.flowIdleMs) this.#path.onDead();
    else {
      this.#checkLater();
      if (this.#pings === this.#blockedAtPing) this.#report(true);
      this.#path.ping();
      if (this.#pings++ % SUSPECT_EVERY === SUSPECT_AFTER) this.#path.onSuspect();
    }
  }

  #report(isBlocked: boolean): void {
    if (isBlocked !== this.#isBlocked) this.#path.onBlocked(isBlocked);
    this.#isBlocked = isBlocked;
  }
}
