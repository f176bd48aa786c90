// Checks cross-namespace references against ReferenceGrants.

import type { ReferenceGrantSpec } from "#agent/api/gateway-api/gateway-api.ts";
import type { KindWith } from "#agent/api/kinds.ts";
import { GATEWAY_API_GROUP } from "#agent/api/schema/constants.ts";
import type { Rule } from "./rule.ts";

export type RouteKind = KindWith<"appliesTo", "parentRefs">;

/** A resource that references another. Its kind determines which ReferenceGrant applies. */
export interface Referrer {
  readonly kind: "Gateway" | "ListenerSet" | RouteKind;
  readonly namespace: string;
  readonly title: string;
}

export class ReferenceGrants {
  /**
   * One key per permitted pair of source and target. The name `*` means all targets of that kind.
   */
  readonly #granted = new Set<string>();

  constructor(grants: readonly Rule<ReferenceGrantSpec>[]) {
    for (const { namespace, spec } of grants)
      for (const from of spec.from)
        for (const to of spec.to)
          if (from.group === GATEWAY_API_GROUP && to.group === "")
            this.#granted.add(
              `${from.kind} ${from.namespace} ${to.kind} ${namespace} ${to.name ?? "*"}`,
            );
  }

  /** Within a namespace no grant is needed. */
  allow(
    from: Referrer,
    kind: "Service" | "Secret" | "ConfigMap",
    namespace: string,
    name: string,
  ): boolean {
    if (from.namespace === namespace) return true;
    const keyPrefix = `${from.kind} ${from.namespace} ${kind} ${namespace}`;
    return this.#granted.has(`${keyPrefix} ${name}`) || this.#granted.has(`${keyPrefix} *`);
  }
}
