// Answers the server's questions for `meshctl tap`, `meshctl logs` and the flight recorder from all data threads. The agent enforces its own bounds, whatever a server asks.

import { RECALL_LINES_MAX, type Recall } from "../../api/session/recordings.ts";
import {
  TAIL_MAX,
  WATCH_CHARS_MAX,
  WATCH_FILTER_CHARS_MAX,
  WATCH_LEASE_MS,
  WATCH_RATE_MAX,
  WATCHES_MAX,
  type Watch,
  type WatchAnswer,
} from "../../api/session/watches.ts";
import { compileCallFilter } from "../../api/telemetry/call-filter.ts";
import type { Clock, Timers } from "../../base/clock.ts";
import { interleave } from "../../base/interleave.ts";
import type { Log } from "../../base/log.ts";
import { err, ok, type Result } from "../../base/result.ts";
import { type ThreadCalls, watchBudgets } from "../../observe/logs/taps.ts";
import type { ThreadHandle } from "../supervisor/thread-messages.ts";

export interface WatchDeskDeps {
  threads(): readonly Pick<ThreadHandle, "send">[];
  unseenConnections(): number;
  readonly clock: Clock;
  readonly timers: Timers;
  readonly log: Log;
}

/** The server waits 3 s. */
const ANSWER_WITHIN_MS = 2_000;

type Question =
  | { readonly type: "watch"; readonly watch: Watch }
  | { readonly type: "recall"; readonly recall: Recall };

export class WatchDesk {
  readonly #deps: WatchDeskDeps;
  readonly #hasRoom: (watch: Watch) => boolean;
  /** By the watch's id, the oldest first. */
  readonly #places = new Map<string, { readonly holder: string; readonly readMs: number }>();
  readonly #asking = new Map<number, (calls: ThreadCalls) => void>();
  #turn = 0;

  constructor(deps: WatchDeskDeps) {
    this.#deps = deps;
    this.#hasRoom = watchBudgets(deps.clock);
  }

  /** `asked`: as the server sent it. The error is a sentence for the operator. */
  async read(asked: unknown): Promise<Result<WatchAnswer, string>> {
    if (isRecall(asked)) return this.#recall(asked);
    const watch = parseWatch(asked);
    if (watch === undefined) return err("it cannot read this watch: upgrade it");
    const nowMs = this.#deps.clock.nowMs();
    for (const [id, { readMs }] of this.#places)
      if (nowMs - readMs >= WATCH_LEASE_MS) this.#places.delete(id);
    const { holder = "" } = watch;
    const isNew = !this.#places.has(watch.id);
    if (isNew && !this.#makeRoom(holder))
      return err(`it serves ${WATCHES_MAX} watches already; each ends 15 s after its command`);
    if (isNew) this.#deps.log.info("an operator watches calls", { kind: watch.kind });
    this.#places.set(watch.id, { holder, readMs: nowMs });
    const answers = await this.#ask({
      type: "watch",
      watch: isNew ? watch : { ...watch, tail: 0 },
    });
    if (answers.length === 0) return err("its data threads did not answer");
    // Each line begins with its start time.
    const earlier = answers
      .flatMap((one) => one.earlier)
      .sort()
      .slice(-watch.tail);
    const fresh = answers.flatMap((one) => one.lines).sort();
    let chars = 0;
    const lines = [...earlier, ...fresh.filter(() => this.#hasRoom(watch))].filter((line) => {
      chars += line.length;
      return chars <= watch.charsMax;
    });
    const left = earlier.length + fresh.length - lines.length;
    return ok({
      ...{ lines, isNew, unseenConnections: this.#deps.unseenConnections() },
      skipped: answers.reduce((sum, one) => sum + one.skipped, left),
      isLogged: answers.some((one) => one.isLogged),
    });
  }

  /** Takes the place from an operator that then still has as many as `holder`, so two operators never take turns at one place. */
  #makeRoom(holder: string): boolean {
    if (this.#places.size < WATCHES_MAX) return true;
    const held = Map.groupBy(this.#places.keys(), (id) => this.#places.get(id)?.holder);
    const [most = []] = [...held.values()].sort((a, b) => b.length - a.length);
    const own = held.get(holder)?.length ?? 0;
    return most.length > own + 1 && this.#places.delete(most[0] ?? "");
  }

  async #recall(recall: Recall): Promise<Result<WatchAnswer, string>> {
    const answers = await this.#ask({ type: "recall", recall });
    if (answers.length === 0) return err("its data threads did not answer");
    const lines = interleave(answers.map((one) => one.lines)).slice(0, recall.linesMax);
    return ok({ lines, skipped: 0, isNew: false, isLogged: false, unseenConnections: 0 });
  }

  heard(turn: number, calls: ThreadCalls): void {
    this.#asking.get(turn)?.(calls);
  }

  #ask(question: Question): Promise<readonly ThreadCalls[]> {
    const [threads, turn] = [this.#deps.threads(), ++this.#turn];
    const answers: ThreadCalls[] = [];
    return new Promise((resolve) => {
      const end = (): void => {
        late.cancel();
        this.#asking.delete(turn);
        resolve(answers);
      };
      const late = this.#deps.timers.after(ANSWER_WITHIN_MS, end);
      this.#asking.set(turn, (calls) => {
        if (answers.push(calls) === threads.length) end();
      });
      for (const thread of threads) thread.send({ ...question, turn });
    });
  }
}

const isWithin = (value: unknown, min: number, max: number): boolean =>
  typeof value === "number" && Number.isInteger(value) && value >= min && value <= max;

function isRecall(value: unknown): value is Recall {
  const { kind, edge, withinMs, linesMax } = (value ?? {}) as Recall;
  return (
    (kind === "failures" || kind === "refusals") &&
    typeof edge === "string" &&
    isWithin(withinMs, 0, Number.MAX_SAFE_INTEGER) &&
    isWithin(linesMax, 1, RECALL_LINES_MAX)
  );
}

function parseWatch(value: unknown): Watch | undefined {
  const watch = (value ?? {}) as Watch;
  const { id, kind, filter, workloads, direction } = watch;
  const isWatch =
    typeof id === "string" &&
    isWithin(id.length, 1, 64) &&
    (watch.holder === undefined || typeof watch.holder === "string") &&
    (kind === "tap" || kind === "logs") &&
    (direction === "inbound" || direction === "outbound") &&
    isWithin(watch.rate, 1, WATCH_RATE_MAX) &&
    isWithin(watch.tail, 0, TAIL_MAX) &&
    isWithin(watch.charsMax, 1, WATCH_CHARS_MAX) &&
    Array.isArray(workloads) &&
    typeof filter === "string" &&
    filter.length <= WATCH_FILTER_CHARS_MAX &&
    compileCallFilter(filter).ok;
  return isWatch ? watch : undefined;
}
