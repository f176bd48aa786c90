// Sends one DNS query to one of the host's resolvers, either on behalf of a program or for the
// agent's own lookups. The redirect rules exempt the agent's uid, so the query is not captured
// again. RFC 1035; RFC 5452 (random ids and ports).
import type { Timer, Timers } from "#agent/base/clock.ts";

/** Time to wait for a resolver before trying the next one. */
export const RESOLVER_TIMEOUT_MS = 2_000;
const HEADER_BYTES = 12;

/** The socket for one query to one resolver, with its own source port. */
export interface Forward {
  send(message: Uint8Array): void;
  close(): void;
}
export interface ForwardEvents {
  /**
   * Called only for messages from the resolver's address and port 53. The bytes are valid during
   * the call only.
   */
  onMessage(message: Uint8Array): void;
  /** The resolver is unreachable. */
  onFailed(): void;
}
export interface Forwarders {
  /**
   * Opens a UDP socket on a fresh random port, or a TCP connection. Returns undefined if no socket
   * could be created.
   */
  open(resolver: string, transport: "udp" | "tcp", events: ForwardEvents): Forward | undefined;
}

interface ExchangeHooks {
  readonly timers: Timers;
  readonly timeoutMs?: number;
  next(): void;
  done(message: Uint8Array): void;
}

/**
 * One query to one resolver. Ends exactly once, by calling `done` with the response or by calling
 * `next`.
 */
export class DnsExchange implements ForwardEvents {
  readonly #query: Uint8Array;
  readonly #questionEnd: number;
  readonly #id: number;
  readonly #hooks: ExchangeHooks;
  #forward: Forward | undefined;
  #timer: Timer | undefined;
  #isDone = false;

  constructor(query: Uint8Array, questionEnd: number, id: number, hooks: ExchangeHooks) {
    this.#query = query;
    this.#questionEnd = questionEnd;
    this.#id = id;
    this.#hooks = hooks;
  }

  start(open: (events: ForwardEvents) => Forward | undefined): void {
    this.#timer = this.#hooks.timers.after(this.#hooks.timeoutMs ?? RESOLVER_TIMEOUT_MS, () =>
      this.onFailed(),
    );
    this.#forward = open(this);
    if (this.#forward === undefined) {
      this.onFailed();
      return;
    }
    const message = new Uint8Array(this.#query);
    message[0] = this.#id >> 8;
    message[1] = this.#id & 255;
    this.#forward.send(message);
  }

  onMessage(message: Uint8Array): void {
    if (this.#isDone || !this.#isResponseToQuery(message)) return; // forged or late: keep waiting
    const response = new Uint8Array(message); // slice() of a Buffer would share its memory
    response[0] = this.#query[0] as number;
    response[1] = this.#query[1] as number;
    this.#end();
    this.#hooks.done(response);
  }

  onFailed(): void {
    if (this.#isDone) return;
    this.#end();
    this.#hooks.next();
  }

  /** Stops the exchange without calling `done` or `next`. */
  cancel(): void {
    if (!this.#isDone) this.#end();
  }

  #end(): void {
    this.#isDone = true;
    this.#timer?.cancel();
    this.#forward?.close();
  }

  /**
   * True for a response with our id and our question section byte for byte, so that 0x20 case
   * randomization adds entropy. An error response may omit the question (RFC 1035 4.1.1, format
   * errors), and so may the response to an update (RFC 2136 3.8).
   */
  #isResponseToQuery(message: Uint8Array): boolean {
    if (message.length < HEADER_BYTES) return false;
    const id = ((message[0] as number) << 8) | (message[1] as number);
    if (id !== this.#id || ((message[2] as number) & 0x80) === 0) return false;
    const questions = ((message[4] as number) << 8) | (message[5] as number);
    const isQuery = ((message[2] as number) & 0x78) === 0;
    if (questions === 0) return !isQuery || ((message[3] as number) & 15) !== 0;
    if (questions !== 1 || message.length < this.#questionEnd) return false;
    for (let i = HEADER_BYTES; i < this.#questionEnd; i++)
      if (message[i] !== this.#query[i]) return false;
    return true;
  }
}
