// Queries probers for their results, and replies with this host's. The config server has no part in
// it (docs/design/gossip.md#health-checks). In membership/member-queries.ts, the key is the prober, and
// a reply has several `INDEX COUNT TEXT`. They form a FailingByCheck in JSON, with each check that
// the host probes for.
import { assert } from "#agent/base/assert.ts";
import type { Clock, Random } from "#agent/base/clock.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import { MemberQueries } from "#agent/membership/member-queries.ts";
import type { Roster } from "#agent/membership/roster.ts";
import { CHECKED_ADDRESSES_MAX } from "#agent/policy/health-checks.ts";

/** See FailingByCheck. Agents of the previous release neither send nor read the passing addresses. */
export type Results = ReadonlyMap<string, ReadonlySet<string>>;

/** A larger pool polls less often, so that a prober receives at most so many polls in a round. */
const POLLS_PER_ROUND_MAX = 64;
/** Hints make polls rarely necessary. */
const POLL_ROUNDS_MIN = 2;
/** After so many rounds without a reply, a prober's results no longer count. */
const MISSES_MAX = 3;
const HINTS = { count: 64, everyMs: 100 };
/** For the queries that the hints about one prober cause. */
const HINTED: Budget = { burst: 4, refillMs: 400 };
/** For the queries of one sender. It exceeds HINTED with a query in each round. */
const QUERIES: Budget = { burst: 8, refillMs: 250 };
const TEXT_CHARS_MAX = 1_000;
const TEXTS_MAX = 32;
const PROBE_ID = /^[\d.:a-f[\]]{1,53}$/;

export interface ResultSyncDeps extends TaskDeps {
  readonly clock: Clock;
  readonly random: Random;
  roster(): Roster | undefined;
  /** False while this process lacks the gossip port, as early in an upgrade. */
  canSend(): boolean;
  send(host: string, text: string): void;
}

interface LocalHost {
  readonly name: string;
  results(): Results;
  /** The result of resultsOf() has changed. */
  onChange(): void;
}

interface Prober {
  /** Undefined until it replies or is silent. Empty for a silent one. */
  results?: Results;
  /** The parts of the reply to the last query, by index. */
  readonly texts: Map<number, string>;
  /** A hint has arrived since the last query. */
  isHinted?: boolean;
  misses: number;
  dueRound: number;
}

export class ResultSync {
  readonly #host: LocalHost;
  readonly #deps: ResultSyncDeps;
  readonly #hintBudget: KeyedRateLimiter;
  readonly #queries: MemberQueries;
  readonly #probers = new Map<string, Prober>();
  readonly #hints: PeriodicTask;
  #round = 0;
  #hintsLeft = 0;
  #nextHint = 0;

  constructor(host: LocalHost, deps: ResultSyncDeps) {
    this.#host = host;
    this.#deps = deps;
    this.#hintBudget = new KeyedRateLimiter(HINTED, deps.clock);
    this.#queries = new MemberQueries(
      { name: host.name, keyWords: 0, replies: QUERIES },
      {
        ...deps,
        newNonce: () => crypto.randomUUID(),
        onHint: (prober) => this.#onHint(prober),
        repliesTo: () => this.#replyTexts(),
        onReply: (prober, [index, count, text = ""]) =>
          this.#onReply(prober, Number(index), Number(count), text),
      },
    );
    const everyMs = () => (this.#hintsLeft > 0 ? HINTS.everyMs : undefined);
    this.#hints = new PeriodicTask({ everyMs }, deps, () => this.#sendHints());
  }

  /** Undefined: unknown yet. */
  resultsOf(host: string): Results | undefined {
    return this.#probers.get(host)?.results;
  }

