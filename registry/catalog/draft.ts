// Services as they are being gathered from resources and other catalogs, before they have virtual addresses.
import type { CatalogEndpoint } from "../../agent/api/session/session.ts";
import type { Problem } from "../../agent/base/result.ts";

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
  /** Known by a server name of TLS alone: no virtual address leads to it. */
  isNameOnly?: boolean;
  /** As CatalogService has it. */
  readonly isFound?: true;
  readonly isForeign?: true;
  /** Of a service that no resource declares. */
  readonly source?: string;
}

export interface Gathered {
  readonly drafts: Map<string, Draft>;
  readonly errors: Problem[];
  readonly warnings: Problem[];
  /** As CatalogInput has it. */
  readonly unready: ReadonlySet<string>;
  /** Of hosts. */
  readonly networks: ReadonlyMap<string, string>;
}

/** A service's canonical host. */
export const serviceHostOf = (name: string, namespace: string): string =>
  `${name}.${namespace}.mesh`;
