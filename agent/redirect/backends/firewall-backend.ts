// The interface of a firewall backend: nft (nft-kernel.ts), or iptables with ipset
// (iptables-kernel.ts). test/netns/firewall-backend.test.ts runs one contract against both.
import type { Result } from "#agent/base/result.ts";
import type { NftObject } from "#agent/os/netlink/nft-socket.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import type { ExecError } from "#agent/os/process/exec-error.ts";
import type { AddressPort } from "#agent/redirect/plan/input.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";

export interface EndpointChanges {
  readonly add: readonly AddressPort[];
  readonly remove: readonly AddressPort[];
}

/** Covers the redirect's rules and sets. Routes and the guard are the same for all backends. */
export interface FirewallBackend {
  /** Makes the kernel match the plan. Returns true if anything changed. An error changes nothing. */
  apply(plan: RedirectPlan, runner: Runner): Promise<Result<boolean, ExecError>>;
  /** Compares the kernel with the plan. Returns one sentence per difference. */
  diff(plan: RedirectPlan, runner: Runner): Promise<Result<string[], ExecError>>;
  /** Changes only these set elements. Adding a present one or removing an absent one succeeds. */
  updateEndpoints(changes: EndpointChanges, runner: Runner): Promise<Result<void, ExecError>>;
  /** Removes all our rules and sets. Succeeds if there are none. */
  remove(runner: Runner): Promise<Result<void, ExecError>>;
  /** Tries another way to add the NFQUEUE rule, after the plan was applied without it. */
  addFallbackQueueRule?(plan: RedirectPlan): void;
  /** The plan in the syntax of the backend's program. */
  describe(plan: RedirectPlan): string;
  /** The chains and ipsets that the drift detector watches. */
  objects(plan: RedirectPlan): {
    readonly chains: readonly NftObject[];
    readonly ipsets: readonly string[];
  };
}
