// Plaintext UDP flows to local workloads, from local containers and, if the PeerAuthentication
// permits it, from clients without an agent. They are authorized like all other flows.
import type { CapturedDatagram } from "#agent/base/net/datagrams.ts";
import { violatesStrictMtls } from "#agent/policy/authz/authorize.ts";
import { externalCaller } from "#agent/proxy/connection/callers.ts";
import type { Inbound } from "#agent/proxy/context/arrival.ts";
import { digestOf } from "#agent/proxy/udp/flow-file/flow-id.ts";
import { PortRecord } from "#agent/proxy/udp/flow-file/source-ports.ts";
import { servedInbound } from "./destination.ts";
import { FlowTable } from "./flow-table.ts";
import { InboundFlow } from "./inbound-flow.ts";
import { claimFlow, type UdpContext } from "./udp-context.ts";

export class PlaintextFlows extends FlowTable<string, InboundFlow> {
  readonly #udp: UdpContext;

  constructor(udp: UdpContext) {
    super(udp.bounds.flowsMax);
    this.#udp = udp;
  }

  /** `identity` is set for a container. Returns undefined if the connection limit is reached. */
  begin(
    { flowKey, from, to }: CapturedDatagram,
    inbound: Inbound,
    identity: string | undefined,
  ): InboundFlow | undefined {
    const { proxy, datagrams } = this.#udp;
    const share = externalCaller(proxy.context.shares, { peerAddress: from.address });
    if (!claimFlow(this.#udp, share, this)) return undefined;
    const replySender = datagrams.replySender(to, from);
    const key = `${from.port} ${from.address} ${to.port} ${to.address} ${identity}`;
    const { name, check } = digestOf(this.#udp, key);
    const record = new PortRecord(this.#udp, name, check);
    if (record.former !== undefined) this.#udp.announceFlow?.({ key: flowKey, hasDatagram: true });
    const flow = new InboundFlow(this.#udp, inbound, {
      caller: { identity, address: from.address },
      share,
      arrival: { is: "plain", ...to, ...(identity === undefined ? {} : { caller: identity }) },
      peerPort: from.port,
      record,
      reply: (bytes, start, end, ipFields) => replySender.send(bytes, start, end, ipFields),
    });
    this.add(flowKey, flow);
    return flow;
  }

  /** Leaves the flow's port and its record to another thread. */
  release(flowKey: string): void {
    const flow = this.get(flowKey);
    flow?.sharePort();
    flow?.end();
  }

  /** Applies a new snapshot. */
  refresh(): void {
    this.endIf((flow) => {
      const inbound = servedInbound(this.#udp.proxy, flow.arrival);
      if (inbound === undefined || violatesStrictMtls(flow.caller, inbound.at.port)) return true;
      flow.refresh(inbound);
      return false;
    });
  }
}
