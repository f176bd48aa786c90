// Where a local process's request goes: by the service it dialled, by its Host, or straight on. agent/proxy/filters/chain.ts says in which order.
import type { OriginalDestination, Stream } from "../../base/net/net.ts";
import type { EgressListener } from "../../policy/local-workload.ts";
import { asksClaims, pickDestination, routeHttp } from "../../policy/lookup/match-route.ts";
import { isVirtual } from "../../policy/match/address-block.ts";
import type {
  Destination,
  Fault,
  ForwardAction,
  HttpRoute,
  Mirror,
  RolloutPart,
} from "../../policy/routing.ts";
import type { ServicePort } from "../../policy/snapshot.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import { goesToOriginal } from "../context/cluster-view.ts";
import { type Destined, endpointPlan, namedWithin } from "../context/destination.ts";
import type { ClientView } from "../context/mesh-view.ts";
import type { Plane } from "../context/proxy-context.ts";
import type { Held } from "../http/paused-request.ts";
import type { Peers } from "../http/request/access-record.ts";
import { withDecision } from "../http/request/denial.ts";
import { fillAnswer, fillPlan, type Sent } from "../http/request/field-values.ts";
import {
  answerOf,
  type ForwardPlan,
  type LocalAnswer,
  plainPlan,
  withResponseEdit,
  withResponseFields,
} from "../http/request/traffic-plan.ts";
import { FAILURES } from "../upstream/failure.ts";
import type { RoutingSteps } from "./chain.ts";
import { answerOrigin } from "./cors.ts";
import { answerAction } from "./direct-response.ts";
import { DelayedAnswer } from "./fault-delay.ts";
import type { EndUsers } from "./jwt.ts";
import type { RequestCopy } from "./mirror.ts";
import { chooseVersion } from "./rollout-choice.ts";

/** What a route means, however it was found. */
export abstract class RouteSteps implements RoutingSteps {
  protected readonly plane: Plane;
  /** As whom it is sent on. */
  protected readonly client: ClientView;
  protected readonly isHttp2: boolean;
  /** Where its client was going. Undefined: to this very agent. */
  protected readonly original: OriginalDestination | undefined;

  /** `isHttp2`: its clients speak that. */
  constructor(plane: Plane, client: ClientView, isHttp2: boolean, original?: OriginalDestination) {
    this.original = original;
    this.plane = plane;
    this.client = client;
    this.isHttp2 = isHttp2;
  }

  abstract find(
    head: RequestHead,
    held: Held | undefined,
  ): HttpRoute | ForwardPlan | LocalAnswer | Held;

  abstract peersOf(from: Stream): Peers;

  /** `ADDRESS:PORT` of whom the request began with. */
  protected clientOf({ peerAddress, peerPort }: Stream): string {
    return `${peerAddress}:${peerPort}`;
  }

  fault({ action }: HttpRoute): LocalAnswer | Held | undefined {
    const { abort, delay } = (action.is === "forward" ? action.fault : undefined) ?? {};
    if (abort === undefined || !this.plane.isIn(abort.percent)) return undefined;
    const { status, grpcStatus } = abort;
    return this.#delayed(delay, { ...answerOf(FAILURES.fault_abort), status, grpcStatus });
  }

