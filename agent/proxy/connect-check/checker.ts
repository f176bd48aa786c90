// Finds out whether a program listens at a destination: the result that connect() would have without a mesh.

import type { DialTarget } from "../../base/net/net.ts";
import type { HeldCall, Standing, TellStanding } from "../../base/net/pending-connect.ts";
import type { InboundAt } from "../../policy/lookup/tables.ts";
import { isVirtual } from "../../policy/match/address-block.ts";
import type { Destination } from "../../policy/routing.ts";
import type { ServicePort } from "../../policy/snapshot.ts";
import { isDown } from "../../resilience/host-health.ts";
import type { ThreadContext } from "../connection/thread-context.ts";
import { appTarget, inboundFor } from "../context/arrival.ts";
import { goesToOriginal } from "../context/cluster-view.ts";
import { destinedFor, endpointPlan } from "../context/destination.ts";
import type { ClientView, MeshView } from "../context/mesh-view.ts";
import type { Plane } from "../context/proxy-context.ts";
import type { Target } from "../upstream/http-upstream.ts";
import { ALPN_HBONE, ALPN_STANDING } from "../upstream/mesh-alpn.ts";
import { PeerQuestions } from "./client.ts";
import { ANSWER_MS, probe, ROUND_MS } from "./probe.ts";

/** Endpoints that are asked at a time. */
const ASKED_AT_ONCE = 3;

/** One look at a server, and the calls that arrived since it began. */
interface Round {
  readonly startMs: number;
  readonly later: TellStanding[];
}

export class Standings {
  readonly #plane: Plane;
  readonly #peers: PeerQuestions;
  readonly #rounds = new Map<string, Round>();

  constructor(plane: Plane) {
    this.#plane = plane;
    this.#peers = new PeerQuestions(plane.context);
  }

  /** However many call at a time, a server is asked once after each of them. */
  ask(call: HeldCall, tell: TellStanding): void {
    const key = `${call.isLocal} ${call.to.address} ${call.to.port}`;
    const startMs = this.#plane.context.nowMs();
    const under = this.#rounds.get(key);
    if (under !== undefined && startMs - under.startMs < ROUND_MS) {
      under.later.push(tell);
      return;
    }
    const round: Round = { startMs, later: [] };
    this.#rounds.set(key, round);
    this.#ask(call, (standing) => {
      if (this.#rounds.get(key) === round) this.#rounds.delete(key);
      tell(standing);
      if (round.later.length > 0)
        this.ask(call, (next) => {
          for (const one of round.later) one(next);
        });
    });
  }

  #ask(call: HeldCall, answer: TellStanding): void {
    const isElsewhere = call.isLocal || this.#isOfContainer(call);
    const dials = isElsewhere ? this.#dialsFrom(call) : this.#dialsOfApp(call);
    // No rule can answer "unreachable" to a caller from elsewhere.
    const tell: TellStanding = (standing) =>
      answer(standing === "unreachable" && !call.isLocal ? "refused" : standing);
    if (dials === undefined) tell("up");
    else if (dials.length === 0) tell("refused");
    else
      new Inquiry(dials, (dial, done) => this.#askOne(dial, done), this.#plane.context).begin(tell);
  }

  close(): void {
    this.#peers.close();
  }

  #askOne(dial: DialTarget, tell: TellStanding): void {
    if (dial.is === "plain") probe(this.#plane.context, dial, tell);
    else this.#peers.ask(dial, tell);
  }

  /** On its way to another host: of others only what comes to apps of this one is held. */
  #isOfContainer({ to }: HeldCall): boolean {
    const { view } = this.#plane;
    if (view === undefined || view.ownPortAt(to) !== undefined) return false;
    return isVirtual(to.address) || destinedFor(view, to).is !== "stranger";
  }

  #dialsOfApp({ from, to }: HeldCall): readonly DialTarget[] | undefined {
    const { view } = this.#plane;
    if (view === undefined) return undefined;
    // As if a container called: one beside it then answers this host.
    const arrival = { is: "plain", ...to, caller: view.client(undefined).identity } as const;
    const inbound = inboundFor(view, arrival);
    return inbound && [appTarget(inbound, arrival, from)];
  }

  /** Of whom one has to listen; undefined: the agent answers by itself, or cannot know. */
  #dialsFrom(call: HeldCall): readonly DialTarget[] | undefined {
    const { view } = this.#plane;
    const { to } = call;
    if (view === undefined) return undefined;
    const own = view.ownPortAt(to);
    if (own !== undefined) return [ownApp(view, own, to.address, call.from.address)];
    const client = view.client(undefined);
    const destined = destinedFor(view, to);
    if (destined.is === "service") return this.#dialsOfPort(client, destined.port, call);
    if (destined.is === "endpoint") {
      const target = endpointPlan(client, destined.endpoint, to.address)?.pinned;
      return target && this.#dialsTo([target]);
    }
    if (isVirtual(to.address)) return [];
    return client.outboundPolicy === "registry_only" ? undefined : [originalOf(call)];
  }

  #dialsOfPort(
    client: ClientView,
    port: ServicePort,
    call: HeldCall,
  ): readonly DialTarget[] | undefined {
    const destinations = destinationsOf(client, port);
    const targets = new Set<Target>();
    for (const { cluster: index } of destinations ?? []) {
      const cluster = index === undefined ? undefined : client.cluster(index);
      if (index === undefined || cluster === undefined || cluster.isAwaitingNames) return undefined;
      const known = client.mesh.snapshot.clusters[index];
      if (known !== undefined && goesToOriginal(known, call.to)) return [originalOf(call)];
      for (const target of cluster.view.targets) targets.add(target);
    }
    // A route may lead to nobody on purpose: who speaks HTTP is told so.
    if (targets.size === 0 && port.protocol === "http") return undefined;
    return destinations && this.#dialsTo([...targets]);
  }

  #dialsTo(targets: readonly Target[]): readonly DialTarget[] | undefined {
    const { slots } = this.#plane.deps;
    const isAway = ({ endpoint }: Target): boolean => isDown(slots, endpoint);
    // Hosts that gossip believes down are asked last.
    const inOrder = [...targets.filter((one) => !isAway(one)), ...targets.filter(isAway)];
    const dials = inOrder.map((target) => this.#dialTo(target));
    return dials.every((dial) => dial !== undefined) ? dials : undefined;
  }

  /** Undefined: its host has no agent of ours that could be asked. */
  #dialTo({ endpoint, dialOpaque }: Target): DialTarget | undefined {
    const { view } = this.#plane;
    const own = view?.ownPortAt(endpoint);
    if (view !== undefined && own !== undefined) return ownApp(view, own, endpoint.address);
    if (dialOpaque.is === "plain") return dialOpaque;
    // Where a gateway is on the way, its silence would not tell whose it is.
    if (dialOpaque.far !== undefined) return undefined;
    return dialOpaque.alpn === ALPN_HBONE ? undefined : { ...dialOpaque, alpn: ALPN_STANDING };
  }
}

