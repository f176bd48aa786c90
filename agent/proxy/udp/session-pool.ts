// The datagram sessions that this thread dialled.
import type { MeshTarget } from "../../base/net/net.ts";
import { ALPN_DATAGRAMS } from "../upstream/mesh-alpn.ts";
import { OutboundSession } from "./outbound-session.ts";
import { NORMAL_CLOSE_CODES } from "./session-messages.ts";
import type { UdpContext } from "./udp-context.ts";

export class SessionPool {
  readonly #udp: UdpContext;
  readonly #sessions = new Map<string, OutboundSession>();
  /** Until when a target that failed is left alone. */
  readonly #failedUntilMs = new Map<string, number>();

  #nextFlow = 1;

  constructor(udp: UdpContext) {
    this.#udp = udp;
  }

  /** Identifies a flow within its session: 32 bits. */
  newFlow(): number {
    const id = this.#nextFlow;
    this.#nextFlow = id === 0xffff_ffff ? 1 : id + 1;
    return id;
  }

  /** The session towards an endpoint, dialled if there is none; undefined: that failed a moment ago. */
  to(dial: MeshTarget): OutboundSession | undefined {
    const key = `${dial.as} ${dial.source} ${dial.address} ${dial.port} ${dial.serverName} ${dial.peers.join(" ")}`;
    const known = this.#sessions.get(key);
    if (known !== undefined && known.state !== "retired" && !known.isSpent) return known;
    known?.retire();
    const nowMs = this.#udp.proxy.context.nowMs();
    const failedUntilMs = this.#failedUntilMs.get(key);
    if (failedUntilMs !== undefined && nowMs < failedUntilMs) return undefined;
    this.#failedUntilMs.delete(key);
    const made = new OutboundSession(this.#udp, { ...dial, alpn: ALPN_DATAGRAMS }, (code) => {
      if (this.#sessions.get(key) === made) this.#sessions.delete(key);
      if (NORMAL_CLOSE_CODES.includes(code)) return;
      this.#udp.proxy.context.countConnectFailure(code);
      this.#failedUntilMs.set(key, this.#udp.proxy.context.nowMs() + this.#udp.bounds.redialMs);
    });
    this.#sessions.set(key, made);
    return made;
  }

  /** These identities have new certificates, so new keys. */
  renew(identities: ReadonlySet<string>): void {
    for (const session of [...this.#sessions.values()])
      if (identities.has(session.as)) session.retire();
  }

  /** Nothing more is sent by any; what is under way is still heard. */
  retireAll(): void {
    for (const session of [...this.#sessions.values()]) session.retire();
  }

  /** Ends sessions that had no flow for so long. */
  sweep(nowMs: number): void {
    for (const session of [...this.#sessions.values()]) {
      if (session.users.size > 0) session.quietSinceMs = nowMs;
      else if (nowMs - session.quietSinceMs >= this.#udp.bounds.flowIdleMs) session.close();
    }
    for (const [key, untilMs] of this.#failedUntilMs)
      if (untilMs <= nowMs) this.#failedUntilMs.delete(key);
  }

  closeAll(): void {
    for (const session of [...this.#sessions.values()]) session.close();
  }
}
