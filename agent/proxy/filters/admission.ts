// What stands between a caller and a local workload's app. agent/proxy/filters/chain.ts says in which order.
import { networkOf } from "../../base/net/ip-text.ts";
import type { Denial } from "../../observe/logs/denial-log.ts";
import type { Asked, ReachedPort } from "../../policy/authz/attributes.ts";
import { authorizeRequest, isAskedAbout, isOpen, isWatched } from "../../policy/authz/authorize.ts";
import { clientAddress } from "../../policy/authz/client-address.ts";
import type { Authority } from "../../policy/ext-authz-provider.ts";
import type { Caller, RequestView } from "../../policy/request-view.ts";
import type { HeaderField } from "../../policy/routing.ts";
import { type Field, fieldsOf } from "../../protocol/ext-authz/check.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import { traceFieldsOf } from "../../protocol/trace-headers.ts";
import type { Share } from "../../resilience/fair-shares.ts";
import {
  arrivesUnproven,
  byPeerAuthentication,
  deniedAt,
  type Inbound,
} from "../context/arrival.ts";
import {
  CLIENT_CERTIFICATE,
  callerFields,
  clientOf,
  isGateway,
} from "../context/identity-headers.ts";
import type { Plane } from "../context/proxy-context.ts";
import type { Held } from "../http/paused-request.ts";
import { DECISION_FIELD, withDecision } from "../http/request/denial.ts";
import { answerOf, type LocalAnswer } from "../http/request/traffic-plan.ts";
import { FAILURES } from "../upstream/failure.ts";
import type { AdmissionSteps } from "./chain.ts";
import { hadTurn, noTurn, turnOf } from "./concurrency-limit.ts";
import { bodyFor, WantedBody } from "./ext-authz/body.ts";
import { allowedIn, type OutsideQuestion, questionIn, wasAsked } from "./ext-authz/client.ts";
import { amendedFields, amendedTarget, amendedView, asRead } from "./ext-authz/mutations.ts";
import { type EndUsers, refusalOf } from "./jwt.ts";
import { RateLimiter } from "./rate-limit.ts";

/** Undefined, as it is for most: nothing to ask. */
export function limiterOf(plane: Plane, { view, at, workload }: Inbound): RateLimiter | undefined {
  const { rateLimits } = workload;
  if (rateLimits === undefined) return undefined;
  return view.limiter(at.workload, () => new RateLimiter(rateLimits, plane.deps));
}

/** Clients of one proxy whose shares are remembered. */
const CLIENTS_MAX = 1_024;

/** Of one caller to one port, by one snapshot. */
export class Admission implements AdmissionSteps {
  readonly #plane: Plane;
  readonly #inbound: Inbound;
  readonly #caller: Caller;
  /** What tells the client of the request at hand from others that share some room. */
  #callerKey: string;
  /** Trusted proxies name the clients. Members of the mesh are counted by identity, because each of them could write any address. */
  readonly #isProxied: boolean;
  readonly #reached: ReachedPort;
  readonly #limiter: RateLimiter | undefined;
  /** Of an app whose capacity is divided among its callers: that of the request at hand. */
  share: Share | undefined;
  /** By client. A request that waits is in one, and later ones of its client queue behind it. */
  readonly #shares = new Map<string, Share>();
  readonly #isUnproven: boolean;
  /** Of all callers. Undefined: no rule looks for tokens. */
  readonly #allUsers: EndUsers | undefined;
  /** By the rules that hold for the request at hand. */
  #users: EndUsers | undefined;

  constructor(plane: Plane, inbound: Inbound, caller: Caller) {
    this.#plane = plane;
    this.#inbound = inbound;
    this.#caller = caller;
    this.#callerKey = caller.identity ?? networkOf(caller.address);
    this.#reached = inbound.reached;
    this.#limiter = limiterOf(plane, inbound);
    this.share = this.#shareOf(this.#callerKey);
    this.#isProxied =
      inbound.reached.trustedProxies !== undefined &&
      (caller.identity === undefined || isGateway(inbound, caller));
    this.#isUnproven = arrivesUnproven(caller, inbound.at.port);
    this.#allUsers = plane.endUsers.of(inbound.workload.tokenRules);
  }

  #shareOf(key: string): Share | undefined {
    const { concurrencyLimit } = this.#inbound.workload;
    if (concurrencyLimit === undefined) return undefined;
    const known = this.#shares.get(key);
    if (known !== undefined) return known;
    const share = this.#plane.shares.of(concurrencyLimit, this.#caller, key);
    if (this.#shares.size >= CLIENTS_MAX) this.#shares.clear();
    this.#shares.set(key, share);
    return share;
  }

  /** Network of the client that trusted proxies name for the request at hand. */
  get client(): string | undefined {
    return this.#isProxied ? this.#callerKey : undefined;
  }

