// The rules for the probes of the host's own firewall (agent/os/host/firewall-probe.ts). They
// surround the host's input chains, and follow its output chains.

import { FIREWALL_PROBE, REWRITTEN_PORT } from "#agent/os/sys/marks.ts";
import { type GuardChain, type MakeRule, priority } from "./chain.ts";

export const IS_PROBE = priority(FIREWALL_PROBE.priority);
export const FIREWALL_PROBES = {
  afterOutput: `${IS_PROBE} goto probe_sent`,
  /** It must precede the guard's own checks, which would reject the packet. */
  beforeInput: `${IS_PROBE} goto ${FIREWALL_PROBE.chain}`,
  afterInput: `${IS_PROBE} goto probe_passed`,
  skip: `${IS_PROBE} return`,
};

export function firewallProbeChains(rule: MakeRule): GuardChain[] {
  const families = (["ip", "ip6"] as const).map((ip) => {
    // The real addresses and ports follow 20 bytes of TCP or UDP. nft 1.1 copies such raw bits only to
    // raw bits, which leaves the IPv4 checksum wrong. Linux verifies it before the input hook.
    const [bits, sourceAt] = ip === "ip" ? [32, 96] : [128, 64];
    const address = (at: number): string =>
      `@nh,${sourceAt + at * bits},${bits} set @th,${160 + at * bits},${bits}`;
    const ports = `@th,0,32 set @th,${160 + 2 * bits},32`;
    const toAll = `${ip} daddr set ${FIREWALL_PROBE.group[ip]}`;
    const ttl = ip === "ip" ? "ip ttl" : "ip6 hoplimit";
    return {
      probe_sent: `${ip} saddr set ${ip} daddr ${toAll} ${ports}`,
      // Masquerading may have changed the source meanwhile.
      [FIREWALL_PROBE.chain]: `${ttl} set 64 ${address(0)} ${address(1)} ${ports}`,
      // After a forged reply, the probe would have passed as part of an established flow.
      probe_passed: `ct state != established ${toAll} th dport set ${REWRITTEN_PORT}`,
    };
  });
  return (["probe_sent", FIREWALL_PROBE.chain, "probe_passed"] as const).map((name) => ({
    name,
    hook: "",
    rules: [...families.map((family) => `${family[name]} accept`), "drop"].map((text) =>
      rule(text, "firewall probe"),
    ),
  }));
}
