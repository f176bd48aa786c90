// An agent's connection to the config server that leads the quotas. It finds the leader, and sends
// token requests in paced batches. It is separate from the config session, which may use another
// server, and which an old process no longer has after an upgrade.
import type { Clock, Random, Timer, Timers } from "#agent/base/clock.ts";
import { isCount } from "#agent/base/format/json-values.ts";
import {
  BATCH_REQUESTS_MAX,
  type BucketName,
  type Grant,
  type QuotaServerMessage,
  REQUEST_GAP_MS,
  type TokenRequest,
} from "./messages.ts";

const BATCH_GAP_MS = 1;
const TICK_MS = 1_000;
/** Counting ticks instead of time keeps a stalled agent from dropping a healthy connection. */
const SILENT_TICKS_MAX = 3;
const REDIAL_MS_MIN = 50;
const REDIAL_MS_MAX = 4_000;

export interface Requester {
  readonly name: BucketName;
  request(): Omit<TokenRequest, "id" | "limit" | "key">;
  /** Undefined: the server gave no grant, or the connection was lost. */
  onResponse(grant: Grant | undefined): void;
}

interface Connection {
  send(text: string): void;
  /** No event follows. */
  close(): void;
}

export interface LinkDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
  /** The URLs of all known config servers. */
  servers(): readonly string[];
  connect(
    url: string,
    events: { onText(text: string): void; onClose(reason: string): void },
  ): Connection;
}

export class LeaderLink {
  /** Why the last connection ended. */
  failure = "";
  readonly #deps: LinkDeps;
  /** By client. Clients take turns, so that one with many keys does not delay the others. */
  readonly #queues = new Map<string, Set<Requester>>();
  readonly #inFlight = new Map<number, Requester>();
  readonly #ids = new WeakMap<Requester, number>();
  #connection: Connection | undefined;
  /** The next tick of a connection, or the next dial. Undefined while stopped. */
  #timer: Timer | undefined;
  #flusher: Timer | undefined;
  #downSinceMs: number | undefined;
  #reconnectedAtMs = Number.NEGATIVE_INFINITY;
  #wasConnected = false;
  #leaderUrls: string[] = [];
  #dials = 0;
  #silentTicks = 0;
  #nextId = 0;
  #sendAtMs = 0;

  constructor(deps: LinkDeps) {
    this.#deps = deps;
  }

  /** Time without a connection to the leader, or 0. */
  get outageMs(): number {
    return this.#downSinceMs === undefined ? 0 : this.#deps.clock.nowMs() - this.#downSinceMs;
  }

  /** Time since the end of the last outage. The first connection ends none. */
  get sinceOutageMs(): number {
    return this.#deps.clock.nowMs() - this.#reconnectedAtMs;
  }

  get isDown(): boolean {
    return this.#downSinceMs !== undefined;
  }

  start(): void {
    if (this.#timer !== undefined) return;
    this.#wasConnected = false;
    this.#downSinceMs = this.#deps.clock.nowMs();
    this.#dial();
  }

  stop(): void {
    this.#timer?.cancel();
    this.#connection?.close();
    this.#timer = this.#connection = this.#downSinceMs = undefined;
  }

  enqueue(requester: Requester): void {
    const { client } = requester.name;
    this.#queues.set(client, (this.#queues.get(client) ?? new Set<Requester>()).add(requester));
    this.#flush();
  }

  cancel(requester: Requester): void {
    const queue = this.#queues.get(requester.name.client);
    if (queue?.delete(requester) && queue.size === 0) this.#queues.delete(requester.name.client);
    this.#inFlight.delete(this.#ids.get(requester) ?? -1);
  }

  #flush(): void {
    if (this.#flusher !== undefined || this.#downSinceMs !== undefined || this.#queues.size === 0)
      return;
    const nowMs = this.#deps.clock.nowMs();
    if (nowMs >= this.#sendAtMs) {
      const batch = this.#nextBatch();
      this.#sendAtMs = nowMs + Math.max(BATCH_GAP_MS, batch.length * REQUEST_GAP_MS);
      this.#connection?.send(JSON.stringify(batch));
    }
    if (this.#queues.size === 0) return;
    this.#flusher = this.#deps.timers.after(Math.ceil(this.#sendAtMs - nowMs), () => {
      this.#flusher = undefined;
      this.#flush();
    });
  }

