// External authorization (ext_authz) client, for AuthorizationPolicies with action CUSTOM. A
// matching request is paused until the provider responds, and then goes through the filter chain
// again with the result. A timeout, a malformed response and an inconsistent response all count as
// failures, which deny the request by default.

import { bytesOf, NO_BYTES, toByteString, writeWord } from "#agent/base/bytes.ts";
import type { Clock } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { EDIT_HEADROOM, type Stream } from "#agent/base/net/net.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { Counter, SeriesTable } from "#agent/observe/metrics/series.ts";
import type { ExtAuthzProvider } from "#agent/policy/ext-authz-provider.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import type { Check, CheckResult, Field } from "#agent/protocol/ext-authz/check.ts";
import { writeCheckRequest } from "#agent/protocol/ext-authz/check-request.ts";
import { readCheckResponse } from "#agent/protocol/ext-authz/check-response.ts";
import { httpCheckOf, readHttpResult } from "#agent/protocol/ext-authz/http-check.ts";
import { messageIn, type Reply, readReply } from "#agent/protocol/ext-authz/reply.ts";
import { HEAD_LIMITS, type ResponseHead } from "#agent/protocol/http1/head.ts";
import type { FilterState } from "#agent/proxy/http/filter-state.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";
import { ProviderCall, type ProviderCallDeps, unaryCallHead } from "./call.ts";

/** Fits the largest head encoded as protobuf, plus the check request's own head. */
const CHECK_BYTES_MAX = 131_072;
/**
 * Denied even if the provider fails open. Otherwise a client could skip the check by sending a
 * large head.
 */
const HEAD_TOO_LONG = {
  is: "denied",
  status: 431,
  fields: [],
  body: "request head is too long",
} as const;
/** Limit on the headers that all providers together add to a request, or to its response. */
const EDIT_BYTES_MAX = HEAD_LIMITS.headBytesMax;
/** Worst case: a byte that is not valid UTF-8 becomes a three-byte replacement character. */
const BODY_GROWS_BY = 3;
const CHECK_PATH = "/envoy.service.auth.v3.Authorization/Check";
const PREFIX_BYTES = 5;
const WARN_EVERY_MS = 60_000;
const NONE = { count: 0, sinceMs: 0 };
/**
 * Circuit breaker. A provider with this many pending checks on a thread, and no response for
 * SILENT_MS, counts as dead, so that it cannot use up the capacity for paused requests. A provider
 * that responds is always consulted; otherwise a flood of requests could bypass one that fails
 * open. It counts as dead only for workloads whose own checks it ignores too, because a namespace
 * writer's DestinationRule can stall one workload's checks.
 */
export const PENDING_CHECKS_MAX = 1_024;
const SILENT_MS = 1_000;

export type Allowed = Extract<CheckResult, { readonly is: "allowed" }>;

const bytesIn = (fields: readonly Field[]): number =>
  fields.reduce((sum, [name, value]) => sum + toByteString(`${name}: ${value}\r\n`).length, 0);

/** Upper bound of the bytes that these mutations add to a head. */
const editBytes = (results: readonly Allowed[]): number =>
  results.reduce(
    (sum, { request, append, response, query }) =>
      sum +
      bytesIn(query?.set ?? []) +
      Math.max(
        bytesIn(request.set) + bytesIn(request.add) + bytesIn(append),
        bytesIn(response.set) + bytesIn(response.add),
      ),
    0,
  );

export interface ExtAuthzDeps extends ProviderCallDeps {
  readonly metrics: SeriesTable;
  readonly log: Log;
  readonly clock: Clock;
  /** The thread's shared record, which is unused between events. */
  readonly responseHead: ResponseHead;
  /**
   * Serves the stream as a request to the provider, under that workload's identity. Resets it if
   * the provider is unavailable.
   */
  connect(stream: Stream, provider: ExtAuthzProvider, workload: number): void;
}

/** The ext_authz client of one thread. Allocates its buffer on the first check. */
export class ExtAuthzClient {
  readonly deps: ExtAuthzDeps;
  /** Buffer for the current check request. Each request is sent before the next one is written. */
  #bytes = new Uint8Array(0);
  readonly #warnedMs = new Map<string, number>();
  /** By provider name and result. */
  readonly #counters = new Map<string, { [result: string]: Counter }>();
  /** Pending checks, keyed by provider name and also by provider and workload name. */
  readonly #pending = new Map<string, { count: number; sinceMs: number }>();
  /** Each workload of the current snapshot, with its providers serialized. */
  #workloads: readonly (readonly [name: string, providers: readonly string[]])[] = [];

  constructor(deps: ExtAuthzDeps) {
    this.deps = deps;
  }

