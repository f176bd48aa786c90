// Intermediate form of services, collected from resources and sources before virtual IPs are
// allocated.

import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import type { Problem } from "#agent/base/result.ts";

export interface Draft {
  readonly host: string;
  readonly name: string;
  readonly namespace: string;
  /** By number, UDP ports by `NUMBER/udp`. */
  readonly ports: Map<
    number | string,
    { port: number; name: string; protocol: string; from: string }
  >;
  readonly endpoints: CatalogEndpoint[];
  /** Matched only by its TLS server name (SNI). It has no virtual IP. */
  isNameOnly?: boolean;
  /** See CatalogService. */
  isHeadless?: true;
  readonly isDiscovered?: true;
  readonly isForeign?: true;
  readonly clusterIps?: readonly string[];
  /** A discovered service's rows, which hold its endpoints. */
  readonly rows?: readonly DiscoveredService[];
  /** The discovery source, for a service that no resource declares. */
  readonly source?: string;
}

export interface Gathered {
  readonly drafts: Map<string, Draft>;
  readonly errors: Problem[];
  readonly warnings: Problem[];
  /** See CatalogInput. */
  readonly unready: ReadonlySet<string>;
  /** The network of each host. */
  readonly networks: ReadonlyMap<string, string>;
}

/** A service's canonical host. */
export const serviceHostOf = (name: string, namespace: string): string =>
  `${name}.${namespace}.mesh`;

export const canonicalHost = (written: string): string => written.toLowerCase().replace(/\.$/, "");
