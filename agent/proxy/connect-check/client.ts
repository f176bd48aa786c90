// Asks the agents of other hosts whether an app listens: a mesh connection for each endpoint, a byte for a question, a byte for its answer.
// server.ts is the other end.

import type { MeshTarget, Stream } from "../../base/net/net.ts";
import type { Standing, TellStanding } from "../../base/net/pending-connect.ts";
import type { Deadline } from "../../base/timer-wheel.ts";
import { Guarded } from "../connection/error-boundary.ts";
import type { ThreadContext } from "../connection/thread-context.ts";
import { ANSWER_MS, probe } from "./probe.ts";

/** Each is the byte that says it. */
export const STANDINGS: readonly Standing[] = ["up", "refused", "unreachable", "silent"];
const QUESTION = Uint8Array.of(63); // ?
/** A connection without questions is kept for so long. */
const IDLE_MS = 10_000;
/** An agent that opens its listener anew, with a new certificate, refuses for a moment. */
const AGAIN_MS = 50;
/** An agent that knows no such questions is asked again after this. */
const MUTE_MS = 60_000;
const SILENT_MAX = 4_096;

export class PeerQuestions {
  readonly #context: ThreadContext;
  readonly #lines = new Map<string, Line>();
  /** Whose last connection ended without an answer: its agent knows no such questions, or ended. */
  readonly #silent = new Set<string>();

  constructor(context: ThreadContext) {
    this.#context = context;
  }

  ask(target: MeshTarget, tell: TellStanding): void {
    const key = `${target.as} ${target.address} ${target.port} ${target.serverName} ${target.peers.join(" ")}`;
    const line = this.#lines.get(key);
    // Its peer may have ended it while it was idle.
    if (line !== undefined) line.ask(tell, () => this.ask(target, tell));
    else this.#begin(key, target, tell);
  }

  /** Why a connection of TLS failed, the runtime does not tell: it says ECONNREFUSED of a host that is away, too. */
  #begin(key: string, target: MeshTarget, tell: TellStanding, isAgain = false): void {
    probe(this.#context, target, (standing) => {
      if (standing === "up") this.#lineTo(key, target).ask(tell, () => this.ask(target, tell));
      else if (standing !== "refused" || isAgain) tell(standing);
      else {
        const again = this.#context.deadline(() => this.#begin(key, target, tell, true));
        again.set(this.#context.nowMs() + AGAIN_MS);
      }
    });
  }

  #lineTo(key: string, target: MeshTarget): Line {
    const known = this.#lines.get(key);
    if (known !== undefined) return known;
    const isSecond = this.#silent.delete(key);
    const line = new Line(target, this.#context, isSecond, (isSilent) => {
      if (this.#lines.get(key) === line) this.#lines.delete(key);
      if (isSilent && this.#silent.size < SILENT_MAX) this.#silent.add(key);
    });
    this.#lines.set(key, line);
    return line;
  }

  close(): void {
    for (const line of [...this.#lines.values()]) line.close();
  }
}

interface Question {
  readonly tell: TellStanding;
  again(): void;
}

class Line extends Guarded {
  #stream: Stream;
  readonly #isSecond: boolean;
  readonly #gone: (isSilent: boolean) => void;
  readonly #deadline: Deadline;
  /** In the order in which they are answered. */
  readonly #waiting: Question[] = [];
  /** The last ones of these, which the stream has not taken yet. */
  #unsent = 0;
  #isOpen = false;
  #hasAnswered = false;
  #isOver = false;
  #isMute = false;

  /** `isSecond`: the one before ended without an answer. */
  constructor(
    target: MeshTarget,
    context: ThreadContext,
    isSecond: boolean,
    gone: (isSilent: boolean) => void,
  ) {
    super(context);
    this.#isSecond = isSecond;
    this.#gone = gone;
    this.#deadline = context.deadline(() => this.#over("silent"));
    this.#stream = context.deps.network.dial(target, this);
  }

  ask(tell: TellStanding, again: () => void): void {
    if (this.#isMute) {
      tell("up");
      return;
    }
    if (this.#waiting.push({ tell, again }) === 1) this.#limit(ANSWER_MS);
    this.#unsent++;
    this.#send();
  }

  #send(): void {
    while (this.#isOpen && this.#unsent > 0 && this.#stream.write(QUESTION, 0, 1) === 1)
      this.#unsent--;
  }

  #limit(ms: number): void {
    this.#deadline.set(this.context.nowMs() + ms);
  }

  protected override opened(stream: Stream): void {
    this.#stream = stream;
    this.#isOpen = true;
    this.#send();
  }

  protected override received(_: Stream, bytes: Uint8Array, start: number, end: number): void {
    this.#hasAnswered = true;
    for (const answer of bytes.slice(start, end))
      this.#waiting.shift()?.tell(STANDINGS[answer] ?? "up");
    this.#limit(this.#waiting.length === 0 ? IDLE_MS : ANSWER_MS);
  }

  protected override writable(): void {
    this.#send();
  }

  protected override ended(): void {
    this.#lost();
  }

  protected override closed(): void {
    this.#lost();
  }

  protected override abandon(): void {
    this.close();
  }

  close(): void {
    this.#over("up");
  }

  #lost(): void {
    const unanswered = this.#waiting.splice(0);
    if (this.#hasAnswered || !this.#isSecond) {
      this.#over("up", !this.#hasAnswered);
      for (const question of unanswered) question.again();
    } else {
      this.#isMute = true;
      this.#limit(MUTE_MS);
      for (const { tell } of unanswered) tell("up");
    }
  }

  #over(standing: Standing, isSilent = false): void {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#deadline.cancel();
    this.#gone(isSilent);
    this.#stream.reset();
    for (const { tell } of this.#waiting.splice(0)) tell(standing);
  }
}
