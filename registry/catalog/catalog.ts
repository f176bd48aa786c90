// Where the mesh's services and endpoints come from, behind an interface: Workload resources and the hosts that joined declare them;
// sources (registry/sources) only add services that no resource declares.

import type { DiscoveredService } from "../../agent/api/operator/discovered.ts";
import type { ResourceDocument } from "../../agent/api/schema/document.ts";
import type { CatalogEndpoint, CatalogService } from "../../agent/api/session/session.ts";
import type { Problem, Result } from "../../agent/base/result.ts";
import type { Reservation } from "./virtual-addresses.ts";

/** A host that joined, and what its token granted it. */
export interface CatalogHost {
  readonly name: string;
  /** `NAMESPACE/ACCOUNT` */
  readonly serviceAccounts: readonly string[];
  readonly addresses: readonly string[];
  /** See HostRecord. */
  readonly taken?: readonly string[];
  readonly ready?: readonly string[];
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
  /** Virtual addresses that changed hands: to be stored with the change that caused it. */
  readonly reservationsChanged: readonly Reservation[];
  /** Warnings: what is declared and has no effect yet, and why. */
  readonly warnings: readonly Problem[];
}

export interface Catalog {
  /** An error refuses the change that led here: it names the resources that contradict each other. */
  view(input: CatalogInput): Result<CatalogView, readonly Problem[]>;
}
