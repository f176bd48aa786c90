// Requests at a gateway: admitted by the policies of its workload, and then led on by the VirtualServices that are bound to it.
// agent/proxy/filters/chain.ts says in which order.
import type { Stream } from "../../base/net/net.ts";
import type { RequestFamily } from "../../observe/metrics/request-metrics.ts";
import { reachedPort } from "../../policy/authz/clauses.ts";
import { clientAddress } from "../../policy/authz/client-address.ts";
import {
  type GatewayHttp,
  type GatewayTlsServer,
  tlsServerFor,
} from "../../policy/gateway-ports.ts";
import { fieldBytes } from "../../policy/jwt/token-output.ts";
import { virtualHostsOf } from "../../policy/lookup/gateway-hosts.ts";
import { bareHost } from "../../policy/match/hosts.ts";
import type { Caller, RequestView } from "../../policy/request-view.ts";
import type { HeaderField, HttpRoute } from "../../policy/routing.ts";
import type { Tracing } from "../../policy/telemetry.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import {
  type GatewayFacts,
  gatewayFacts,
  inboundOf,
  type Served,
  servedNow,
} from "../context/gateway-listener.ts";
import { CLIENT_CERTIFICATE, fitted } from "../context/identity-headers.ts";
import type { MeshView } from "../context/mesh-view.ts";
import { OutboundFamilies } from "../context/outbound-metrics.ts";
import type { Plane } from "../context/proxy-context.ts";
import { Admission } from "../filters/admission.ts";
import { admit, lead, mayStay } from "../filters/chain.ts";
import { allowedIn } from "../filters/ext-authz/client.ts";
import { amend } from "../filters/ext-authz/mutations.ts";
import { DelayedAnswer } from "../filters/fault-delay.ts";
import { RouteSteps } from "../filters/routing.ts";
import type { Exchange } from "../http/exchange.ts";
import type { HttpRole } from "../http/handler.ts";
import type { Held } from "../http/paused-request.ts";
import type { Peers } from "../http/request/access-record.ts";
import { SCHEME_NAME, takesScheme } from "../http/request/scheme-field.ts";
import { answerOf, type ForwardPlan, type LocalAnswer } from "../http/request/traffic-plan.ts";
import { FAILURES, type Failure } from "../upstream/failure.ts";
import { answerChallenge } from "./acme-challenge.ts";
import { dropForged } from "./sanitize-headers.ts";

/** Unless a Telemetry sets `outsideTracesPerSecond`. */
const OUTSIDE_TRACES_PER_SECOND = 100;

export class GatewayRole implements HttpRole {
  readonly #plane: Plane;
  readonly #caller: Caller;
  #seen: MeshView;
  /** Undefined: the port was a gateway's when the connection began, and is not any more. */
  #served: Served | undefined;
  #admission: Admission | undefined;
  #routing: GatewayRouting | undefined;
  #families: OutboundFamilies;
  /** Other clients of the same proxy share this role. */
  client: string | undefined;

  /** Fields of requests that bring none of them: all of a connection's are alike. `member`: by TLS, for an agent. */
  readonly #usual: { member?: Uint8Array; http?: Uint8Array; https?: Uint8Array } = {};
  readonly #isByTls: boolean;
  readonly #isHttp2: boolean;
  #http2: GatewayRole | undefined;

  constructor(plane: Plane, served: Served, caller: Caller, isHttp2 = false) {
    this.#isHttp2 = isHttp2;
    this.#plane = plane;
    this.#caller = caller;
    this.#seen = served.view;
    this.#families = new OutboundFamilies(plane, served.client.party);
    this.#isByTls = served.came.tls !== undefined;
    this.#take(served);
  }

  #take(served: Served | undefined): void {
    this.#served = served;
    const inbound = served && inboundOf(served);
    this.#admission = inbound && new Admission(this.#plane, inbound, this.#caller);
    const serves = served?.serves;
    this.#routing =
      served !== undefined && serves?.is === "http"
        ? new GatewayRouting(this.#plane, served, serves, this.#caller, this.#isHttp2)
        : undefined;
    if (served !== undefined)
      this.#families = new OutboundFamilies(this.#plane, served.client.party);
  }

