// The inputs from which the policy of an HTTP filter is compiled for one workload.

import type { WorkloadSpec } from "../../../api/ironmesh/workload.ts";
import type { InboundPort } from "../../local-workload.ts";
import type { HostResolver } from "../../match/hosts.ts";
import type { SlotDraft } from "../inputs/allocators.ts";
import type { ProblemList, Rule } from "../inputs/rule.ts";
import type { Sources } from "../inputs/sources.ts";
import type { ServiceSource } from "../services/services.ts";
import type { PolicyTarget } from "./policy-targets.ts";

export interface FilterInputs {
  readonly workload: Rule<WorkloadSpec>;
  readonly target: PolicyTarget;
  readonly inboundPorts: readonly InboundPort[];
  readonly hosts: HostResolver;
  readonly services: readonly ServiceSource[];
  /** The workload's ports without a declared protocol, as text. Empty: none. */
  readonly undeclared: string;
  /** All resources, by kind and in order of precedence. */
  readonly sources: Sources;
  readonly mesh: { readonly rootNamespace: string; readonly trustDomain: string };
  /** Paths are matched as in policies (authorization.ts). */
  readonly ignoresTrailingSlash: boolean;
  /** Allocates counters that all data threads share. */
  readonly slots: SlotDraft;
  readonly problems: ProblemList;
}
