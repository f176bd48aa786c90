// Decides whether a client would have reached an app without the mesh, for calls to which no ALLOW
// policy applies (agent/policy/authz/kept-out.ts). Members arrive on the mesh port, and the agent
// dials the app over loopback, so the host's rules for the app's port never see them. A probe gets
// their verdict instead.
//
//   unknown, admitted --stale--> probing: callers wait --passed--> admitted
//                                    \--all attempts lost--> blocked
//   blocked --stale--> one attempt; callers do not wait

import { BoundedMap } from "#agent/base/bounded-map.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { HOST_CHANGES_SLOT } from "#agent/base/slots.ts";
import type {
  ClientPath,
  FirewallProbe,
  HostFirewall,
} from "#agent/contracts/hosts/firewall-probe.ts";
import {
  directPortOf,
  hasAllowPolicy,
  isContainerPort,
  type KeptOutBy,
} from "#agent/policy/authz/kept-out.ts";
import type { Caller } from "#agent/policy/request-view.ts";
import type { DataPlaneDeps } from "#agent/proxy/connection/deps.ts";
import { type Arrival, appTarget, dialledAddress, type Inbound } from "./arrival.ts";

/**
 * Waits between attempts. Another CPU may deliver a probe, and a firewall that is being reloaded
 * drops packets for a moment, which a client's repeated SYN would outlast.
 */
const WAITS_MS = [16, 100, 400, 600, 100];
export const PROBE_WITHIN_MS = 5_000;
/** The age of a verdict that a new connection accepts. A blocked client is probed as often. */
const FRESH_MS = 1_000;
/**
 * The same for a request on an open connection, unless the host has changed. Each probe counts
 * towards the firewall's rate limits, and ufw's allows six in 30 s.
 */
const REQUEST_FRESH_MS = 30_000;
const VERDICTS_MAX = 4_096;
/** Each holds a descriptor. Beyond them, a probe must pass at once. */
const PROBING_MAX = 256;

type Deps = Pick<DataPlaneDeps, "clock" | "wheel" | "slots" | "firewall" | "isLocalAddress">;

/** The app's address keeps the client out, or the firewall may. */
export type Barrier = "bind_address" | FirewallVerdict;

export class HostAccess {
  readonly #deps: Deps;
  readonly #verdicts = new BoundedMap<string, FirewallVerdict>(VERDICTS_MAX);
  readonly #probing = new Set<FirewallProbe>();

  constructor(deps: Deps) {
    this.#deps = deps;
  }