  /** Call it each second. `wanted` has the hosts to follow, with true for the highest poll rate. */
  runRound(wanted: ReadonlyMap<string, boolean>): void {
    const { roster, canSend } = this.#deps;
    for (const host of this.#probers.keys())
      if (!wanted.has(host) && this.#probers.delete(host)) this.#queries.close(host);
    if (!canSend()) return;
    this.#round++;
    const rounds = Math.ceil((roster()?.size ?? 0) / POLLS_PER_ROUND_MAX);
    for (const [host, isUrgent] of wanted)
      this.#poll(host, Math.max(POLL_ROUNDS_MIN, isUrgent ? 0 : rounds));
  }

  #poll(host: string, everyRounds: number): void {
    const isNew = !this.#probers.has(host);
    const prober = this.#probers.getOrInsert(host, { texts: new Map(), misses: 0, dueRound: 0 });
    const isRetry = this.#queries.isOpen(host) && ++prober.misses < MISSES_MAX;
    if (prober.misses === MISSES_MAX) this.#store(prober, new Map());
    if (!isRetry && !prober.isHinted && this.#round < prober.dueRound) return;
    // All hosts receive a new check at once, and must not stay in step.
    prober.dueRound = this.#round + (isNew ? this.#deps.random.unit() : 1) * everyRounds;
    this.#query(host, prober);
  }

  /** Prompts all members to query this host. */
  announce(): void {
    const isIdle = this.#hintsLeft === 0;
    this.#hintsLeft = this.#deps.roster()?.size ?? 0;
    if (isIdle) void this.#hints.request();
  }

  stop(): void {
    this.#hints.stop();
  }

  receive(text: string, sender: string): void {
    this.#queries.receive(text, sender);
  }

  #sendHints(): void {
    const { roster, canSend } = this.#deps;
    const members = roster()?.entries ?? [];
    for (let sent = 0; canSend() && sent < HINTS.count && this.#hintsLeft > 0; sent++) {
      this.#hintsLeft--;
      this.#nextHint = (this.#nextHint + 1) % Math.max(1, members.length);
      const member = members[this.#nextHint]?.name ?? this.#host.name;
      if (member !== this.#host.name) this.#queries.hint(member);
    }
  }

  /** Forged hints must neither cancel the open query, nor hide a true hint by using up the budget. */
  #onHint(host: string): void {
    const prober = this.#probers.get(host);
    if (prober === undefined) return;
    prober.isHinted = true;
    if (!this.#queries.isOpen(host) && this.#hintBudget.take(host) === 0) this.#query(host, prober);
  }

  /** Each query has a new nonce, so that a late reply cannot replace a newer one. */
  #query(host: string, prober: Prober): void {
    prober.isHinted = false;
    prober.texts.clear();
    this.#queries.close(host);
    this.#queries.query(host);
  }

  *#replyTexts(): Generator<string> {
    const text = writeResults(this.#host.results());
    const count = Math.ceil(text.length / TEXT_CHARS_MAX);
    for (let index = 0; index < count; index++)
      yield `${index} ${count} ${text.slice(index * TEXT_CHARS_MAX, (index + 1) * TEXT_CHARS_MAX)}`;
  }

  #onReply(host: string, index: number, count: number, text: string): void {
    const prober = this.#probers.get(host);
    assert(prober !== undefined, "only a followed prober has an open query");
    if (!(Number.isInteger(index) && index >= 0 && index < count && count <= TEXTS_MAX)) return;
    const { texts } = prober;
    if (texts.set(index, text).size < count) return;
    this.#queries.close(host);
    prober.misses = 0;
    const whole = Array.from({ length: count }, (_, at) => texts.get(at)).join("");
    this.#store(prober, parseResults(whole));
    if (prober.isHinted) this.#onHint(host);
  }

  #store(prober: Prober, results: Results): void {
    const isSame = prober.results && writeResults(prober.results) === writeResults(results);
    prober.results = results;
    if (!isSame) this.#host.onChange();
  }
}

/** Omits the checks that exceed a reply's size, so that other probers take them over. */
export function writeResults(results: Results, charsMax = TEXTS_MAX * TEXT_CHARS_MAX): string {
  let chars = 1;
  const entries = [...results].flatMap(([name, ids]) => {
    const entry = `${JSON.stringify(name)}:${JSON.stringify([...ids])}`;
    if (chars + entry.length + 1 > charsMax) return [];
    chars += entry.length + 1;
    return entry;
  });
  return `{${entries.join(",")}}`;
}

/** A malformed text, or a malformed check in it, counts as no result. */
export function parseResults(text: string): Results {
  const areIds = (ids: unknown): ids is string[] =>
    Array.isArray(ids) &&
    ids.length <= CHECKED_ADDRESSES_MAX &&
    ids.every((id) => typeof id === "string" && PROBE_ID.test(id));
  try {
    const entries = Object.entries(JSON.parse(text));
    return new Map(entries.flatMap(([name, ids]) => (areIds(ids) ? [[name, new Set(ids)]] : [])));
  } catch {
    return new Map();
  }
}
