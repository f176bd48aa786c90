// Outside authorities: AuthorizationPolicies of action CUSTOM. A request that they match waits until its authority has answered, and is
// decided again with the answer at hand. What fails, refuses: no answer in time, one that cannot be read, one that contradicts itself.
import type { Clock } from "../../../base/clock.ts";
import type { Log } from "../../../base/log.ts";
import { EDIT_ROOM, type Stream } from "../../../base/net/net.ts";
import { err, ok, type Result } from "../../../base/result.ts";
import type { SeriesTable } from "../../../observe/metrics/series.ts";
import type { Authority } from "../../../policy/ext-authz-provider.ts";
import type { LocalWorkload } from "../../../policy/local-workload.ts";
import type { Check, CheckAnswer } from "../../../protocol/ext-authz/check.ts";
import { writeCheckRequest } from "../../../protocol/ext-authz/check-request.ts";
import { readCheckResponse } from "../../../protocol/ext-authz/check-response.ts";
import { httpCheckOf, readHttpAnswer } from "../../../protocol/ext-authz/http-check.ts";
import { messageIn, type Reply, readReply } from "../../../protocol/ext-authz/reply.ts";
import type { ResponseHead } from "../../../protocol/http1/head.ts";
import type { Held } from "../../http/paused-request.ts";
import { OutsideCall, type OutsideCallDeps } from "./call.ts";
import { type Allowed, editBytes } from "./mutations.ts";

/** A head of the longest kind, said in protocol buffers, and what stands before it. */
const QUESTION_BYTES_MAX = 131_072;
/** Denied also where the authority fails open, or a client could choose not to be asked about. */
const UNASKABLE = {
  is: "denied",
  status: 431,
  fields: [],
  body: "request head is too long",
} as const;
/** There is room for what one agent adds to a head, and most of it is theirs. */
const EDIT_BYTES_MAX = 6_144;
/** At most: a byte that is no UTF-8 becomes a sign of three. */
const BODY_GROWS_BY = 3;
const PREFIX_BYTES = 5;
const WARN_EVERY_MS = 60_000;
const NONE = { count: 0, sinceMs: 0 };
/** An authority that leaves so many questions of a thread unanswered, and answered none for so long, is dead: it must not take the room of all
 *  requests that wait. One that answers is asked, however many ask: else a crowd would get by one that fails open.
 *  It is dead only for workloads whose own questions it ignores too, because a writer's DestinationRule can hold up those of one workload. */
export const UNANSWERED_MAX = 1_024;
const SILENT_MS = 1_000;
const NOTHING = new Uint8Array(0);

export interface OutsideDeps extends OutsideCallDeps {
  readonly metrics: SeriesTable;
  readonly log: Log;
  readonly clock: Clock;
  /** The thread's, free between events. */
  readonly responseHead: ResponseHead;
  /** Serves the stream as a call to the authority, under that workload's identity. Resets it if the authority cannot be called. */
  connect(stream: Stream, authority: Authority, workload: number): void;
}

/** A thread's. Costs nothing until somebody is asked. */
export class Outside {
  readonly deps: OutsideDeps;
  /** The question that is being asked: it is on its way before the next one is written. */
  #bytes = new Uint8Array(0);
  readonly #warnedMs = new Map<string, number>();
  /** By the authority's name, and by that with a workload's. */
  readonly #unanswered = new Map<string, { count: number; sinceMs: number }>();
  /** By the snapshot that stands: each workload with its authorities, as text. */
  #workloads: readonly (readonly [name: string, authorities: readonly string[]])[] = [];

  constructor(deps: OutsideDeps) {
    this.deps = deps;
  }