  /** Undefined if nothing but policies can deny the client. */
  barrierFor(inbound: Inbound, { address: from }: Pick<Caller, "address">): Barrier | undefined {
    const { arrival, at, reached, workload } = inbound;
    const { firewall, isLocalAddress } = this.#deps;
    if (arrival === undefined || isLoopback(from)) return undefined;
    if (hasAllowPolicy(workload.authorization, reached)) return undefined;
    const address = dialledAddress(arrival) ?? at.port.appAddress;
    const port = directPortOf(at.port, address);
    // The agent follows an app that listens only at another address of the host.
    const isMoved =
      arrival.is === "mesh" &&
      !at.port.isGateway &&
      appTarget(inbound, arrival, { address: from }).address !== address;
    if (port === undefined || isMoved) return isLocalAddress(from) ? undefined : "bind_address";
    const isDirect = hasPassedFirewall(arrival, port);
    const isForwarded = isContainerPort(workload, at.port);
    if ((isDirect && !isForwarded) || firewall === undefined) return undefined;
    const path = { from, address, port, isUdp: reached.isUdp, isForwarded, isDirect };
    const key = Object.values(path).join();
    const verdict =
      this.#verdicts.get(key) ??
      new FirewallVerdict(path, { ...this.#deps, firewall, probing: this.#probing });
    this.#verdicts.set(key, verdict);
    return verdict;
  }

  /** For a new connection or flow. It does not wait: call waits() first. */
  keptOutBy(inbound: Inbound, caller: Pick<Caller, "address">): KeptOutBy | undefined {
    const barrier = this.barrierFor(inbound, caller);
    if (typeof barrier === "object") barrier.renew();
    return keptOutBy(barrier);
  }

  /** Returns false if the verdict is known. Otherwise pauses the stream, and calls `retry` later. */
  waits(inbound: Inbound, stream: Stream, retry: () => void): boolean {
    const barrier = this.barrierFor(inbound, { address: stream.peerAddress });
    if (typeof barrier !== "object" || barrier.renew()) return false;
    stream.pause();
    barrier.waiting.add(() => {
      stream.resume();
      if (stream.isOpen) retry();
    });
    return true;
  }
}

const hasPassedFirewall = (arrival: Arrival, port: number): boolean =>
  (arrival.is === "sidecar" || (arrival.is === "plain" && !arrival.isFromContainer)) &&
  arrival.port === port;

export const keptOutBy = (barrier: Barrier | undefined): KeptOutBy | undefined =>
  typeof barrier !== "object" ? barrier : barrier.isAdmitted ? undefined : "host_firewall";

interface VerdictDeps extends Deps {
  readonly firewall: HostFirewall;
  readonly probing: Set<FirewallProbe>;
}

class FirewallVerdict {
  /** Called once, when the running probe ends. */
  readonly waiting = new Set<() => void>();
  /** The last probe's result. Undefined until the first one ends. */
  #isAdmitted: boolean | undefined;
  readonly #path: ClientPath;
  readonly #deps: VerdictDeps;
  #probe: FirewallProbe | undefined;
  #knownMs = Number.NEGATIVE_INFINITY;
  #hostChanges = 0;

  constructor(path: ClientPath, deps: VerdictDeps) {
    this.#path = path;
    this.#deps = deps;
  }

  /** Probes again if the verdict is stale. Returns false if the caller should wait for the result. */
  renew(isOpen = false): boolean {
    const { clock, slots, firewall } = this.#deps;
    const hostChanges = slots.readRelaxed(HOST_CHANGES_SLOT);
    const freshMs = isOpen && this.#isAdmitted ? REQUEST_FRESH_MS : FRESH_MS;
    const isStale = clock.nowMs() - this.#knownMs > freshMs || hostChanges !== this.#hostChanges;
    if (this.#probe === undefined && isStale) {
      this.#hostChanges = hostChanges;
      this.#probe = firewall.probe(this.#path);
      this.#attempt(this.#probe, 0, clock.nowMs());
    }
    return this.#probe === undefined || this.#isAdmitted === false || this.#probe.hasPassed();
  }

  /** False while a probe is missing. */
  get isAdmitted(): boolean {
    return this.#probe?.hasPassed() ?? this.#isAdmitted === true;
  }

  #attempt(probe: FirewallProbe, count: number, startMs: number): void {
    const { clock, wheel, firewall, probing } = this.#deps;
    const attemptsMax = this.#isAdmitted === false ? 1 : WAITS_MS.length;
    if (count < attemptsMax && !probe.hasPassed()) probe.send(count === 0 && this.#isAdmitted);
    const hasPassed = probe.hasPassed();
    // Without the guard's rules a former verdict stands, and a first one waits for their repair.
    const canProbe = hasPassed || firewall.canProbe();
    const mayWait = canProbe
      ? count < attemptsMax
      : this.#isAdmitted === undefined && clock.nowMs() - startMs < PROBE_WITHIN_MS - FRESH_MS;
    const next = (): void => this.#attempt(probe, canProbe ? count + 1 : 0, startMs);
    if (hasPassed || !mayWait || probing.add(probe).size > PROBING_MAX)
      this.#end(probe, canProbe ? hasPassed : this.#isAdmitted === true);
    else wheel.after(WAITS_MS[count] ?? 0, next);
  }

  #end(probe: FirewallProbe, isAdmitted: boolean): void {
    probe.close();
    this.#deps.probing.delete(probe);
    this.#probe = undefined;
    this.#isAdmitted = isAdmitted;
    this.#knownMs = this.#deps.clock.nowMs();
    const waiting = [...this.waiting];
    this.waiting.clear();
    for (const resume of waiting) resume();
  }
}
