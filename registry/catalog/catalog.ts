// Types of the service catalog, which computes the mesh's services and endpoints. Workload
// resources and joined hosts declare them. Discovery sources (registry/sources) only add services
// that no resource declares.

import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type {
  AddressClaim,
  CatalogEndpoint,
  CatalogService,
  ReleasedAddress,
} from "#agent/api/session/session.ts";
import type { Problem } from "#agent/base/result.ts";
import type { Reservation } from "./virtual-addresses.ts";

export const claimOf = ({ claims }: CatalogHost, address: string): AddressClaim | undefined =>
  claims?.find((claim) => claim.address === address);

/** A joined host and its grant. */
export interface CatalogHost {
  readonly name: string;
  /** `NAMESPACE/ACCOUNT` */
  readonly serviceAccounts: readonly string[];
  readonly addresses: readonly string[];
  /** See HostRecord. */
  readonly portConflicts?: readonly string[];
  readonly claims?: readonly AddressClaim[];
  readonly ready?: readonly string[];
  readonly drained?: readonly string[];
  readonly joinedAtMs?: number;
}

export interface CatalogInput {
  readonly resources: readonly ResourceDocument[];
  readonly hosts: readonly CatalogHost[];
  readonly reservations: readonly Reservation[];
  readonly discovered: readonly DiscoveredService[];
  /** Workloads of tasks that are not ready, as `NAMESPACE/NAME`. */
  readonly unready?: ReadonlySet<string>;
  readonly nowMs: number;
}

export interface CatalogView {
  /** Sorted by host. */
  readonly services: readonly CatalogService[];
  /** By the service's host; a service without endpoints has an empty list. */
  readonly endpoints: ReadonlyMap<string, readonly CatalogEndpoint[]>;
  /** The same endpoints in the lists that become config units. Absent: a service has one list. */
  readonly shards?: ReadonlyMap<string, readonly (readonly CatalogEndpoint[])[]>;
  /** Changed virtual IP reservations. Store them with the change that caused them. */
  readonly reservationsChanged: readonly Reservation[];
  /** Absent: none. */
  readonly released?: readonly ReleasedAddress[];
  /** Declarations that have no effect yet, each with the reason. */
  readonly warnings: readonly Problem[];
}
