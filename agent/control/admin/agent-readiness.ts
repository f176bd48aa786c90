// The agent's readiness, for `/healthz/ready` and its metric. A load balancer sends traffic only to
// a ready host, so readiness fails before the host stops serving, and while it cannot serve.
import type { Snapshot } from "#agent/policy/snapshot.ts";

export interface ReadinessFacts {
  readonly isStopping: boolean;
  /** True if every thread serves the snapshot, and the redirect is in place. */
  readonly isServing: boolean;
  /** Set if the host's firewall blocks the mesh's traffic within the host. */
  readonly blocked?: string | undefined;
  readonly snapshot: Pick<Snapshot, "host"> | undefined;
  readonly certificates: readonly { readonly identity: string; readonly notAfterMs: number }[];
  /** Set if the host has gateways, and none can serve. */
  readonly gatewayReason: string | undefined;
  readonly wallMs: number;
}

/** Returns why the agent is not ready, or undefined if it is. */
export function notReadyReason(facts: ReadinessFacts): string | undefined {
  const { snapshot, certificates, wallMs } = facts;
  if (facts.isStopping) return "the agent is shutting down";
  if (!facts.isServing || snapshot === undefined)
    return "no snapshot is served yet, or the redirect is being restored";
  if (facts.blocked !== undefined) return facts.blocked;
  // Workloads other than gateways do not count. A namespace's writer could otherwise take the whole
  // host out of its load balancer.
  const { identity } = snapshot.host;
  return certificates.some((own) => own.identity === identity && own.notAfterMs > wallMs)
    ? facts.gatewayReason
    : `no valid certificate for ${identity}; see \`meshctl status --agent\``;
}
