// Queries hosts for their probe results until the config server has passed them on
// (docs/design/gossip.md). In membership/member-queries.ts, the key is `HOST PROBE` and the reply is 0
// or 1. A host sends hints while it has results that no server has accepted.
import { SERVER_MEMBER } from "#agent/api/session/gossip.ts";
import { type Clock, type Random, SLACK_MS } from "#agent/base/clock.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import { MemberQueries } from "#agent/membership/member-queries.ts";
import type { MemberAddress, Roster } from "#agent/membership/roster.ts";
import type { ReadinessOverrides } from "./readiness-overrides.ts";

const ROUND_MS = 1_000;
/** Queries, and also hints. */
const PER_ROUND_MAX = 64;
/** For the hints of a sender, and each of its queries. */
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

type Send = (member: MemberAddress, text: string) => void;

export class ReadinessSync {
  readonly #name: string;
  readonly #deps: ReadinessSyncDeps;
  readonly #hintBudget: KeyedRateLimiter;
  readonly #queries: MemberQueries;
  /** How often each open query was sent, by readiness key. */
  readonly #misses = new Map<string, number>();
  readonly #task: PeriodicTask;
  #round: number;
  /** In this round. */
  #changes = 0;
  #announcements = 0;

  constructor(name: string, send: Send, deps: ReadinessSyncDeps) {
    this.#name = name;
    this.#deps = deps;
    this.#hintBudget = new KeyedRateLimiter(RECEIVED, deps.clock);
    this.#queries = new MemberQueries(
      { name, keyWords: 2, replies: RECEIVED },
      {
        ...deps,
        newNonce: () => crypto.randomUUID(),
        send: (host, text) => {
          const member = host === SERVER_MEMBER ? undefined : deps.roster()?.get(host);
          if (host === name) this.receive(text, "");
          else if (member !== undefined) send(member, text);
        },
        onHint: (host, sender) => this.#onHint(host, sender),
        repliesTo: (key) => this.#repliesTo(key),
        onReply: (key, [result]) => {
          this.#close(key);
          this.#set(key, result === "1");
        },
      },
    );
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

  receive(text: string, sender: string): void {
    this.#queries.receive(text, sender);
  }

  #runRound(): void {
    const deps = this.#deps;
    const { overrides } = deps;
    this.#round++;
    if (this.#changes > PROMPT_CHANGES_MAX) deps.onReadiness();
    this.#changes = 0;
    this.#announcements = 0;
    overrides.store();
    for (const key of this.#misses.keys()) if (!overrides.listed.has(key)) this.#close(key);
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
      this.#queries.hint(name);
  }

  /** This round's share of the items. */
  #dueOf<T>(items: readonly T[], countMin = 0): T[] {
    const rounds = Math.ceil(Math.max(items.length, countMin) / PER_ROUND_MAX);
    return items.filter((_, at) => (at + this.#round) % rounds === 0);
  }

  #query(key: string): void {
    const misses = this.#misses.get(key) ?? 0;
    this.#misses.set(key, misses + 1);
    if (misses >= MISSES_MAX && this.#deps.hasServer()) this.#set(key, undefined);
    this.#queries.query(key);
  }

  #close(key: string): void {
    this.#misses.delete(key);
    this.#queries.close(key);
  }

  #onHint(host: string, sender: string): void {
    if (this.#hintBudget.take(sender) > 0) return;
    const keys = [...this.#deps.overrides.listed.keys()].filter((key) =>
      key.startsWith(`${host} `),
    );
    for (const key of this.#dueOf(keys)) this.#query(key);
  }

  #repliesTo([host, probe = ""]: readonly string[]): string[] | undefined {
    const isReady = host === this.#name ? this.#deps.ownReadiness()?.resultOf(probe) : undefined;
    return isReady === undefined ? undefined : [isReady ? "1" : "0"];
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
}
