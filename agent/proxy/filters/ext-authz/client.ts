// Outside authorities: AuthorizationPolicies of action CUSTOM. A request that they match waits until its authority has answered, and is
// decided again with the answer at hand. What fails, refuses: no answer in time, one that cannot be read, one that contradicts itself.
import type { Clock } from "../../../base/clock.ts";
import type { Log } from "../../../base/log.ts";
import { EDIT_HEADROOM, type Stream } from "../../../base/net/net.ts";
import { err, ok, type Result } from "../../../base/result.ts";
import type { SeriesTable } from "../../../observe/metrics/series.ts";
import type { ExtAuthzProvider } from "../../../policy/ext-authz-provider.ts";
import type { LocalWorkload } from "../../../policy/local-workload.ts";
import type { Check, CheckResult } from "../../../protocol/ext-authz/check.ts";
import { writeCheckRequest } from "../../../protocol/ext-authz/check-request.ts";
import { readCheckResponse } from "../../../protocol/ext-authz/check-response.ts";
import { httpCheckOf, readHttpResult } from "../../../protocol/ext-authz/http-check.ts";
import { messageIn, type Reply, readReply } from "../../../protocol/ext-authz/reply.ts";
import type { ResponseHead } from "../../../protocol/http1/head.ts";
import type { Pause } from "../../http/paused-request.ts";
import { ProviderCall, type ProviderCallDeps } from "./call.ts";
import { type Allowed, editBytes } from "./mutations.ts";