  #nextBatch(): TokenRequest[] {
    const batch: TokenRequest[] = [];
    // The iteration also visits the queues that move to the end.
    for (const [client, queue] of this.#queues) {
      const [requester] = queue;
      if (requester === undefined || batch.length === BATCH_REQUESTS_MAX) break;
      queue.delete(requester);
      this.#queues.delete(client);
      if (queue.size > 0) this.#queues.set(client, queue);
      const [id, { limit, key }] = [this.#nextId++, requester.name];
      this.#inFlight.set(id, requester);
      this.#ids.set(requester, id);
      batch.push({ id, limit, key, ...requester.request() });
    }
    return batch;
  }

  #dial(): void {
    const servers = this.#deps.servers();
    const url = this.#leaderUrls.shift() ?? servers[this.#dials++ % servers.length];
    if (url === undefined) {
      this.#redial("no config server is known");
      return;
    }
    const connection = this.#deps.connect(url, {
      onText: (text) => connection === this.#connection && this.#receive(text, url),
      onClose: (reason) => connection === this.#connection && this.#redial(`${url}: ${reason}`),
    });
    this.#connection = connection;
    this.#silentTicks = 0;
    this.#tickSoon(url);
  }

  #tickSoon(url: string): void {
    this.#timer = this.#deps.timers.after(TICK_MS, () => {
      if (++this.#silentTicks >= SILENT_TICKS_MAX) return this.#redial(`${url}: no response`);
      this.#tickSoon(url);
      if (this.#silentTicks > 1 && this.#downSinceMs === undefined) this.#connection?.send("[]");
    });
  }

  #receive(text: string, url: string): void {
    const message = parseServerMessage(text);
    if (message === undefined || "leader" in message) {
      this.#leaderUrls = [...(message?.leader ?? [])];
      this.#redial(`${url}: ${message === undefined ? "malformed message" : "not the leader"}`);
      return;
    }
    if (this.isDown && this.#wasConnected) this.#reconnectedAtMs = this.#deps.clock.nowMs();
    this.#wasConnected = true;
    this.#silentTicks = 0;
    this.#downSinceMs = undefined;
    this.#leaderUrls = [];
    for (const { id, grant } of message.responses) {
      const requester = this.#inFlight.get(id);
      this.#inFlight.delete(id);
      requester?.onResponse(grant);
    }
    this.#flush();
  }

  #redial(reason: string): void {
    const { clock, timers, random } = this.#deps;
    const downSinceMs = this.#downSinceMs ?? clock.nowMs();
    this.stop();
    this.failure = reason;
    this.#downSinceMs = downSinceMs;
    const lost = [...this.#inFlight.values(), ...this.#queues.values().flatMap((queue) => queue)];
    this.#inFlight.clear();
    this.#queues.clear();
    for (const requester of lost) requester.onResponse(undefined);
    const backoffMs = this.#leaderUrls.length > 0 ? 0 : Math.min(REDIAL_MS_MAX, this.outageMs / 8);
    const waitMs = (Math.max(REDIAL_MS_MIN, backoffMs) * (1 + random.unit())) / 2;
    this.#timer = timers.after(waitMs, () => this.#dial());
  }
}

function parseServerMessage(text: string): QuotaServerMessage | undefined {
  try {
    const message = JSON.parse(text) as QuotaServerMessage;
    const isValid =
      "leader" in message
        ? message.leader.every((url) => url.startsWith("https://"))
        : message.responses.every(
            ({ grant }) =>
              grant === undefined ||
              [grant.tokens, grant.lease, grant.remaining, grant.retryMs].every(isCount),
          );
    return isValid ? message : undefined;
  } catch {
    return undefined;
  }
}