  follow(workloads: readonly LocalWorkload[]): void {
    this.#workloads = workloads.map(({ namespace, name, authorization: { outside = [] } }) => [
      `${namespace}/${name}`,
      outside.map(({ authority }) => JSON.stringify(authority)),
    ]);
  }

  nameOf(workload: number): string | undefined {
    return this.#workloads[workload]?.[0];
  }

  /** Whether that workload still has this authority, with all of its settings. */
  isCurrent(workload: string | undefined, authority: Authority): boolean {
    const found = this.#workloads.find(([name]) => name === workload);
    return found?.[1].includes(JSON.stringify(authority)) === true;
  }

  /** `workload`: in whose name, as an index into the snapshot's workloads. `before`: what the request waited for last. */
  ask(
    authority: Authority,
    check: Check,
    workload: number,
    before: Held | undefined,
  ): OutsideQuestion {
    const about = {
      authority,
      workload: this.nameOf(workload),
      isHead: authority.form === "http" && check.head.isHead,
      before,
    };
    if (this.#isDead(authority, about.workload))
      return new OutsideQuestion(about, err(`leaves ${UNANSWERED_MAX} questions unanswered`), this);
    const length = QUESTION_BYTES_MAX + BODY_GROWS_BY * (check.body?.content.length ?? 0);
    if (this.#bytes.length === 0) this.#bytes = new Uint8Array(QUESTION_BYTES_MAX + EDIT_ROOM);
    const bytes = length > QUESTION_BYTES_MAX ? new Uint8Array(length + EDIT_ROOM) : this.#bytes;
    const start = writeQuestion(authority, check, bytes, length);
    const serve = (stream: Stream): void => this.deps.connect(stream, authority, workload);
    const send = (call: OutsideCall): void => call.send(serve, bytes, start, length);
    return new OutsideQuestion(about, start < 0 ? ok(UNASKABLE) : send, this);
  }

  #isDead({ name }: Authority, workload: string | undefined): boolean {
    return this.#ignores(name, UNANSWERED_MAX) && this.#ignores(`${name} ${workload}`, 1);
  }

  #ignores(key: string, countMin: number): boolean {
    const { count, sinceMs } = this.#unanswered.get(key) ?? NONE;
    return count >= countMin && this.deps.clock.nowMs() - sinceMs >= SILENT_MS;
  }

  asked({ name }: Authority, workload: string | undefined): void {
    this.#count(name, 1, false);
    this.#count(`${name} ${workload}`, 1, false);
  }

  /** `isAnswered`: or nobody waits for it any more. */
  over({ name }: Authority, workload: string | undefined, isAnswered: boolean): void {
    this.#count(name, -1, isAnswered);
    this.#count(`${name} ${workload}`, -1, isAnswered);
  }

  #count(key: string, change: number, isAnswered: boolean): void {
    const before = this.#unanswered.get(key);
    const count = (before?.count ?? 0) + change;
    const sinceMs = before === undefined || isAnswered ? this.deps.clock.nowMs() : before.sinceMs;
    if (count === 0) this.#unanswered.delete(key);
    else this.#unanswered.set(key, { count, sinceMs });
  }

  /** Counts what came of it, and says in the log why an authority is of no use, once a minute. */
  tell({ name }: Authority, answer: Result<CheckAnswer, string>): void {
    const { metrics, log, clock } = this.deps;
    const result = answer.ok ? answer.value.is : "failed";
    metrics.counter("ironmesh_outside_checks_total", { authority: name, result }).add();
    const nowMs = clock.nowMs();
    if (answer.ok || nowMs - (this.#warnedMs.get(name) ?? -WARN_EVERY_MS) < WARN_EVERY_MS) return;
    this.#warnedMs.set(name, nowMs);
    log.warn(`outside authority gives no usable answer: it ${answer.error}`, {
      authority: name,
      next: "see docs/tasks/policies.md: External authorization",
    });
  }
}

/** Writes the request so that it ends at `end`; returns where it begins. Negative: it has no room. */
function writeQuestion(authority: Authority, check: Check, bytes: Uint8Array, end: number): number {
  if (authority.form === "http") {
    const text = `${httpCheckOf(check, authority, authority.host)}connection: close\r\n\r\n`;
    const { content = NOTHING } = check.body ?? {};
    bytes.set(content, end - content.length);
    return writeBefore(text, bytes, end - content.length);
  }
  const start = writeCheckRequest(check, bytes, PREFIX_BYTES, end);
  if (start < 0) return start;
  const length = end - start;
  new DataView(bytes.buffer).setUint32(start - 4, length);
  bytes[start - PREFIX_BYTES] = 0;
  const fields = [
    "POST /envoy.service.auth.v3.Authorization/Check HTTP/1.1",
    `host: ${authority.host}`,
    "content-type: application/grpc",
    "te: trailers",
    `grpc-timeout: ${Math.min(authority.timeoutMs, 99_999_999)}m`,
    `content-length: ${length + PREFIX_BYTES}`,
    "connection: te, close",
    ...(check.trace ?? []).map((field) => field.join(": ")),
  ];
  return writeBefore(`${fields.join("\r\n")}\r\n\r\n`, bytes, start - PREFIX_BYTES);
}

/** Characters are bytes. */
function writeBefore(text: string, bytes: Uint8Array, end: number): number {
  const start = end - text.length;
  for (let i = 0; start >= 0 && i < text.length; i++) bytes[start + i] = text.charCodeAt(i);
  return start;
}

/** The last that was asked about a request, whatever it has waited for since, and whose answer counts. */
export function questionIn(held: Held | undefined): OutsideQuestion | undefined {
  for (let at = held; at !== undefined; at = at.before)
    if (at instanceof OutsideQuestion && !at.isWithdrawn) return at;
  return undefined;
}

/** About this request. Policies may have changed since, so that it says nothing of the others. */
export function wasAsked({ name }: Pick<Authority, "name">, held: Held | undefined): boolean {
  const last = questionIn(held);
  return last !== undefined && (last.authority.name === name || wasAsked({ name }, last.before));
}

/** What those answered who let this request pass so far, in the order in which they were asked. `behind`: only those whose names come before
 *  that one. The second authority sees the request as the first one left it. */
export function allowedIn(held: Held | undefined, behind?: string): readonly Allowed[] {
  const question = questionIn(held);
  if (question === undefined) return [];
  const { answer, authority, before } = question;
  const earlier = allowedIn(before, behind);
  const isMeant = behind === undefined || authority.name < behind;
  return isMeant && answer.ok && answer.value.is === "allowed"
    ? [...earlier, answer.value]
    : earlier;
}

export class OutsideQuestion implements Held {
  readonly is = "held";
  readonly authority: Authority;
  readonly before: Held | undefined;
  #send: ((call: OutsideCall) => void) | undefined;
  readonly #isHead: boolean;
  readonly #outside: Outside;
  #call: OutsideCall | undefined;
  #answer: Result<CheckAnswer, string> | undefined;
  /** It decided, and what it wants cannot be done: failing open is not meant for that. */
  isUndoable = false;
  /** Its authority was removed or changed before it answered: it counts as never asked. */
  isWithdrawn = false;
  readonly #workload: string | undefined;

  /** `send`: or the answer, where it cannot be asked. */
  constructor(
    about: {
      readonly authority: Authority;
      readonly workload: string | undefined;
      readonly isHead: boolean;
      readonly before: Held | undefined;
    },
    send: Result<CheckAnswer, string> | ((call: OutsideCall) => void),
    outside: Outside,
  ) {
    this.authority = about.authority;
    this.before = about.before;
    this.#isHead = about.isHead;
    this.#workload = about.workload;
    this.#outside = outside;
    if (typeof send === "function") this.#send = send;
    else this.#answer = send;
  }

  get withinMs(): number {
    return this.authority.timeoutMs;
  }

  ask(goOn: () => void): void {
    if (this.#send === undefined) {
      goOn();
      return;
    }
    this.#call = new OutsideCall(this.#outside.deps, (bytes) => {
      this.#answer = this.#read(bytes);
      goOn();
    });
    this.#outside.asked(this.authority, this.#workload);
    this.#send(this.#call);
    this.#send = undefined; // and what it sent
  }

  cancel(): void {
    if (this.#call === undefined) return;
    this.#call.cancel();
    this.#call = undefined;
    this.#outside.over(this.authority, this.#workload, this.#answer !== undefined);
  }

  isOutdated(): boolean {
    if (this.#answer === undefined)
      this.isWithdrawn = !this.#outside.isCurrent(this.#workload, this.authority);
    return this.isWithdrawn;
  }

  /** Once it may be decided. */
  get answer(): Result<CheckAnswer, string> {
    return this.#answer ?? err(`did not answer within ${this.authority.timeoutMs} ms`);
  }

  #read(bytes: Uint8Array): Result<CheckAnswer, string> {
    const { responseHead } = this.#outside.deps;
    const reply = readReply(responseHead, bytes, this.#isHead);
    if (!reply.ok) return reply;
    const answer =
      this.authority.form === "http"
        ? readHttpAnswer(reply.value, this.authority)
        : this.#readMessage(reply.value);
    if (!answer.ok || answer.value.is === "denied") return answer;
    if (editBytes([...allowedIn(this.before), answer.value]) <= EDIT_BYTES_MAX) return answer;
    this.isUndoable = true;
    return err(`adds more than ${EDIT_BYTES_MAX} bytes of headers`);
  }

  #readMessage(reply: Reply): Result<CheckAnswer, string> {
    const message = messageIn(reply);
    if (!message.ok) return message;
    const answer = readCheckResponse(message.value);
    this.isUndoable = !answer.ok;
    return answer;
  }
}
