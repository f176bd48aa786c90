// The default redirect input of the namespace tests, and helpers to vary it.

import type { Runner } from "#agent/os/process/exec.ts";
import { restrictToSupported } from "#agent/redirect/guard/guard.ts";
import type { RedirectInput } from "#agent/redirect/plan/input.ts";
import { planRedirect, type RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { AGENT_UID, HOST } from "./lab.ts";

export const REVIEWS_UID = 54_301;
export const RATINGS_UID = 54_302;
export const UNMANAGED_UID = 54_399;
export const APP_PORT = 9_080;
export const VIP4 = "240.240.0.1";
export const VIP6 = "2001:2::1";

export const BACKENDS = [
  { name: "nft-backed iptables", backend: "iptables", variant: "nft" },
  { name: "legacy iptables", backend: "iptables", variant: "legacy" },
  { name: "nft", backend: "nft", variant: "default" },
] as const;
export type Backend = (typeof BACKENDS)[number];
/** The backends for slow suites. */
export const BACKENDS_TRIED: readonly Backend[] = withRepeats(...BACKENDS);

export function planned(backend: Backend, changes: Partial<RedirectInput> = {}): RedirectPlan {
  const plan = planRedirect(inputFor(backend, changes));
  if (!plan.ok) throw new Error(JSON.stringify(plan.error));
  return plan.value;
}

export async function supportedInput(input: RedirectInput, runner: Runner) {
  const supported = await restrictToSupported(input, runner);
  if (!supported.ok) throw new Error(supported.error);
  return supported.value;
}

export function inputFor(backend: Backend, changes: Partial<RedirectInput> = {}): RedirectInput {
  return {
    backend: backend.backend,
    variant: backend.variant,
    agentUid: AGENT_UID,
    mode: "declared",
    workloads: [
      {
        name: "default/reviews",
        outboundPort: 14_481,
        owner: { is: "uid", uid: REVIEWS_UID },
        appPorts: [APP_PORT],
      },
      {
        name: "default/ratings",
        outboundPort: 14_482,
        owner: { is: "gid", gid: RATINGS_UID },
        appPorts: [],
      },
    ],
    hostListenerPort: 15_001,
    inboundPort: 15_006,
    containerPort: 15_007,
    containerBridges: [],
    meshPort: 15_008,
    dnsPort: 15_053,
    listenerRange: [14_481, 14_994],
    resolvers: [],
    vip4: "240.240.0.0/16",
    vip6: "2001:2::/48",
    endpoints: [[HOST.ip, 7_000]],
    hasIpv6: true,
    exclusions: { uids: [], cidrs: [], ports: [] },
    sshPorts: [],
    ...changes,
  };
}
