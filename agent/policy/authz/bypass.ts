// Decides whether a connection that is older than its port's declaration may stay open. The agent
// and the prediction of a change share this rule.
import { isOpen } from "#agent/policy/authorization-rules.ts";
import type { InboundPort, LocalWorkload } from "#agent/policy/local-workload.ts";

export const toleratesBypass = (workload: LocalWorkload, { mtls }: InboundPort): boolean =>
  mtls !== "strict" && !hasPolicy(workload);

/** True if a policy can deny a request. */
const hasPolicy = (one: LocalWorkload): boolean =>
  !isOpen(one.authorization) ||
  [one.tokenRules, one.oidc, one.plugins, one.bodyLimits, one.externalRateLimits].some(Boolean) ||
  one.concurrencyLimit !== undefined ||
  one.rateLimits?.some(({ outboundHosts, isDryRun }) => !outboundHosts && !isDryRun) === true;