  #delayed(delay: Fault["delay"], answer: LocalAnswer): LocalAnswer | Held {
    const isDelayed = delay !== undefined && this.plane.isIn(delay.percent);
    return isDelayed ? new DelayedAnswer(delay.ms, answer) : answer;
  }

  balance(route: HttpRoute, head: RequestHead, from: Stream): ForwardPlan | LocalAnswer | Held {
    const { action } = route;
    if (action.is !== "forward") {
      const told = action.cors === undefined ? [] : answerOrigin(action.cors, head);
      if ("is" in told) return told;
      const edits = fillAnswer(
        route.headers.response,
        () => this.#sent(route, head, from),
        action.status,
      );
      return answerAction(action, route, head, [...edits, { set: told, add: [], remove: [] }]);
    }
    const plan = this.#forward(route, action, head);
    if (plan.is !== "forward") return this.#delayed(action.fault?.delay, plan);
    if (plan.formats === undefined) return plan;
    return fillPlan(plan, this.#sent(route, head, from, plan));
  }

  #sent(route: HttpRoute, head: RequestHead, from: Stream, plan?: ForwardPlan): Sent {
    return {
      head,
      peers: this.peersOf(from),
      client: this.clientOf(from),
      tls: from.tls,
      protocol: from.speaks ?? `HTTP/1.${head.minorVersion}`,
      wallMs: this.plane.deps.clock.wallMs(),
      route: route.name,
      host: this.plane.view?.snapshot.host.name ?? "",
      cluster: plan?.cluster?.view.name,
    };
  }

  #forward(route: HttpRoute, action: ForwardAction, head: RequestHead): ForwardPlan | LocalAnswer {
    const { cors, mirrors } = action;
    if (cors === undefined && mirrors === undefined) return this.#choose(route, action, head);
    const answer = cors === undefined ? [] : answerOrigin(cors, head);
    if ("is" in answer) return answer;
    const plan = this.#choose(route, action, head);
    if (plan.is !== "forward") return plan;
    // A tunnel has no end at which its copy could be dropped.
    const copies = head.isUpgrade ? [] : this.#copiesOf(mirrors ?? [], plan, head);
    return { ...withResponseFields(plan, answer), copies };
  }

  #copiesOf(
    mirrors: readonly Mirror[],
    { name, timeoutMs, rewrite }: ForwardPlan,
    { authority }: RequestHead,
  ): RequestCopy[] {
    const { client, plane } = this;
    return mirrors.flatMap((mirror) => {
      const to = mirror.cluster === undefined ? undefined : client.cluster(mirror.cluster);
      if (to === undefined || !plane.isIn(mirror.percent)) return [];
      const host = rewrite?.authority ?? authority;
      const plan = this.#planFor({ ...plainPlan(name, to), timeoutMs }, mirror, host);
      return plan === undefined ? [] : plane.copies.make(client, plan);
    });
  }

  #choose(
    route: HttpRoute,
    { destinations }: ForwardAction,
    head: RequestHead,
  ): ForwardPlan | LocalAnswer {
    const destination =
      destinations.length === 1
        ? destinations[0]
        : pickDestination(destinations, this.plane.deps.random.unit());
    if (destination === undefined) return answerOf(FAILURES.no_cluster);
    if (destination.rollout !== undefined)
      return this.#chooseVersion(route, destination, destination.rollout, head);
    return this.#planOf(route, destination, head);
  }

  #chooseVersion(
    route: HttpRoute,
    old: Destination,
    part: RolloutPart,
    head: RequestHead,
  ): ForwardPlan | LocalAnswer {
    const guard = this.client.mesh.guard(part.at);
    if (guard === undefined) return this.#planOf(route, old, head);
    const chosen = chooseVersion(old, part, guard, head, this.plane.deps.random);
    const plan = this.#planOf(route, chosen.destination, head);
    if (chosen.newCookie === undefined || plan.is !== "forward") return plan;
    const add = [["set-cookie", chosen.newCookie] as const];
    return withResponseEdit(plan, { set: [], add, remove: [] });
  }

  #planOf(
    route: HttpRoute,
    destination: Destination,
    head: RequestHead,
  ): ForwardPlan | LocalAnswer {
    const plan = this.client.plan(route, destination);
    if (plan?.cluster?.view.differs !== undefined)
      return this.#planFor(plan, destination, head.authority) ?? answerOf(FAILURES.no_cluster);
    return plan ?? answerOf(FAILURES.no_cluster);
  }

  /** Where the way hangs on the request, or on what its client dialled. */
  #planFor(
    plan: ForwardPlan,
    { cluster: index }: Pick<Destination, "cluster">,
    authority: string,
  ): ForwardPlan | undefined {
    const { plane, client, original } = this;
    const known = client.mesh.snapshot.clusters[index ?? -1];
    const isOriginal = known !== undefined && goesToOriginal(known, original);
    const cluster = isOriginal
      ? original && plane.toOriginal(client, known, original)
      : plan.cluster;
    return cluster && client.planFor({ ...plan, cluster }, authority, this.isHttp2);
  }
}

/** Of one workload to one destination, by one snapshot. */
export class Routing extends RouteSteps {
  readonly #destined: Destined;
  readonly #original: OriginalDestination;
  #endpointPlan: ForwardPlan | undefined;
  /** Undefined: not asked yet. */
  #isOwnPort: boolean | undefined;
  /** Of this workload's requests. Undefined: nobody looks for tokens. */
  readonly #users: EndUsers | undefined;

