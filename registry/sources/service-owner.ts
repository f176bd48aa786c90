// Decides which tasks may back a discovered service. Pure. A task's author can name any service, so
// a name belongs to the unit that the platform authorizes: a Nomad namespace, a Mesos framework, or
// one app of Marathon.

import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import { matchesPattern } from "#agent/policy/authz/patterns.ts";

/** An admin's list of the Marathon apps and pods that may back a service. */
export interface ServiceApps {
  readonly name: string;
  readonly principal: string;
  /** Ids, or prefixes that end with `*`. */
  readonly apps: readonly string[];
}

interface Claim {
  readonly owner: string;
  /** The id of Marathon's app or pod. */
  readonly app: string | undefined;
  /** The service's name derives from that id, and not from a label. */
  readonly isOwnName: boolean;
}

/** `claims` is not empty. An owner retains a name while it is `stored`, even without tasks. */
export function chooseOwner<T extends Claim>(
  claims: readonly T[],
  stored: DiscoveredService | undefined,
  listed: ServiceApps | undefined,
): { readonly owner: string; readonly app?: string | undefined; readonly accepted: T[] } {
  const owner = listed?.principal ?? stored?.owner ?? (claims[0] as T).owner;
  const own = claims.filter((claim) => claim.owner === owner);
  if (listed !== undefined) {
    const isListed = ({ app = "" }: T) => listed.apps.some((id) => matchesPattern(id, app));
    return { owner, accepted: own.filter(isListed) };
  }
  const first =
    own.find(({ app }) => app === undefined) ?? own.find(({ isOwnName }) => isOwnName) ?? own[0];
  const app = stored?.app ?? first?.app;
  return { owner, app, accepted: own.filter((claim) => claim.app === app) };
}
