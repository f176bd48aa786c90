// Types for the breakdown of a service's traffic by version, endpoint and route
// (docs/design/telemetry.md).
import type { Dimension, Figures, Health } from "./edges.ts";

/** The row for names beyond a limit, and for names that the server cannot verify. */
export const OTHER = "(other)";
/** The route of a request to which the client's agent responded without forwarding it. */
export const LOCAL_REPLY = "(local reply)";

/** GET /v1/breakdown?window=SECONDS&service=HOST. Without `service`: the versions of all services. */
export interface BreakdownView {
  readonly windowSeconds: number;
  /** Only rows with traffic, ordered by service and name. */
  readonly rows: readonly BreakdownRow[];
  /** One sentence for each cause of missing traffic. */
  readonly missing: readonly string[];
}

export interface BreakdownRow {
  readonly service: string;
  readonly by: Dimension;
  /** A `version` label, an `ADDRESS:PORT`, or a route's name as the access log writes it. */
  readonly name: string;
  /** An endpoint's host and version, if the catalog has them. */
  readonly host?: string | undefined;
  readonly version?: string | undefined;
  /** Its share of the service's requests and connections, from 0 to 1. */
  readonly share: number;
  readonly health: Health;
  readonly figures: Figures;
}
