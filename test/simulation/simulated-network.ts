// Simulates the connections between agents and the config server, in memory and in virtual time.
// They are ordered like TCP, but can be delayed, cut or silently dead, and sometimes duplicate a
// message.
import type { Random } from "#agent/base/clock.ts";
import type {
  Connection,
  ConnectionEvents,
  Transport,
} from "#agent/control/session/server-session.ts";
import type { AgentSession, SessionSocket } from "#registry/push/agent-session.ts";
import type { VirtualClock } from "#test/support/base/virtual-clock.ts";

export interface LinkConfig {
  readonly delayMaxMs: number;
  /** The probability that a message arrives twice. */
  readonly duplicates: number;
}

/** The server's accept callback. Undefined while the server is down. */
export type Accept = (host: string, socket: SessionSocket) => AgentSession | undefined;

export class SimulatedNetwork {
  accept: Accept | undefined;
  /** Enables duplicates. Switched off when a run must converge. */
  injectsFaults = true;
  readonly links = new Set<Link>();
  readonly #config: LinkConfig;
  readonly clock: VirtualClock;
  readonly random: Random;

  constructor(config: LinkConfig, deps: { clock: VirtualClock; random: Random }) {
    this.#config = config;
    this.clock = deps.clock;
    this.random = deps.random;
  }

  transport(host: string): Transport {
    return { connect: (_url, events) => new Link(host, this, events) };
  }

  delayMs(): number {
    return 1 + this.random.unit() * this.#config.delayMaxMs;
  }

  copies(): number {
    return this.injectsFaults && this.random.unit() < this.#config.duplicates ? 2 : 1;
  }
}

/** One connection, both ends of it. */
export class Link implements Connection {
  readonly #host: string;
  readonly #network: SimulatedNetwork;
  readonly #events: ConnectionEvents;
  #session: AgentSession | undefined;
  #isAgentOpen = true;
  #isServerOpen = true;
  #isDead = false;
  /**
   * The arrival time of the last message to the server, so that later messages cannot overtake it.
   */
  #upAtMs = 0;
  /** When the server last received from the agent. */
  #receivedAtMs = 0;
  #downAtMs = 0;

  constructor(host: string, network: SimulatedNetwork, events: ConnectionEvents) {
    this.#host = host;
    this.#network = network;
    this.#events = events;
    network.links.add(this);
    this.#up(() => this.#open());
  }

  send(text: string): void {
    for (let copy = this.#network.copies(); copy > 0; copy--)
      this.#up(() => this.#session?.receive(text));
  }

  ping(): void {
    this.#up(() => this.#down(() => this.#events.onPong()));
  }

  /** Closes from the agent's side. */
  close(): void {
    this.#isAgentOpen = false;
    this.#network.links.delete(this);
    this.#up(() => {
      this.#isServerOpen = false;
      this.#session?.ended();
    });
  }

  /** Breaks the connection. Each end is notified after its own delay. */
  cut(): void {
    this.#down(() => this.#lose("cut"));
    this.close();
    this.#isAgentOpen = true;
  }

  /** Silently drops all further messages, without notifying either end. */
  die(): void {
    this.#isDead = true;
  }

  #open(): void {
    const session = this.#network.accept?.(this.#host, {
      send: async (text) => {
        for (let copy = this.#network.copies(); copy > 0; copy--)
          this.#down(() => this.#events.onText(text));
      },
      close: (code, reason) => {
        this.#isServerOpen = false;
        this.#down(() => this.#lose(`${code} ${reason}`));
      },
      isAlive: (silenceMaxMs) =>
        new Promise((resolve) => {
          const { clock } = this.#network;
          clock.after(this.#receivedAtMs + silenceMaxMs - clock.nowMs(), () => resolve(false));
          this.#down(() => this.#up(() => resolve(true)));
        }),
    });
    if (session === undefined) {
      this.#down(() => this.#lose("connection refused"));
      return;
    }
    this.#session = session;
    this.#down(() => this.#events.onOpen(Number.POSITIVE_INFINITY));
  }

  #lose(reason: string): void {
    this.#isAgentOpen = false;
    this.#network.links.delete(this);
    this.#events.onClose(reason);
  }

  #up(task: () => void): void {
    this.#upAtMs = this.#later(this.#upAtMs, () => {
      if (!this.#isServerOpen) return;
      this.#receivedAtMs = this.#network.clock.nowMs();
      task();
    });
  }

  #down(task: () => void): void {
    this.#downAtMs = this.#later(this.#downAtMs, () => {
      if (this.#isAgentOpen) task();
    });
  }

  #later(notBeforeMs: number, task: () => void): number {
    const { clock } = this.#network;
    const atMs = Math.max(notBeforeMs, clock.nowMs() + this.#network.delayMs());
    clock.after(atMs - clock.nowMs(), () => {
      if (!this.#isDead) task();
    });
    return atMs;
  }
}
