// Lists the ports on which an agent with these options listens. See docs/operations/ports.md.

import { GOSSIP_PORT, MESH_PORT } from "#agent/api/schema/constants.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import { agentOf, type Facts, filesOf } from "#cli/check/facts.ts";

export interface AgentPort {
  readonly purpose: string;
  readonly protocol: "tcp" | "udp";
  readonly port: number;
  /** A loopback port conflicts only with listeners on loopback or on all addresses. */
  readonly on: "loopback" | "all";
}

const DNS = 15_053;

const tcp = (purpose: string, port: number, on: AgentPort["on"]): AgentPort => ({
  purpose,
  port,
  on,
  protocol: "tcp",
});

/** No agent serves without these. */
export const LISTENERS: readonly AgentPort[] = [
  tcp("outbound", 15_001, "loopback"),
  tcp("inbound", 15_006, "all"),
  tcp("containers", 15_007, "all"),
  tcp("mesh", MESH_PORT, "all"),
];

export function agentPorts(facts: Facts): readonly AgentPort[] {
  const { dns, redirect, metricsListener: metrics } = facts.options;
  // The agent has no listener for a workload without a certificate. The `trust` group reports that.
  const certificates = filesOf(facts)?.certificates;
  const isCertified = ({ identity }: { readonly identity: string }): boolean =>
    certificates === undefined || certificates.some((one) => one.identity === identity);
  const metricsOn = isLoopback(metrics.address) ? "loopback" : "all";
  return [
    ...LISTENERS,
    ...(dns && redirect !== "none" ? [tcp("DNS", DNS, "loopback")] : []),
    tcp("gossip", GOSSIP_PORT, "all"),
    { purpose: "gossip", protocol: "udp", port: GOSSIP_PORT, on: "all" },
    ...(metrics.port === 0 ? [] : [tcp("metrics", metrics.port, metricsOn)]),
    ...(agentOf(facts)?.snapshot?.workloads ?? [])
      .filter(isCertified)
      .map((workload) =>
        tcp(
          `outbound of ${workload.namespace}/${workload.name}`,
          workload.outboundPort,
          "loopback",
        ),
      ),
  ];
}