  get forHttp2(): HttpRole {
    if (this.#served === undefined) return this;
    this.#http2 ??= new GatewayRole(this.#plane, this.#served, this.#caller, true);
    return this.#http2;
  }

  decide(
    head: RequestHead,
    held: Held | undefined,
    from: Stream,
  ): ForwardPlan | LocalAnswer | Held {
    this.renew();
    this.client = undefined;
    if (this.#caller.identity === undefined && this.#served !== undefined)
      this.#plane.context.traceGate?.limit(
        this.tracing,
        this.#served.client.identity,
        head,
        OUTSIDE_TRACES_PER_SECOND,
      );
    if (held instanceof DelayedAnswer) return held.answer;
    const { headView, deps } = this.#plane;
    if (!this.#isByTls && deps.challengeAnswer !== undefined) {
      const answer = answerChallenge(head, deps.challengeAnswer);
      if (answer !== undefined) return answer;
    }
    const admission = this.#admission;
    const routing = this.#routing;
    if (admission === undefined || routing === undefined) return answerOf(this.#gone);
    head.scheme = this.#schemeOf(head);
    head.drop(SCHEME_NAME); // fieldsFor() says it anew
    if (this.#caller.identity === undefined) dropForged(head);
    const stopped = admit(admission, headView, held);
    this.client = admission.client;
    if (stopped !== undefined) return stopped;
    routing.request = held === undefined ? headView : admission.changed(headView, held);
    const plan = lead(routing, head, held, from);
    admission.release(head);
    if (plan.is !== "forward") return plan;
    const amended = held === undefined ? plan : amend(plan, allowedIn(held), head);
    return admission.share === undefined ? amended : { ...amended, share: admission.share };
  }

  /** A trusted proxy has ended the client's TLS, or the agent of a member knows of one, and says so. */
  #schemeOf(head: RequestHead): RequestHead["scheme"] {
    const forwarded = this.#isBehindProxies ? head.joined("x-forwarded-proto") : undefined;
    const isHeard = this.#isBehindProxies || this.#caller.identity !== undefined;
    const told = forwarded ?? (isHeard ? head.joined(SCHEME_NAME) : undefined);
    const isHttps = told === undefined ? this.#isByTls : told.toLowerCase() === "https";
    return isHttps ? "https" : "http";
  }

  get #isBehindProxies(): boolean {
    return this.#served?.gateway.at.trustedProxies !== undefined;
  }

  /** Where the client came from, behind what it said itself: apps and later hops count from the end. */
  fieldsFor(head: RequestHead, plan: ForwardPlan): Uint8Array {
    const { certificate } = this.#served?.came.tls ?? {};
    const isUsual =
      plan.request.drops.length === 0 &&
      certificate === undefined &&
      !this.#isBehindProxies &&
      this.#plane.headView.added === undefined &&
      head.find("x-forwarded-for") < 0;
    if (!isUsual) return this.#fieldsOf(head, plan, certificate);
    head.drop("x-forwarded-proto");
    const key = head.scheme === "https" && takesScheme(plan) ? "member" : head.scheme;
    this.#usual[key] ??= this.#fieldsOf(head, plan, certificate);
    return this.#usual[key];
  }

  #fieldsOf(head: RequestHead, plan: ForwardPlan, certificate: string | undefined): Uint8Array {
    const { drops, tail } = plan.request;
    const before = head.joined("x-forwarded-for");
    if (before !== undefined) head.drop("x-forwarded-for");
    const from = before === undefined ? "" : `${before},`;
    const fields: HeaderField[] = [["x-forwarded-for", `${from}${this.#caller.address}`]];
    if (head.scheme === "https" && takesScheme(plan)) fields.push([SCHEME_NAME, "https"]);
    if (!this.#isBehindProxies || head.find("x-forwarded-proto") < 0) {
      head.drop("x-forwarded-proto");
      fields.push(["x-forwarded-proto", head.scheme]);
    }
    const { added } = this.#plane.headView;
    if (certificate !== undefined) {
      const others = from.length + tail.length + (added?.bytes.length ?? 0);
      fields.push([CLIENT_CERTIFICATE, fitted(certificate, others)]);
    }
    const all = added === undefined ? fields : [...fields, ...added.fields];
    return fieldBytes(drops.length === 0 ? all : all.filter(([name]) => !drops.includes(name)));
  }

