// The pool of datagram sessions that this thread has dialled.
import type { MeshTarget } from "#agent/base/net/net.ts";
import type { UdpContext } from "#agent/proxy/udp/udp-context.ts";
import { ALPN_DATAGRAMS } from "#agent/proxy/upstream/mesh-alpn.ts";
import { isRejectedByAgent } from "#agent/resilience/retry.ts";
import { EndpointChecks } from "./endpoint-check.ts";
import { OutboundSession } from "./outbound-session.ts";
import { ADDRESSED_FLOW, NORMAL_CLOSE_CODES } from "./session-messages.ts";

export class SessionPool {
  readonly checks: EndpointChecks;
  /** The thread's outbound flows, by FlowAffinity.key. */
  readonly flows = new Map<string, { onContinuedElsewhere(hasDatagram: boolean): void }>();
  readonly #udp: UdpContext;
  readonly #sessions = new Map<string, OutboundSession>();
  /** For each failed target, the error, and the time before which it is not dialled again. */
  readonly #failed = new Map<string, { readonly code: string; readonly untilMs: number }>();
  /** For each target, the ended session that the next dial resumes. */
  readonly #resumable = new Map<string, { readonly id: Uint8Array; readonly untilMs: number }>();

  readonly #flowIds = new Set<number>();
  #nextFlow: number;
  /** True once the flows belong to the next process. */
  isRetired = false;

  constructor(udp: UdpContext) {
    this.#udp = udp;
    // Peers record source ports by flow id, so the ids should differ from the previous process's.
    const random = udp.datagrams.crypto.randomBytes(4).reduce((sum, byte) => sum * 256 + byte, 0);
    this.#nextFlow = 1 + (random % (ADDRESSED_FLOW - 1));
    this.checks = new EndpointChecks(udp.proxy.context);
  }

  /** Returns an unused 32-bit flow id. A continued flow prefers its `former` one. */
  newFlow(former?: number): number {
    let id = former;
    while (id === undefined || this.#flowIds.has(id)) {
      id = this.#nextFlow;
      this.#nextFlow = id + 1 === ADDRESSED_FLOW ? 1 : id + 1;
    }
    this.#flowIds.add(id);
    return id;
  }

  endFlow(id: number): void {
    this.#flowIds.delete(id);
  }

  /**
   * Returns the session to an endpoint, dialling it if necessary. Returns undefined if a dial has
   * just failed.
   */
  to(dial: MeshTarget): OutboundSession | undefined {
    const key = sessionKeyOf(dial);
    const known = this.#sessions.get(key);
    known?.checkKeys();
    if (known !== undefined && known.state !== "retired") return known;
    const nowMs = this.#udp.proxy.context.nowMs();
    const failedUntilMs = this.#failed.get(key)?.untilMs;
    if (failedUntilMs !== undefined && nowMs < failedUntilMs) return undefined;
    this.#failed.delete(key);
    const id = this.#resumable.get(key)?.id;
    this.#resumable.delete(key);
    const made = new OutboundSession(this.#udp, { ...dial, alpn: ALPN_DATAGRAMS }, id, (code) => {
      if (this.#sessions.get(key) === made) this.#sessions.delete(key);
      const endMs = this.#udp.proxy.context.nowMs();
      const untilMs = endMs + this.#udp.bounds.outageMs;
      if (made.id !== undefined) this.#resumable.set(key, { id: made.id, untilMs });
      if (NORMAL_CLOSE_CODES.includes(code)) return;
      this.#udp.proxy.context.countConnectFailure(code);
      // Flows without a datagram pace their own dials, and must not delay another flow's failover.
      if (code === "ECONNREFUSED" && made.users.size > 0 && made.queuedBytes === 0) return;
      this.#failed.set(key, { code, untilMs: endMs + this.#udp.bounds.redialMs });
    });
    this.#sessions.set(key, made);
    return made;
  }

  /** True if the endpoint's agent has rejected the last dial. See isRejectedByAgent(). */
  isRejected(dial: MeshTarget): boolean {
    return isRejectedByAgent(dial, this.#failed.get(sessionKeyOf(dial))?.code ?? "");
  }

  /** Replaces the keys of the sessions of identities that have new certificates. */
  renew(identities: ReadonlySet<string>): void {
    for (const session of [...this.#sessions.values()])
      if (identities.has(session.as)) session.renew();
  }

  /** Stops sending on all sessions. In-flight datagrams are still received. */
  retireAll(): void {
    this.isRetired = true;
    for (const session of [...this.#sessions.values()]) session.retire();
  }

  /** Closes sessions that have had no flow for flowIdleMs, and rekeys those that only receive. */
  sweep(nowMs: number): void {
    for (const session of [...this.#sessions.values()]) {
      session.checkKeys();
      // An outage does not count as idle time.
      if (session.isSilent) for (const user of session.users.values()) user.lastMs = nowMs;
      if (session.users.size > 0) session.quietSinceMs = nowMs;
      else if (nowMs - session.quietSinceMs >= this.#udp.bounds.flowIdleMs) session.close();
    }
    this.#forgetExpired(nowMs);
  }

  #forgetExpired(nowMs: number): void {
    for (const [key, { untilMs }] of this.#resumable)
      if (untilMs <= nowMs) this.#resumable.delete(key);
    for (const [key, { untilMs }] of this.#failed) if (untilMs <= nowMs) this.#failed.delete(key);
  }

  closeAll(): void {
    for (const session of [...this.#sessions.values()]) session.close();
  }
}

export const sessionKeyOf = (dial: MeshTarget): string =>
  `${dial.as} ${dial.source} ${dial.address} ${dial.port} ${dial.serverName} ${dial.peers.join(" ")}`;
