// Queries hosts for their probe results until the config server has passed them on
// (docs/design/gossip.md). Each datagram is 0x05 and one of these, sealed with the gossip key:
//
//   hint  HOST                       HOST has results that no server has accepted
//   query HOST PROBE NONCE CLIENT    to the address that the server lists for HOST
//   reply HOST PROBE NONCE 0|1       to the address that the server lists for CLIENT
//
// Any member can forge a hint, so it only causes queries. Only HOST learns the nonce.
import { SERVER_MEMBER } from "#agent/api/session/gossip.ts";
import { type Clock, type Random, SLACK_MS } from "#agent/base/clock.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import type { GossipNet } from "#agent/membership/gossip-net.ts";
import type { Keyring } from "#agent/membership/keyring.ts";
import type { Roster } from "#agent/membership/roster.ts";
import type { ReadinessOverrides } from "./readiness-overrides.ts";

const KIND = 5;
const DATAGRAM_BYTES_MAX = 1_024;
const ROUND_MS = 1_000;
/** Queries, and also hints. */
const PER_ROUND_MAX = 64;
/** For the hints of a sender, and each of its queries. A member must not flood another through this host. */
const RECEIVED: Budget = { burst: 4, refillMs: 400 };
/** A failover changes two services on each of two hosts. Further changes wait for the round's end. */
const PROMPT_CHANGES_MAX = 4;
/** After this many queries without a reply, a connected host returns to its server's view. */
const MISSES_MAX = 10;

export interface OwnReadiness {
  /** True while no server has accepted the latest results. */
  readonly isUnreported: boolean;
  /** See probeNameOf(). Undefined: clients keep their last state. */
  resultOf(probe: string): boolean | undefined;
}

export interface ReadinessSyncDeps extends TaskDeps {
  readonly clock: Clock;
  readonly random: Random;
  readonly overrides: ReadinessOverrides;
  roster(): Roster | undefined;
  hasServer(): boolean;
  /** Undefined on a host without probes. */
  ownReadiness(): OwnReadiness | undefined;
  /** The overrides have changed. Called at most five times in a round. */
  onReadiness(): void;
}

interface Transport extends Pick<GossipNet, "send"> {
  readonly keyring: Keyring;
}

export class ReadinessSync {
  readonly #name: string;
  readonly #transport: Transport;
  readonly #deps: ReadinessSyncDeps;
  readonly #received: KeyedRateLimiter;
  /** The open queries, by readiness key. */
  readonly #queries = new Map<string, { readonly nonce: string; misses: number }>();
  readonly #task: PeriodicTask;
  #round: number;
  /** In this round. */
  #changes = 0;
  #announcements = 0;

  constructor(name: string, transport: Transport, deps: ReadinessSyncDeps) {
    this.#name = name;
    this.#transport = transport;
    this.#deps = deps;
    this.#received = new KeyedRateLimiter(RECEIVED, deps.clock);
    this.#round = Math.floor(deps.random.unit() * 2 ** 16);
    this.#task = new PeriodicTask({ everyMs: ROUND_MS, slackMs: SLACK_MS }, deps, () =>
      this.#runRound(),
    );
  }

  start(): void {
    this.#task.start();
  }

  stop(): void {
    this.#task.stop();
  }

  /** Returns false for a datagram of another protocol. */
  receive(bytes: Uint8Array, sender: string): boolean {
    if (bytes[0] !== KIND || bytes.length > DATAGRAM_BYTES_MAX) return false;
    const opened = this.#transport.keyring.open(bytes.subarray(1));
    if (opened !== undefined) this.#onMessage(Buffer.from(opened).toString(), sender);
    return true;
  }

  #runRound(): void {
    const deps = this.#deps;
    const { overrides } = deps;
    this.#round++;
    if (this.#changes > PROMPT_CHANGES_MAX) deps.onReadiness();
    this.#changes = 0;
    this.#announcements = 0;
    overrides.store();
    for (const key of this.#queries.keys())
      if (!overrides.listed.has(key)) this.#queries.delete(key);
    const members = deps.roster()?.entries ?? [];
    const keys = deps.hasServer() ? Object.keys(overrides.all) : [...overrides.listed.keys()];
    // A larger pool queries less often, so that an endpoint's load stays the same.
    for (const key of this.#dueOf(keys, members.length)) this.#query(key);
    if (deps.ownReadiness()?.isUnreported) this.#sendHints();
  }

  /** Call it when a result has changed, so that clients need not wait for a server or a round. */
  announce(): void {
    if (++this.#announcements <= PROMPT_CHANGES_MAX) this.#sendHints();
  }

  #sendHints(): void {
    for (const { name } of this.#dueOf(this.#deps.roster()?.entries ?? []))
      this.#send(name, `hint ${this.#name}`);
  }

  /** This round's share of the items. */
  #dueOf<T>(items: readonly T[], countMin = 0): T[] {
    const rounds = Math.ceil(Math.max(items.length, countMin) / PER_ROUND_MAX);
    return items.filter((_, at) => (at + this.#round) % rounds === 0);
  }

  #query(key: string): void {
    const query = this.#queries.get(key) ?? { nonce: crypto.randomUUID(), misses: 0 };
    this.#queries.set(key, query);
    if (query.misses++ >= MISSES_MAX && this.#deps.hasServer()) this.#set(key, undefined);
    this.#send(key.slice(0, key.indexOf(" ")), `query ${key} ${query.nonce} ${this.#name}`);
  }

  #onMessage(text: string, sender: string): void {
    const [kind, host, probe = "", nonce = "", last = ""] = text.split(" ");
    const key = `${host} ${probe}`;
    if (kind === "hint" && this.#received.take(sender) === 0) {
      const keys = [...this.#deps.overrides.listed.keys()];
      for (const one of this.#dueOf(keys.filter((one) => one.startsWith(`${host} `))))
        this.#query(one);
    } else if (kind === "query" && host === this.#name && this.#deps.roster()?.get(last)) {
      const isReady = this.#deps.ownReadiness()?.resultOf(probe);
      if (isReady !== undefined && this.#received.take(`${sender} ${last} ${probe}`) === 0)
        this.#send(last, `reply ${key} ${nonce} ${Number(isReady)}`);
    } else if (kind === "reply" && this.#queries.get(key)?.nonce === nonce) {
      this.#queries.delete(key);
      this.#set(key, last === "1");
    }
  }

  #set(key: string, isReady: boolean | undefined): void {
    const { overrides, log } = this.#deps;
    if (!overrides.set(key, isReady)) return;
    log.info("an endpoint's readiness changed without a new version", {
      endpoint: key,
      isReady: isReady ?? overrides.listed.get(key),
    });
    if (++this.#changes <= PROMPT_CHANGES_MAX) this.#deps.onReadiness();
  }

  #send(name: string, text: string): void {
    if (name === this.#name) this.#onMessage(text, "");
    else if (name !== SERVER_MEMBER) {
      const member = this.#deps.roster()?.get(name);
      const sealed = member && this.#transport.keyring.seal(Buffer.from(text));
      if (member && sealed) this.#transport.send(member, Buffer.concat([Buffer.of(KIND), sealed]));
    }
  }
}