  /** Its client may find what it wants on a new connection. */
  get #gone(): Failure {
    return this.#isByTls ? FAILURES.misdirected : FAILURES.no_route;
  }

  get tracing(): Tracing | undefined {
    return this.#served?.client.telemetry?.tracing?.client;
  }

  get takesGrpcWeb(): boolean {
    const serves = this.#served?.serves;
    return serves?.is === "http" && serves.takesGrpcWeb === true;
  }

  mayStay(request: RequestView): boolean {
    this.renew();
    return this.#admission !== undefined && mayStay(this.#admission, request);
  }

  tunnelFacts(): { readonly gateway: GatewayFacts } | undefined {
    return this.#served && { gateway: gatewayFacts(this.#served) };
  }

  get isOver(): boolean {
    return this.#served === undefined;
  }

  renew(): void {
    const { view } = this.#plane;
    if (view === undefined || view === this.#seen) return;
    this.#seen = view;
    this.#take(this.#served && servedNow(view, this.#served));
  }

  familyOf(exchange: Exchange): RequestFamily {
    return this.#families.of(exchange, undefined);
  }

  peersOf(downstream: Stream): Peers {
    return peersAt(this.#served, this.#caller, downstream);
  }
}

const peersAt = (served: Served | undefined, caller: Caller, downstream: Stream): Peers => {
  const { appAddress = "", appPort = 0 } = served?.gateway.at ?? {};
  return {
    downstreamAddress: `${downstream.peerAddress}:${downstream.peerPort}`,
    downstreamIdentity: caller.identity,
    localAddress: `${appAddress}:${appPort}`,
    serverName: served?.came.tls?.serverName,
    certificate: served?.came.tls?.certificate ?? (caller.identity && `URI=${caller.identity}`),
  };
};

const HTTPS: HttpRoute = {
  name: "https-redirect",
  matches: [],
  headers: {
    request: { set: [], add: [], remove: [] },
    response: { set: [], add: [], remove: [] },
  },
  action: { is: "redirect", status: 301, scheme: "https" },
};

/** By the Host that the client asked for. */
class GatewayRouting extends RouteSteps {
  /** The request at hand, as admission left it. */
  request: RequestView;
  readonly #caller: Caller;
  readonly #hosts: ReturnType<typeof virtualHostsOf>;
  readonly #served: Served;
  /** Some server of the port does not take its clients as this one does. */
  readonly #isGuarded: boolean;

  constructor(plane: Plane, served: Served, http: GatewayHttp, caller: Caller, isHttp2: boolean) {
    super(plane, served.client, isHttp2);
    const port = served.gateway.serves;
    this.#caller = caller;
    this.request = plane.headView;
    this.#served = served;
    this.#hosts = virtualHostsOf(http);
    this.#isGuarded = port.is === "tls" && port.servers.some((one) => !this.#takesAlike(one));
  }

  peersOf(from: Stream): Peers {
    return peersAt(this.#served, this.#caller, from);
  }

  protected override clientOf(from: Stream): string {
    const address = this.#address;
    return address === from.peerAddress ? super.clientOf(from) : `${address}:0`;
  }

  /** Of the client, as trusted proxies say. */
  get #address(): string {
    return clientAddress({
      caller: this.#caller,
      destination: reachedPort(this.#served.gateway.at),
      request: this.request,
    });
  }

  /** Clients of one proxy are told apart where their address chooses the endpoint. */
  override balance(
    route: HttpRoute,
    head: RequestHead,
    from: Stream,
  ): ForwardPlan | LocalAnswer | Held {
    const plan = super.balance(route, head, from);
    const isProxied = this.#served.gateway.at.trustedProxies !== undefined;
    if (!isProxied || plan.is !== "forward" || plan.cluster?.view.hashKey === undefined)
      return plan;
    return { ...plan, source: this.#address };
  }

  /** It asks the same certificates of its clients, and reads their requests. */
  #takesAlike({ terms, serves, isApart }: GatewayTlsServer): boolean {
    const isRead = terms !== undefined && serves.is === "http" && isApart !== true;
    return isRead && JSON.stringify(terms.clients) === JSON.stringify(this.#served.asksClients);
  }

  find(): HttpRoute | LocalAnswer {
    const host = this.#hosts.find(this.request.authority);
    if ((this.#isGuarded || host === undefined) && this.#isElsewhere(host === undefined))
      return answerOf(FAILURES.misdirected);
    if (host === undefined) return answerOf(FAILURES.no_route);
    if (host.wantsHttps && !isByTls(this.request)) return HTTPS;
    return host.routes.find(this.request) ?? answerOf(FAILURES.no_route);
  }

  /** Browsers use a connection for every host that its certificate is for. This host has another server at the port, and that one alone checks
   *  its clients as it should, or passes them on to the host's own. */
  #isElsewhere(isUnknown: boolean): boolean {
    const { gateway, came } = this.#served;
    const port = gateway.serves;
    if (port.is !== "tls") return false;
    const server = tlsServerFor(port, bareHost(this.request.authority));
    if (server === undefined || server === tlsServerFor(port, came.tls?.serverName)) return false;
    return isUnknown || !this.#takesAlike(server);
  }
}

const isByTls = ({ scheme }: RequestView): boolean => scheme === "https";
