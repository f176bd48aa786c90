// One request and its response: what was decided of it is carried out, and recorded at its end. A downstream connection borrows one
// for each request, and while it reads a request's head in pieces.
//
//   over -> delayed? -> trying (attempts.ts) -> responding -> over
import { assert } from "../../base/assert.ts";
import type { Stream } from "../../base/net/net.ts";
import { Deadline, type Due } from "../../base/timer-wheel.ts";
import { BodyReader } from "../../protocol/http1/body.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import { isIdempotent } from "../../resilience/retry.ts";
import { FAILURES, type Failure, withRetriesSpent } from "../upstream/failure.ts";
import type { Asker, HttpUpstream, Target } from "../upstream/http-upstream.ts";
import { type Requester, Tries } from "./attempts.ts";
import { CountedRequest } from "./counted-request.ts";
import { asksLogin, offersLogin } from "./ntlm-pinning.ts";
import type { HeldRequest } from "./paused-request.ts";
import { isFailed, RequestEntry } from "./request/access-record.ts";
import { BodyPace } from "./request/body-pace.ts";
import { type Answered, finishEdits, finishPlan } from "./request/field-values.ts";
import { GrpcCall } from "./request/grpc-call.ts";
import { type KeptView, keptView } from "./request/head-view.ts";
import { Place } from "./request/permit.ts";
import { lineOfBytes, lineOfHead, type RequestLine } from "./request/request-line.ts";
import type { RequestTrace } from "./request/request-trace.ts";
import {
  answerOf,
  delayOf,
  type ForwardPlan,
  fieldsOf,
  type LocalAnswer,
  withField,
} from "./request/traffic-plan.ts";
import type { RequestContext } from "./request-context.ts";
import { type Receiver, ResponseWriter } from "./response-writer.ts";
import { isAgreed, isSayable } from "./tunnel.ts";

const NEVER = Number.POSITIVE_INFINITY;
const UNAUTHORIZED = 401;

type State = "over" | "delayed" | "trying" | "responding";

/** The connection that an exchange serves. */
export interface Downstream extends Requester, Receiver {
  /** The request at hand was received whole. */
  readonly isRequestDone: boolean;
  /** The upstream does not keep up with the request. */
  pauseRequest(): void;
  resumeRequest(): void;
  /** The client cannot be understood: one answer, and no more is read. */
  refuse(failure: Failure): void;
  /** Nothing more will be sent for this request. */
  responseDone(): void;
  /** `up` answered 101 to `request` with the head in bytes[..headEnd). */
  becomeTunnel(
    request: KeptView,
    upstream: HttpUpstream,
    up: Stream,
    bytes: Uint8Array,
    headEnd: number,
    end: number,
  ): void;
  record(exchange: Exchange): void;
  recordMessages(exchange: Exchange): void;
  /** The exchange's deadline ran. */
  requestDue(): void;
  /** The request at hand cannot be completed: resets the connection, but not before earlier answers have arrived. */
  breakOff(): void;
}

export class Exchange implements Due, Asker {
  readonly #context: RequestContext;
  /** Moved only when something is due sooner, and left where it is between requests: it finds out when it runs. */
  readonly #deadline: Deadline;
  #served: Downstream | undefined;
  readonly tries: Tries;
  readonly response: ResponseWriter;
  readonly requestBody = new BodyReader();
  readonly pace: BodyPace;
  readonly grpc = new GrpcCall();
  state: State = "over";
  plan: ForwardPlan | undefined;
  /** The request waited, and is decided again. */
  held: HeldRequest | undefined;
  /** Kept for the access log, when it is on. */
  entry: RequestEntry | undefined;
  /** Set when the request fails, for the flight recorder. */
  line: RequestLine | undefined;
  /** Undefined: the request is not traced, or has ended. */
  trace: RequestTrace | undefined;
  /** The memory of `entry`, for the next request. */
  #spareEntry: RequestEntry | undefined;
  /** Kept if the request asks for a tunnel. */
  upgrade: KeptView | undefined;
  isHead = false;
  isIdempotent = false;
  /** Its connection to the app is its client's alone from now on. */
  isLogin = false;
  startMs = 0;
  requestBytes = 0;
  responseBytes = 0;
  status = 0;
  flags = "-";
  details = "via_upstream";
  /** Of a refusal. */
  decision: string | undefined;
  #holdsRequest = false;
  /** While the app works on it. */
  readonly #place = new Place();
  readonly #counted = new CountedRequest();
  /** When a head that came in pieces must be whole. */
  #headDueMs = NEVER;
  /** When the fault's delay is over; after it, when the route's timeout is. */
  #totalDueMs = NEVER;