  update(workloads: readonly LocalWorkload[]): void {
    this.#counters.clear();
    this.#workloads = workloads.map(({ namespace, name, authorization: { extAuthz = [] } }) => [
      `${namespace}/${name}`,
      extAuthz.map(({ provider }) => JSON.stringify(provider)),
    ]);
  }

  nameOf(workload: number): string | undefined {
    return this.#workloads[workload]?.[0];
  }

  /** True if the workload still has this provider, with the same settings. */
  isCurrent(workload: string | undefined, provider: ExtAuthzProvider): boolean {
    const found = this.#workloads.find(([name]) => name === workload);
    return found?.[1].includes(JSON.stringify(provider)) === true;
  }

  /**
   * Prepares a check. `workload` is the index of the workload whose identity it is sent with.
   * `before` is the request's previous pause.
   */
  createCheck(
    provider: ExtAuthzProvider,
    check: Check,
    workload: number,
    earlier: readonly ExtAuthzCheck[],
  ): ExtAuthzCheck {
    const about = {
      provider,
      workload: this.nameOf(workload),
      isHead: provider.form === "http" && check.head.isHead,
      earlier,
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

  /** `hasResponse` is false if the check was cancelled. */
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

  /** Counts the result of a check. Logs a provider's failures at most once a minute. */
  recordResult({ name }: ExtAuthzProvider, result: Result<CheckResult, string>): void {
    const { metrics, log, clock } = this.deps;
    const outcome = result.ok ? result.value.is : "failed";
    const counters = this.#counters.get(name) ?? {};
    this.#counters.set(name, counters);
    counters[outcome] ??= metrics.counter("ironmesh_ext_authz_checks_total", {
      provider: name,
      result: outcome,
    });
    counters[outcome].add();
    const nowMs = clock.nowMs();
    if (result.ok || nowMs - (this.#warnedMs.get(name) ?? -WARN_EVERY_MS) < WARN_EVERY_MS) return;
    this.#warnedMs.set(name, nowMs);
    log.warn(`ext_authz check failed: the provider ${result.error}`, {
      provider: name,
      hint: "see /usr/share/doc/ironmesh/docs/tasks/end-users.md: Use an external authorizer",
    });
  }
}

/**
 * Writes the check request so that it ends at `end`. Returns its start, or a negative number if it
 * does not fit.
 */
function writeCheck(
  provider: ExtAuthzProvider,
  check: Check,
  bytes: Uint8Array,
  end: number,
): number {
  if (provider.form === "http") {
    const text = `${httpCheckOf(check, provider, provider.host)}connection: close\r\n\r\n`;
    const { content = NO_BYTES } = check.body ?? {};
    bytes.set(content, end - content.length);
    return writeBefore(text, bytes, end - content.length);
  }
  const start = writeCheckRequest(check, bytes, PREFIX_BYTES, end);
  if (start < 0) return start;
  const length = end - start;
  writeWord(bytes, start - 4, length);
  bytes[start - PREFIX_BYTES] = 0;
  const head = unaryCallHead(provider, CHECK_PATH, length + PREFIX_BYTES, check.trace);
  return writeBefore(head, bytes, start - PREFIX_BYTES);
}

/** Writes a head so that it ends at `end`. Returns its start, which is negative if it does not fit. */
function writeBefore(head: string, bytes: Uint8Array, end: number): number {
  const text = bytesOf(head);
  const start = end - text.length;
  if (start >= 0) bytes.set(text, start);
  return start;
}

/** Returns the request's checks for policies that have ended and were not withdrawn, in their order. */
export function checksIn(state: FilterState): readonly ExtAuthzCheck[] {
  const checks = state.findAll(ExtAuthzCheck);
  return checks.length === 0
    ? checks
    : checks.filter((check) => !check.isWithdrawn && check.namespace === undefined);
}

/** Returns the responses of the providers that have allowed the request, by provider name. */
export function allowedIn(checks: readonly ExtAuthzCheck[]): Map<string, Allowed> {
  const allowed = new Map<string, Allowed>();
  for (const { result, provider } of checks)
    if (result.ok && result.value.is === "allowed") allowed.set(provider.name, result.value);
  return allowed;
}

export class ExtAuthzCheck implements Pause {
  readonly is = "paused";
  readonly phase = "plugins";
  readonly provider: ExtAuthzProvider;
  /** Set only for a route's filter. */
  readonly namespace: string | undefined;
  /** Their header edits count towards the same limit. */
  readonly #earlier: readonly ExtAuthzCheck[];
  #send: ((call: ProviderCall) => void) | undefined;
  readonly #isHead: boolean;
  readonly #extAuthz: ExtAuthzClient;
  #call: ProviderCall | undefined;
  #result: Result<CheckResult, string> | undefined;
  /**
   * True if the provider decided, but its decision cannot be applied. Fail-open does not cover that
   * case.
   */
  isUnenforceable = false;
  /**
   * True if the provider was removed or changed before it responded. The check then counts as never
   * made.
   */
  isWithdrawn = false;
  readonly #workload: string | undefined;

  /** `send` is the function that sends the check, or the result if no check can be sent. */
  constructor(
    about: {
      readonly provider: ExtAuthzProvider;
      readonly workload: string | undefined;
      readonly isHead: boolean;
      readonly earlier: readonly ExtAuthzCheck[];
    },
    send: Result<CheckResult, string> | ((call: ProviderCall) => void),
    extAuthz: ExtAuthzClient,
  ) {
    this.provider = about.provider;
    this.namespace = about.provider.namespace;
    this.#earlier = about.earlier;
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
    this.#send = undefined; // frees the request bytes
  }

  cancel(): void {
    if (this.#call === undefined) return;
    this.#call.cancel();
    this.#call = undefined;
    this.#extAuthz.onCheckDone(this.provider, this.#workload, this.#result !== undefined);
  }

  isOutdated(): boolean {
    if (this.#result === undefined && this.namespace === undefined)
      this.isWithdrawn = !this.#extAuthz.isCurrent(this.#workload, this.provider);
    return this.isWithdrawn;
  }

  /** The result. Read it only after the pause has ended. */
  get result(): Result<CheckResult, string> {
    return this.#result ?? err(`did not respond within ${this.provider.timeoutMs} ms`);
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
    if (editBytes([...allowedIn(this.#earlier).values(), result.value]) <= EDIT_BYTES_MAX)
      return result;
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