  #meetClient(request: RequestView): void {
    if (!this.#isProxied) return;
    const asked = { caller: this.#caller, destination: this.#reached, request };
    this.#callerKey = networkOf(clientAddress(asked));
    this.share = this.#shareOf(this.#callerKey);
  }

  authenticate(request: RequestView, held: Held | undefined): LocalAnswer | Held | undefined {
    const { headView } = this.#plane;
    this.#meetClient(request);
    // A tunnel keeps the user that it began with.
    if (request === headView) headView.know(undefined, undefined);
    if (this.#isUnproven)
      return this.#denied(answerOf(FAILURES.denied), byPeerAuthentication(this.#inbound), request);
    this.#users = this.#allUsers?.for(this.#reached, request.authority);
    if (this.#users === undefined || request !== headView) return undefined;
    const wallMs = this.#plane.deps.clock.wallMs();
    const found = this.#users.admit(headView, wallMs, held, this.#callerKey);
    if (found?.is !== "refused") return found;
    const why = { cause: "authentication", by: found.reason } as const;
    return this.#denied(refusalOf(found, headView), why, request);
  }

  /** The request goes on to the app: without its tokens, unless they are to be forwarded. */
  release(head: RequestHead): void {
    this.#users?.cutTokens(head, this.#plane.deps.clock.wallMs());
  }

  askOutside(request: RequestView, held: Held | undefined): LocalAnswer | Held | undefined {
    const { outside } = this.#inbound.workload.authorization;
    if (outside === undefined) return undefined;
    const answered = questionIn(held);
    // The policy that asked may be gone since.
    const isWanted = outside.some(({ authority }) => authority.name === answered?.authority.name);
    const stopped =
      answered && isWanted ? this.#judge(answered, request, answered === held) : undefined;
    if (stopped !== undefined) return stopped;
    for (const rules of outside) {
      const { authority } = rules;
      if (wasAsked(authority, held)) continue;
      const seen = amendedView(request, allowedIn(held, authority.name));
      const asked = this.#askedAbout(seen);
      if (!isAskedAbout(rules, asked)) continue;
      return this.#wantBody(authority, request, held) ?? this.#ask(authority, held);
    }
    return undefined;
  }

  /** Undefined: the authority can be asked. */
  #wantBody(
    authority: Authority,
    request: RequestView,
    held: Held | undefined,
  ): LocalAnswer | Held | undefined {
    const { context } = this.#plane;
    const { bodyKind, contentLength } = context.requestHead;
    if (authority.body === undefined || bodyKind === "none") return undefined;
    const { bytesMax, allowsPartial } = authority.body;
    const wanted = bodyFor(authority, held);
    if (!allowsPartial && (wanted?.state === "longer" || contentLength > bytesMax)) {
      const by = `outside_too_long ${authority.name}`;
      return this.#denied(
        answerOf(FAILURES.outside_too_long),
        { cause: "connection", by },
        request,
      );
    }
    if (wanted === undefined) return new WantedBody(authority, context.requestHead, held);
    if (wanted.state === "overflow") return answerOf(FAILURES.too_many_held);
    return wanted.state === "coming" ? answerOf(FAILURES.body_timeout) : undefined;
  }

  #ask(authority: Authority, held: Held | undefined): OutsideQuestion {
    const wanted = bodyFor(authority, held);
    const { outside, context, deps } = this.#plane;
    const { at, workload } = this.#inbound;
    const head = context.requestHead;
    const target = this.#users?.targetWithoutTokens(head, deps.clock.wallMs()) ?? head.target;
    const check = {
      head,
      target: amendedTarget(target, allowedIn(held, authority.name)),
      fields: this.#fieldsShownTo(authority, held),
      source: { address: this.#caller.address, port: 0, identity: this.#caller.identity },
      destination: { ...this.#reached, identity: workload.identity },
      wallMs: deps.clock.wallMs(),
      trace: workload.telemetry?.tracing && traceFieldsOf(head),
      // Absent where the request has none, as Envoy has it.
      body: wanted && {
        content: wanted.content,
        isPartial: wanted.state === "longer",
        isRaw: authority.body?.isRaw === true,
      },
    };
    const before = wanted === undefined ? held : wanted.before; // the body is not kept any longer
    return outside.ask(authority, check, at.workload, before);
  }

  /** What the app would get if nobody else were asked. */
  #fieldsShownTo({ name }: Authority, held: Held | undefined): readonly Field[] {
    const { head, added } = this.#plane.headView;
    const isForwarded = head.find("x-forwarded-for") >= 0;
    // At a port of the agent's own; callerFields() has that of an app's client.
    const certificate =
      this.#inbound.at.port.endsTls === undefined ? this.#inbound.certificate : undefined;
    const client = clientOf(this.#inbound, this.#caller, head);
    const own: HeaderField[] = [
      ...callerFields(this.#inbound, this.#caller, isForwarded, client),
      ...(certificate === undefined ? [] : [[CLIENT_CERTIFICATE, certificate] as const]),
    ];
    const fields = [...fieldsOf(head), ...[...own, ...(added?.fields ?? [])].map(asRead)];
    return amendedFields(fields, allowedIn(held, name));
  }

  /** Undefined: it let the request pass, or has failed and fails open. `isNew`: the request has not waited for anything else since. */
  #judge(
    { authority, answer, isUndoable }: OutsideQuestion,
    request: RequestView,
    isNew: boolean,
  ): LocalAnswer | undefined {
    if (isNew) this.#plane.outside.tell(authority, answer);
    if (!answer.ok) {
      if (authority.failsOpen && !isUndoable) return undefined;
      const failed = { ...answerOf(FAILURES.outside_failed), status: authority.statusOnError };
      return this.#denied(
        failed,
        { cause: "connection", by: `outside_failed ${authority.name}` },
        request,
      );
    }
    if (answer.value.is === "allowed") return undefined;
    const { status, body, fields } = answer.value;
    const why = { cause: "connection", by: `outside_denied ${authority.name}` } as const;
    const decision = this.#note(why, request);
    const denied = { ...answerOf(FAILURES.outside_denied), status, body, decision };
    return { ...denied, fields: [...fields, [DECISION_FIELD, decision]] };
  }

  changed(request: RequestView, held: Held): RequestView {
    return amendedView(request, allowedIn(held));
  }

  watch(request: RequestView, held: Held | undefined): void {
    const { workload } = this.#inbound;
    if (!isWatched(workload.authorization) || hadTurn(held)) return;
    this.#plane.policyLog.note(workload, this.#askedAbout(request));
  }

  watchTunnel(request: RequestView): void {
    this.#plane.policyLog.noteTunnel(this.#inbound.workload, this.#askedAbout(request));
  }

  authorize(request: RequestView): LocalAnswer | undefined {
    const { workload, serverName } = this.#inbound;
    const { authorization } = workload;
    if (isOpen(authorization)) return undefined;
    const verdict = authorizeRequest(
      authorization,
      this.#caller,
      this.#reached,
      request,
      serverName,
    );
    if (verdict.allowed) return undefined;
    const { policy, reason } = verdict;
    const labels = {
      workload: `${workload.namespace}/${workload.name}`,
      port: `${this.#reached.port}`,
    };
    this.#plane.deps.metrics.counter("ironmesh_requests_denied_total", labels).add();
    return this.#denied(deniedBy(policy, reason), { cause: "authorization", by: policy }, request);
  }

  limit(request: RequestView, held: Held | undefined): LocalAnswer | Held | undefined {
    // Who waits for his turn was counted when he came.
    const refusal = hadTurn(held) ? undefined : this.#rateLimited(request);
    return refusal ?? (this.share && this.#queue(this.share, request, held));
  }

  #queue(
    share: Share,
    request: RequestView,
    held: Held | undefined,
  ): LocalAnswer | Held | undefined {
    const turn = turnOf(share, request, held);
    if (turn !== "refused") return turn;
    const by = this.#inbound.workload.concurrencyLimit?.name ?? "";
    this.#plane.deps.metrics.counter("ironmesh_concurrency_limited_total", { limit: by }).add();
    return this.#denied(noTurn(share, by), { cause: "concurrency", by }, request);
  }

  #rateLimited(request: RequestView): LocalAnswer | undefined {
    const limiter = this.#limiter;
    if (limiter === undefined) return undefined;
    const { recentMs } = this.#plane.context;
    const refusal = limiter.refusalOf(this.#caller, this.#reached, request, recentMs);
    return (
      refusal && this.#denied(refusal, { cause: "rate_limit", by: limiter.refusedBy }, request)
    );
  }

  #denied(
    answer: LocalAnswer,
    why: Pick<Denial, "cause" | "by">,
    request: RequestView,
  ): LocalAnswer {
    return withDecision(answer, this.#note(why, request));
  }

  #askedAbout(request: RequestView): Asked & { readonly request: RequestView } {
    const { serverName } = this.#inbound;
    return { caller: this.#caller, destination: this.#reached, request, serverName };
  }

  #note(why: Pick<Denial, "cause" | "by">, request: RequestView): string {
    const { serverName } = this.#inbound;
    const about = { ...deniedAt(this.#inbound), caller: this.#caller, request, serverName };
    return this.#plane.deps.decisions.note({ ...why, ...about });
  }
}

function deniedBy(policy: string, reason: string): LocalAnswer {
  return {
    ...answerOf(FAILURES.denied, [["x-ironmesh-policy", policy]]),
    details: `rbac_access_denied_matched_policy[${policy}]`,
    body: `${FAILURES.denied.body} (${policy}: ${reason})\n`,
  };
}
