// Receives the pending replies of the endpoint that an outbound flow has left. Without the mesh,
// a server's replies also arrive after a load balancer has moved the flow.
import type { Timer } from "#agent/base/clock.ts";
import type { OutboundSession, SessionUser } from "#agent/proxy/udp/session/outbound-session.ts";
import type { PlainSocket } from "./plain-socket.ts";
import type { UdpContext } from "./udp-context.ts";

/** Takes the flow's place in its sessions for flowIdleMs. It sends nothing, and never dials again. */
export class PreviousEndpoint implements SessionUser {
  readonly id: number;
  readonly onReply: SessionUser["onReply"];
  readonly program = undefined;
  readonly sipPorts = undefined;
  lastMs = 0;
  readonly #sessions: readonly OutboundSession[];
  readonly #plain: PlainSocket | undefined;
  readonly #timer: Timer;

  constructor(
    udp: UdpContext,
    flow: Pick<SessionUser, "id" | "onReply">,
    sessions: readonly OutboundSession[],
    plain: PlainSocket | undefined,
  ) {
    this.id = flow.id;
    this.onReply = flow.onReply;
    this.#sessions = sessions;
    this.#plain = plain;
    for (const session of sessions) session.users.set(this.id, this);
    plain?.stopSending();
    this.#timer = udp.proxy.deps.wheel.after(udp.bounds.flowIdleMs, () => this.close());
  }

  close(): void {
    this.#timer.cancel();
    // The flow may have returned to a session.
    for (const { users } of this.#sessions) if (users.get(this.id) === this) users.delete(this.id);
    this.#plain?.close();
  }

  ready(): void {}
  onRetired(): void {}
  onRefused(): void {}
  lost(): void {}
}