  constructor(
    plane: Plane,
    client: ClientView,
    destined: Destined,
    original: OriginalDestination,
    isHttp2: boolean,
  ) {
    super(plane, client, isHttp2, original);
    const { tokenRules } = client.mesh.snapshot.workloads[client.workload ?? -1] ?? {};
    this.#users = plane.endUsers.of(tokenRules);
    this.#destined = destined;
    this.#original = original;
  }

  peersOf(from: Stream): Peers {
    const { address, port } = this.#original;
    return {
      downstreamAddress: `${from.peerAddress}:${from.peerPort}`,
      downstreamIdentity: this.client.identity,
      localAddress: `${address}:${port}`,
      serverName: undefined,
    };
  }

  find(head: RequestHead, held: Held | undefined): HttpRoute | ForwardPlan | LocalAnswer | Held {
    this.plane.headView.know(undefined, undefined);
    const destined = this.#destined;
    if (destined.is === "service") {
      const { mesh } = this.client;
      const { port } = namedWithin(mesh, destined, "serviceByHost", head.authority);
      return this.#routeOf(port, held);
    }
    if (destined.is === "endpoint") return this.#toEndpoint(destined.endpoint, head);
    return destined.is === "listener"
      ? this.#amongThose(destined.listener, head, held)
      : this.#byHost(head, held);
  }

  #amongThose(
    { services, port }: EgressListener,
    head: RequestHead,
    held: Held | undefined,
  ): HttpRoute | LocalAnswer | Held {
    const { tables, snapshot } = this.client.mesh;
    const at = tables.serviceByHost(head.authority, port);
    const found = at && snapshot.services[at.service]?.ports[at.portIndex];
    const { within = at?.service ?? -1 } = snapshot.services[at?.service ?? -1] ?? {};
    if (found === undefined || !services.includes(within)) return answerOf(FAILURES.no_route);
    return this.#routeOf(found, held);
  }

  #routeOf(port: ServicePort, held: Held | undefined): HttpRoute | LocalAnswer | Held {
    const { mesh, workload } = this.client;
    if (this.#users !== undefined && asksClaims(port)) {
      const { headView, deps } = this.plane;
      const wait = this.#users.recognize(headView, deps.clock.wallMs(), held);
      if (wait !== undefined) return wait;
    }
    return (
      routeHttp(mesh.tables, workload, port, this.plane.headView) ?? answerOf(FAILURES.no_route)
    );
  }

  #toEndpoint(endpoint: number, { authority }: RequestHead): ForwardPlan | LocalAnswer {
    this.#endpointPlan ??= endpointPlan(this.client, endpoint, this.#original.address);
    if (this.#endpointPlan === undefined) return answerOf(FAILURES.no_cluster);
    return this.client.planFor(this.#endpointPlan, authority, this.isHttp2);
  }

  #byHost(head: RequestHead, held: Held | undefined): HttpRoute | ForwardPlan | LocalAnswer | Held {
    const { mesh } = this.client;
    const at = mesh.tables.serviceByHost(head.authority, this.#original.port);
    const port = at && mesh.snapshot.services[at.service]?.ports[at.portIndex];
    if (at !== undefined && port !== undefined && !this.client.isBlindTo(at))
      return this.#routeOf(port, held);
    // A service that went away under an open connection: its address is nobody's now, and local to this host.
    if (isVirtual(this.#original.address)) return answerOf(FAILURES.no_route);
    // Its port was declared here meanwhile: who calls it anew comes by its policies.
    this.#isOwnPort ??= mesh.ownPortAt(this.#original) !== undefined;
    if (this.#isOwnPort) return answerOf(FAILURES.no_route);
    if (this.client.outboundPolicy === "registry_only") return this.#notMesh();
    const cluster = this.plane.passThrough(this.client, this.#original);
    return plainPlan("passthrough", cluster);
  }

  #notMesh(): LocalAnswer {
    const decision = this.plane.deps.decisions.note({
      cause: "connection",
      by: "registry_only",
      caller: { identity: this.client.identity, address: "" },
      workload: undefined,
      service: undefined,
      destination: this.#original,
      request: this.plane.headView,
    });
    return withDecision(answerOf(FAILURES.not_mesh), decision);
  }
}