/** A head of the longest kind, said in protocol buffers, and what stands before it. */
const CHECK_BYTES_MAX = 131_072;
/** Denied also where the authority fails open, or a client could choose not to be asked about. */
const HEAD_TOO_LONG = {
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
export const PENDING_CHECKS_MAX = 1_024;
const SILENT_MS = 1_000;
const NOTHING = new Uint8Array(0);

export interface ExtAuthzDeps extends ProviderCallDeps {
  readonly metrics: SeriesTable;
  readonly log: Log;
  readonly clock: Clock;
  /** The thread's, free between events. */
  readonly responseHead: ResponseHead;
  /** Serves the stream as a call to the authority, under that workload's identity. Resets it if the authority cannot be called. */
  connect(stream: Stream, provider: ExtAuthzProvider, workload: number): void;
}

/** A thread's. Costs nothing until somebody is asked. */
export class ExtAuthzClient {
  readonly deps: ExtAuthzDeps;
  /** The question that is being asked: it is on its way before the next one is written. */
  #bytes = new Uint8Array(0);
  readonly #warnedMs = new Map<string, number>();
  /** By the authority's name, and by that with a workload's. */
  readonly #pending = new Map<string, { count: number; sinceMs: number }>();
  /** By the snapshot that stands: each workload with its authorities, as text. */
  #workloads: readonly (readonly [name: string, providers: readonly string[]])[] = [];

  constructor(deps: ExtAuthzDeps) {
    this.deps = deps;
  }

  update(workloads: readonly LocalWorkload[]): void {
    this.#workloads = workloads.map(
      ({ namespace, name, authorization: { outside: extAuthz = [] } }) => [
        `${namespace}/${name}`,
        extAuthz.map(({ provider }) => JSON.stringify(provider)),
      ],
    );
  }

  nameOf(workload: number): string | undefined {
    return this.#workloads[workload]?.[0];
  }

  /** Whether that workload still has this authority, with all of its settings. */
  isCurrent(workload: string | undefined, provider: ExtAuthzProvider): boolean {
    const found = this.#workloads.find(([name]) => name === workload);
    return found?.[1].includes(JSON.stringify(provider)) === true;
  }

  /** `workload`: in whose name, as an index into the snapshot's workloads. `before`: what the request waited for last. */
  createCheck(
    provider: ExtAuthzProvider,
    check: Check,
    workload: number,
    before: Pause | undefined,
  ): ExtAuthzCheck {
    const about = {
      provider,
      workload: this.nameOf(workload),
      isHead: provider.form === "http" && check.head.isHead,
      before,
    };
    if (this.#isDead(provider, about.workload))
      return new ExtAuthzCheck(
        about,
        err(`leaves ${PENDING_CHECKS_MAX} questions unanswered`),
        this,
      );
    const length = CHECK_BYTES_MAX + BODY_GROWS_BY * (check.body?.content.length ?? 0);
    if (this.#bytes.length === 0) this.#bytes = new Uint8Array(CHECK_BYTES_MAX + EDIT_HEADROOM);
    const bytes = length > CHECK_BYTES_MAX ? new Uint8Array(length + EDIT_HEADROOM) : this.#bytes;
    const start = writeCheck(provider, check, bytes, length);
    const serve = (stream: Stream): void => this.deps.connect(stream, provider, workload);
    const send = (call: ProviderCall): void => call.send(serve, bytes, start, length);
    return new ExtAuthzCheck(about, start < 0 ? ok(HEAD_TOO_LONG) : send, this);
  }

  #isDead({ name }: ExtAuthzProvider, workload: string | undefined): boolean {
    return this.#ignores(name, PENDING_CHECKS_MAX) && this.#ignores(`${name} ${workload}`, 1);
  }

  #ignores(key: string, countMin: number): boolean {
    const { count, sinceMs } = this.#pending.get(key) ?? NONE;
    return count >= countMin && this.deps.clock.nowMs() - sinceMs >= SILENT_MS;
  }

  onCheckSent({ name }: ExtAuthzProvider, workload: string | undefined): void {
    this.#count(name, 1, false);
    this.#count(`${name} ${workload}`, 1, false);
  }

  /** `isAnswered`: or nobody waits for it any more. */
  onCheckDone(
    { name }: ExtAuthzProvider,
    workload: string | undefined,
    hasResponse: boolean,
  ): void {
    this.#count(name, -1, hasResponse);
    this.#count(`${name} ${workload}`, -1, hasResponse);
  }

  #count(key: string, change: number, hasResponse: boolean): void {
    const before = this.#pending.get(key);
    const count = (before?.count ?? 0) + change;
    const sinceMs = before === undefined || hasResponse ? this.deps.clock.nowMs() : before.sinceMs;
    if (count === 0) this.#pending.delete(key);
    else this.#pending.set(key, { count, sinceMs });
  }

  /** Counts what came of it, and says in the log why an authority is of no use, once a minute. */
  recordResult({ name }: ExtAuthzProvider, result: Result<CheckResult, string>): void {
    const { metrics, log, clock } = this.deps;
    const outcome = result.ok ? result.value.is : "failed";
    metrics.counter("ironmesh_outside_checks_total", { authority: name, result: outcome }).add();
    const nowMs = clock.nowMs();
    if (result.ok || nowMs - (this.#warnedMs.get(name) ?? -WARN_EVERY_MS) < WARN_EVERY_MS) return;
    this.#warnedMs.set(name, nowMs);
    log.warn(`outside authority gives no usable answer: it ${result.error}`, {
      authority: name,
      next: "see docs/tasks/policies.md: External authorization",
    });
  }
}

/** Writes the request so that it ends at `end`; returns where it begins. Negative: it has no room. */
function writeCheck(
  provider: ExtAuthzProvider,
  check: Check,
  bytes: Uint8Array,
  end: number,
): number {
  if (provider.form === "http") {
    const text = `${httpCheckOf(check, provider, provider.host)}connection: close\r\n\r\n`;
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
    `host: ${provider.host}`,
    "content-type: application/grpc",
    "te: trailers",
    `grpc-timeout: ${Math.min(provider.timeoutMs, 99_999_999)}m`,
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
export function lastCheckIn(pause: Pause | undefined): ExtAuthzCheck | undefined {
  for (let at = pause; at !== undefined; at = at.before)
    if (at instanceof ExtAuthzCheck && !at.isWithdrawn) return at;
  return undefined;
}

/** About this request. Policies may have changed since, so that it says nothing of the others. */
export function wasChecked(
  { name }: Pick<ExtAuthzProvider, "name">,
  pause: Pause | undefined,
): boolean {
  const last = lastCheckIn(pause);
  return last !== undefined && (last.provider.name === name || wasChecked({ name }, last.before));
}

/** What those answered who let this request pass so far, in the order in which they were asked. `behind`: only those whose names come before
 *  that one. The second authority sees the request as the first one left it. */
export function allowedIn(pause: Pause | undefined, behind?: string): readonly Allowed[] {
  const check = lastCheckIn(pause);
  if (check === undefined) return [];
  const { result, provider, before } = check;
  const earlier = allowedIn(before, behind);
  const isMeant = behind === undefined || provider.name < behind;
  return isMeant && result.ok && result.value.is === "allowed"
    ? [...earlier, result.value]
    : earlier;
}

export class ExtAuthzCheck implements Pause {
  readonly is = "held";
  readonly provider: ExtAuthzProvider;
  readonly before: Pause | undefined;
  #send: ((call: ProviderCall) => void) | undefined;
  readonly #isHead: boolean;
  readonly #extAuthz: ExtAuthzClient;
  #call: ProviderCall | undefined;
  #result: Result<CheckResult, string> | undefined;
  /** It decided, and what it wants cannot be done: failing open is not meant for that. */
  isUnenforceable = false;
  /** Its authority was removed or changed before it answered: it counts as never asked. */
  isWithdrawn = false;
  readonly #workload: string | undefined;

  /** `send`: or the answer, where it cannot be asked. */
  constructor(
    about: {
      readonly provider: ExtAuthzProvider;
      readonly workload: string | undefined;
      readonly isHead: boolean;
      readonly before: Pause | undefined;
    },
    send: Result<CheckResult, string> | ((call: ProviderCall) => void),
    extAuthz: ExtAuthzClient,
  ) {
    this.provider = about.provider;
    this.before = about.before;
    this.#isHead = about.isHead;
    this.#workload = about.workload;
    this.#extAuthz = extAuthz;
    if (typeof send === "function") this.#send = send;
    else this.#result = send;
  }

  get withinMs(): number {
    return this.provider.timeoutMs;
  }

  start(resume: () => void): void {
    if (this.#send === undefined) {
      resume();
      return;
    }
    this.#call = new ProviderCall(this.#extAuthz.deps, (bytes) => {
      this.#result = this.#read(bytes);
      resume();
    });
    this.#extAuthz.onCheckSent(this.provider, this.#workload);
    this.#send(this.#call);
    this.#send = undefined; // and what it sent
  }

  cancel(): void {
    if (this.#call === undefined) return;
    this.#call.cancel();
    this.#call = undefined;
    this.#extAuthz.onCheckDone(this.provider, this.#workload, this.#result !== undefined);
  }

  isOutdated(): boolean {
    if (this.#result === undefined)
      this.isWithdrawn = !this.#extAuthz.isCurrent(this.#workload, this.provider);
    return this.isWithdrawn;
  }

  /** Once it may be decided. */
  get result(): Result<CheckResult, string> {
    return this.#result ?? err(`did not answer within ${this.provider.timeoutMs} ms`);
  }

  #read(bytes: Uint8Array): Result<CheckResult, string> {
    const { responseHead } = this.#extAuthz.deps;
    const reply = readReply(responseHead, bytes, this.#isHead);
    if (!reply.ok) return reply;
    const result =
      this.provider.form === "http"
        ? readHttpResult(reply.value, this.provider)
        : this.#readMessage(reply.value);
    if (!result.ok || result.value.is === "denied") return result;
    if (editBytes([...allowedIn(this.before), result.value]) <= EDIT_BYTES_MAX) return result;
    this.isUnenforceable = true;
    return err(`adds more than ${EDIT_BYTES_MAX} bytes of headers`);
  }

  #readMessage(reply: Reply): Result<CheckResult, string> {
    const message = messageIn(reply);
    if (!message.ok) return message;
    const result = readCheckResponse(message.value);
    this.isUnenforceable = !result.ok;
    return result;
  }
}