  constructor(context: RequestContext) {
    this.#context = context;
    this.#deadline = new Deadline(context.deps.wheel, this);
    this.tries = new Tries(this, context);
    this.pace = new BodyPace(context.config.bodyTimeoutMs);
    this.response = new ResponseWriter(this, context);
  }

  // ---- whose it is

  serve(connection: Downstream): void {
    this.#served = connection;
  }

  /** Nobody's any more. What it knew of a request would keep a snapshot alive. */
  leave(): void {
    this.#served = undefined;
    this.#headDueMs = NEVER;
    this.pace.end();
    this.plan = undefined;
    this.held = undefined;
    this.entry = undefined;
    this.line = undefined;
    this.trace = undefined;
    this.upgrade = undefined;
    this.tries.target = undefined;
    this.response.clear();
  }

  /** Never to be used again. */
  discard(): void {
    this.#deadline.cancel();
  }

  get connection(): Downstream {
    const served = this.#served;
    assert(served !== undefined, "an exchange under way has a connection");
    return served;
  }

  get target(): Target | undefined {
    return this.tries.target;
  }

  // ---- the request

  /** Part of a head has come. */
  awaitHead(nowMs: number): void {
    if (this.#headDueMs !== NEVER) return;
    this.#headDueMs = nowMs + this.#context.config.headerTimeoutMs;
    this.arm(this.#headDueMs);
  }

  /** A new request, of which nothing is known yet. */
  reset(nowMs: number): void {
    this.#headDueMs = NEVER;
    this.startMs = nowMs;
    this.requestBytes = 0;
    this.responseBytes = 0;
    this.status = 0;
    this.flags = "-";
    this.details = "via_upstream";
    this.decision = undefined;
    this.entry = undefined;
    this.isHead = false;
    this.grpc.forget();
    this.tries.reset();
    this.response.reset();
  }

  /** `takesWeb`: see GrpcCall. */
  begin(head: RequestHead, takesWeb: boolean): void {
    this.isHead = head.isHead;
    this.isIdempotent = isIdempotent(head.method);
    this.isLogin = asksLogin(head);
    if (this.#context.deps.accessLog.isOn) {
      this.#spareEntry ??= new RequestEntry(head.dropped.length);
      this.entry = this.#spareEntry;
      this.entry.begin(head);
    }
    this.response.begin(head);
    this.requestBody.begin(head);
    this.grpc.begin(head, this.requestBody, takesWeb);
    // A stream of messages may be silent for as long as its caller likes.
    if (!this.requestBody.isDone && !this.grpc.isGrpc) {
      this.pace.begin(head.bodyKind, this.#context.recentMs, head.expectsContinue); // it may have waited since its start
    }
  }

  /** Answered here, without an upstream. `head`: the request's, if it could be read. */
  answer(answer: LocalAnswer, head?: RequestHead): void {
    if (answer.status >= 400 || answer.grpcStatus) this.line = head ? lineOfHead(head) : {};
    this.#ignoreRest();
    this.flags = answer.flag;
    this.details = answer.details;
    this.decision = answer.decision;
    this.#say(answer);
    this.connection.record(this);
    this.connection.responseDone();
  }

  #say(answer: LocalAnswer): void {
    const said = this.grpc.said(answer);
    this.status = said.status;
    this.responseBytes += this.response.sendAnswer(said);
  }

  /** Sends the head in bytes[..headEnd) and the body in [headEnd, stop) on their way; `plan` has a cluster. Nothing of use lies in
   *  [end, limit). */
  forward(
    plan: ForwardPlan,
    head: RequestHead,
    identityFields: Uint8Array,
    bytes: Uint8Array,
    headEnd: number,
    stop: number,
    end: number,
    limit: number,
  ): void {
    const { sender, headView } = this.#context;
    this.upgrade = head.isUpgrade ? keptView(headView, plan.changed) : undefined;
    const room = headEnd === end ? limit : 0;
    const { web } = this.grpc;
    const fields = web === undefined ? identityFields : web.fieldsWith(identityFields, head);
    const until = web?.isText === true ? headEnd : stop; // its body is written anew
    const cut = sender.placeRequest(head, fields, plan, bytes, headEnd, until, room, this.trace);
    if (cut < 0) {
      this.connection.refuse(FAILURES.head_too_long);
      return;
    }
    this.entry?.keepMadeId(sender.madeId);
    this.plan = plan;
    if (plan.version !== undefined) this.#counted.sent(plan.version, this.startMs);
    this.tries.steer(plan, head, this.connection.from);
    const delayMs = delayOf(plan, this.#context.deps.random);
    if (delayMs > 0) {
      this.state = "delayed";
      this.flags = "DI";
      this.#totalDueMs = this.startMs + delayMs;
    } else this.#try(plan);
    // It may be over by now, and may even have been given back.
    if (this.plan !== plan || this.state === "over") return;
    this.#send(sender.bytes, sender.start, sender.end);
    if (cut < stop) this.sendBody(bytes, cut, stop);
    if (this.plan !== plan) return;
    this.arm(Math.min(this.dueMs, this.#context.silentUntil(this.startMs)));
  }

  #try(plan: ForwardPlan): void {
    const dueMs = plan.timeoutMs === undefined ? NEVER : this.#context.nowMs() + plan.timeoutMs;
    this.#totalDueMs = Math.min(dueMs, this.startMs + this.grpc.timeoutMs);
    this.state = "trying";
    if (plan.cluster?.claimRequest() !== true) {
      this.fail(FAILURES.overflow);
      return;
    }
    this.#holdsRequest = true;
    if (plan.share !== undefined)
      this.#place.take(plan.share, this.connection.isRequestDone, this.#context.nowMs());
    this.tries.attempt();
  }

  /** Further bytes of the request's body, which requestBody has scanned. */
  sendBody(bytes: Uint8Array, start: number, end: number): void {
    const { web } = this.grpc;
    if (web?.isText !== true) {
      this.#send(bytes, start, end);
      return;
    }
    const content = web.takeRequest(this.requestBody.isDone);
    if (content === undefined) this.giveUp(FAILURES.no_base64);
    else this.#send(content, 0, content.length);
  }

  #send(bytes: Uint8Array, start: number, end: number): void {
    this.requestBytes += end - start;
    const copies = this.plan?.copies;
    if (copies !== undefined) for (const copy of copies) copy.add(bytes, start, end);
    const isTaken = this.tries.send(bytes, start, end);
    this.#tellMessages();
    if (this.requestBody.isDone) {
      this.pace.end();
      if (this.plan?.share !== undefined) this.#place.came(this.#context.recentMs);
    } else if (!isTaken) this.pace.rest();
    else this.arm(this.pace.dueMs);
    if (!isTaken) this.connection.pauseRequest();
  }

  resumeRequest(): void {
    this.pace.resume(this.#context.nowMs());
    this.arm(this.pace.dueMs);
    this.connection.resumeRequest();
  }

  /** To the last byte. Before that the connection is nobody else's: its server would read another's request as the rest of this
   *  one's body. */
  get isRequestSent(): boolean {
    return this.connection.isRequestDone && this.tries.isSent;
  }

  // ---- the response

  /** A 1xx, whose head is the thread's response head. */
  forwardInterim(bytes: Uint8Array, headEnd: number): void {
    const head = this.#context.responseHead;
    if (head.status === 100) {
      this.pace.continued(this.#context.nowMs());
      this.arm(this.pace.dueMs);
    }
    if (!this.response.sendInterim(head, bytes, headEnd)) this.upstreamNonsense();
  }

  /** Sends the final head and what came with its body; `isReusable`: that is the whole response, and nothing came behind it.
   *  False: the response was not wanted, a retry is under way. */
  forwardResponse(
    bytes: Uint8Array,
    headEnd: number,
    stop: number,
    limit: number,
    isReusable: boolean,
  ): boolean {
    const head = this.#context.responseHead;
    this.grpc.answered(head);
    if (head.status === UNAUTHORIZED && offersLogin(head)) this.isLogin = true;
    if (this.upgrade !== undefined && !isSayable(head.status, this.connection.from.awaitsAccept)) {
      this.upstreamNonsense();
      return false;
    }
    if (this.tries.again(head.status, isReusable)) return false;
    if (this.entry !== undefined) {
      this.entry.answeredMs = this.#context.recentMs;
      if (this.#context.deps.accessLog.readsResponses) this.entry.keepResponse(head);
    }
    const { newCookie } = this.tries;
    const planned = this.plan?.response;
    const given = planned?.late ? finishPlan(planned, head, this.#answered(head.status)) : planned;
    const plan = newCookie === undefined ? given : withField(given, newCookie);
    const { web } = this.grpc;
    const sent =
      web?.isTranslated === true
        ? this.response.sendHead(head, web.responsePlan(head, plan), bytes, headEnd, headEnd, 0)
        : this.response.sendHead(head, plan, bytes, headEnd, stop, limit);
    if (sent < 0) {
      this.upstreamNonsense();
      return false;
    }
    this.tries.answered(head.status);
    if (this.plan?.share !== undefined) this.#place.answered();
    if (this.plan?.version !== undefined) this.#counted.answered(this.#context.recentMs);
    this.state = "responding";
    this.pace.end();
    this.status = head.status;
    this.responseBytes += sent;
    if (web?.isTranslated === true) this.#sayAnew(web.takeResponse());
    this.#tellMessages();
    return true;
  }

  /** Of an answer whose body is written anew. */
  #sayAnew(bytes: Uint8Array): void {
    this.responseBytes += bytes.length;
    if (bytes.length > 0) this.response.sendBody(bytes, 0, bytes.length);
  }

  #answered(status: number): Answered {
    const { flags, details, tries } = this;
    const afterMs = this.#context.nowMs() - this.startMs;
    const upstream = this.target?.endpoint.id;
    return { status, flags, details, afterMs, attempts: tries.attempts, upstream };
  }

  forwardBody(bytes: Uint8Array, start: number, end: number): void {
    this.#tellMessages();
    const { web } = this.grpc;
    if (web?.isTranslated === true) {
      this.#sayAnew(web.takeResponse());
      return;
    }
    this.responseBytes += end - start;
    this.response.sendBody(bytes, start, end);
  }

  /** While the call lasts: a stream may last for days. */
  #tellMessages(): void {
    if (this.grpc.isGrpc && this.target !== undefined) this.#served?.recordMessages(this);
  }

  responseDone(isReusable: boolean): void {
    const { web } = this.grpc;
    if (web?.isTranslated === true) this.#sayAnew(web.takeEnd());
    this.tries.drop(isReusable && this.isRequestSent, true);
    this.#finish();
    this.connection.responseDone();
  }

  upstreamNonsense(): void {
    this.tries.reportLoss();
    this.tries.drop();
    if (this.state === "responding") this.cut();
    else this.fail(FAILURES.upstream_nonsense);
  }

  /** The upstream agreed to another protocol: from here on bytes are only carried. */
  switchProtocols(upstream: HttpUpstream, bytes: Uint8Array, headEnd: number, end: number): void {
    const { upgrade } = this;
    const { awaitsAccept } = this.connection.from;
    const mayBe = upgrade && isAgreed(this.#context.responseHead, upgrade, awaitsAccept);
    // Before the request is whole its rest would be lost, or be read as the new protocol's beginning.
    if (upgrade === undefined || !mayBe || !this.isRequestSent) {
      this.upstreamNonsense();
      return;
    }
    this.status = 101;
    this.state = "responding";
    this.tries.handOver();
    const stream = upstream.detach();
    this.#finish();
    this.connection.becomeTunnel(upgrade, upstream, stream, bytes, headEnd, end);
  }

  pauseResponse(): void {
    this.tries.pauseResponse();
  }

  resumeResponse(): void {
    this.tries.resumeResponse();
  }

  // ---- time

  /** The next moment at which something is overdue; silence is the connection's matter. */
  get dueMs(): number {
    return Math.min(
      this.#headDueMs,
      this.#totalDueMs,
      this.tries.dueMs,
      this.pace.dueMs,
      this.plan?.share === undefined ? NEVER : this.#place.dueMs,
    );
  }

  /** Something is due then; moves the deadline only if it is set for later. */
  arm(dueMs: number): void {
    if (dueMs < this.#deadline.atMs) this.#deadline.set(dueMs);
  }

  armNext(): void {
    if (this.state !== "over") this.arm(this.dueMs);
  }

  onDue(): void {
    this.#served?.requestDue();
  }

  /** Does what is due and leaves the rest. */
  runDue(nowMs: number): void {
    if (this.state === "over") return;
    if (nowMs >= this.#place.dueMs) this.#place.giveBack();
    if (nowMs >= this.pace.dueMs) this.giveUp(FAILURES.body_timeout);
    else if (nowMs < this.#totalDueMs) this.tries.runDue(nowMs);
    else if (this.state === "delayed" && this.plan !== undefined) {
      this.#try(this.plan);
      this.armNext();
    } else {
      this.tries.reportLoss();
      this.giveUp(FAILURES.request_timeout);
    }
  }

  /** Answered with `failure`, or cut under its flag when an answer has begun. */
  giveUp(failure: Failure): void {
    this.tries.drop();
    if (this.state === "responding") this.cut(failure.flag);
    else this.fail(failure);
  }

  // ---- ends

  fail(failure: Failure): void {
    // Within forward(), the head is still in the sender, and the answer may overwrite it.
    const { sender } = this.#context;
    if (this.state === "trying" && this.requestBytes === 0)
      this.line = lineOfBytes(sender.bytes, sender.start, sender.end);
    const isSpent = this.tries.areSpent && failure.side !== "downstream";
    this.flags = isSpent ? withRetriesSpent(failure.flag) : failure.flag;
    this.details = failure.details;
    const edits = finishEdits(this.plan?.responseEdits ?? [], this.#answered(failure.status));
    this.#say(answerOf(failure, fieldsOf(edits)));
    this.#finish();
    this.connection.responseDone();
  }

  /** Part of the response is out: a cut connection is the only honest end. */
  cut(flag: string = FAILURES.upstream_cut.flag): void {
    this.flags = flag;
    this.details = FAILURES.upstream_cut.details;
    this.#finish();
    this.connection.breakOff();
  }

  /** A lower bound of the bytes of this answer that the client's stream took. HTTP/1.0 gets fewer than responseBytes counts: no chunks. */
  get writtenBytesMin(): number {
    const { speaksOld, unsentBytes } = this.response;
    return speaksOld ? 0 : Math.max(0, this.responseBytes - unsentBytes);
  }

  /** The client is gone: nobody to answer. `isUndecided`: it waited for a decision. */
  abandon(isUndecided = false): void {
    if (this.state === "over" && !isUndecided) return;
    this.tries.drop();
    this.flags = FAILURES.downstream_gone.flag;
    this.details = FAILURES.downstream_gone.details;
    this.#finish();
  }

  /** Of the request: it may be endless, and nothing takes it any more. */
  #ignoreRest(): void {
    this.pace.end();
    this.requestBody.watcher = undefined;
  }

  #finish(): void {
    this.state = "over";
    this.#totalDueMs = NEVER;
    this.#ignoreRest();
    if (isFailed(this)) this.line ??= this.tries.readLine();
    this.tries.end();
    if (this.#holdsRequest) this.plan?.cluster?.releaseRequest();
    this.#holdsRequest = false;
    if (this.plan?.share !== undefined) this.#place.leave();
    if (this.plan?.copies !== undefined && !this.connection.isRequestDone)
      for (const copy of this.plan.copies) copy.abort();
    if (this.plan?.version !== undefined) this.#counted.ended(this, this.#context.recentMs);
    this.#tellMessages();
    this.connection.record(this);
  }
}