/** As this host's agent dials it for callers on this host: they come by the mesh, too. */
const ownApp = (view: MeshView, at: InboundAt, address: string, from = address): DialTarget =>
  appTarget({ view, at }, { is: "mesh", serverName: "", alpn: "", at: address }, { address: from });

const originalOf = ({ from, to }: HeldCall): DialTarget => ({
  is: "plain",
  ...to,
  source: from.address,
});

/** Wherever a connection to that port may be led; undefined: some request is answered without any server. */
function destinationsOf(
  { mesh: { tables }, workload }: ClientView,
  port: ServicePort,
): readonly Destination[] | undefined {
  const destinations: Destination[] = [];
  if (port.protocol !== "tcp") {
    for (const { action } of tables.httpRoutesFor(workload, port)) {
      if (action.is !== "forward" || action.fault?.abort !== undefined) return undefined;
      destinations.push(...action.destinations);
    }
  }
  if (port.protocol === "http") return destinations;
  const named = tables.tlsRoutesFor(workload, port);
  const routes = named.length > 0 ? named : tables.tcpRoutesFor(workload, port);
  return [...destinations, ...routes.flatMap((route) => route.destinations)];
}

/** Asks one endpoint after the other, some at a time, until one is up. */
class Inquiry {
  readonly #dials: readonly DialTarget[];
  readonly #askOne: (dial: DialTarget, done: TellStanding) => void;
  readonly #context: ThreadContext;
  #next = 0;
  #underWay = 0;
  #isOver = false;
  /** Of those who answered. */
  #worst: Standing = "silent";

  constructor(
    dials: readonly DialTarget[],
    askOne: (dial: DialTarget, done: TellStanding) => void,
    context: ThreadContext,
  ) {
    this.#dials = dials;
    this.#askOne = askOne;
    this.#context = context;
  }

  begin(tell: TellStanding): void {
    const deadline = this.#context.deadline(() => over(this.#next < this.#dials.length));
    const over = (isUp: boolean): void => {
      if (this.#isOver) return;
      this.#isOver = true;
      deadline.cancel();
      tell(isUp ? "up" : this.#worst);
    };
    deadline.set(this.#context.nowMs() + ANSWER_MS);
    const more = (): void => {
      while (!this.#isOver && this.#underWay < ASKED_AT_ONCE) {
        const dial = this.#dials[this.#next];
        if (dial === undefined) break;
        this.#next++;
        this.#underWay++;
        this.#askOne(dial, (standing) => {
          this.#underWay--;
          if (standing === "up") over(true);
          else this.#note(standing);
          more();
        });
      }
      if (this.#underWay === 0) over(false);
    };
    more();
  }

  /** One that refuses is an answer, whoever else is silent. */
  #note(standing: Standing): void {
    if (standing === "refused" || this.#worst === "silent") this.#worst = standing;
  }
}
