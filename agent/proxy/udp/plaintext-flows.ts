// Flows of callers without an agent, where the PeerAuthentication lets them in, and of this host's containers. Policy is asked as for all others.
import type { CapturedDatagram } from "../../base/net/datagrams.ts";
import { callerOutside } from "../connection/callers.ts";
import { arrivesUnproven, type Inbound } from "../context/arrival.ts";
import type { MeshView } from "../context/mesh-view.ts";
import { udpInboundFor } from "./destination.ts";
import { FlowTable } from "./flow-table.ts";
import { InboundFlow } from "./inbound-flow.ts";
import { claimFlow, type UdpContext } from "./udp-context.ts";

export class OutsiderFlows extends FlowTable<string, InboundFlow> {
  readonly #udp: UdpContext;

  constructor(udp: UdpContext) {
    super(udp.bounds.flowsMax);
    this.#udp = udp;
  }

  /** `identity`: a container's. Undefined: there are too many. */
  begin(
    { flowKey, from, to }: CapturedDatagram,
    inbound: Inbound,
    identity: string | undefined,
  ): InboundFlow | undefined {
    const { plane, datagrams } = this.#udp;
    const share = callerOutside(plane.context.shares, { peerAddress: from.address });
    if (!claimFlow(this.#udp, share, this)) return undefined;
    const answerer = datagrams.answerer(to, from);
    const flow = new InboundFlow(this.#udp, inbound, {
      caller: { identity, address: from.address },
      share,
      arrival: { is: "plain", ...to, ...(identity === undefined ? {} : { caller: identity }) },
      peerPort: from.port,
      answer: (bytes, start, end) => answerer.send(bytes, start, end),
    });
    this.add(flowKey, flow);
    return flow;
  }

  /** A new snapshot. */
  refresh(view: MeshView): void {
    this.endIf((flow) => {
      const inbound = udpInboundFor(view, flow.arrival);
      if (inbound === undefined || arrivesUnproven(flow.caller, inbound.at.port)) return true;
      flow.refresh(inbound);
      return false;
    });
  }
}
