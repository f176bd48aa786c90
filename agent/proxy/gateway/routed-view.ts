// The request as a gateway's routes see it. As in Envoy, its x-forwarded-for already ends with the
// client's address, so a client cannot select a route for another address.
import { FORWARDED_FOR } from "#agent/policy/authz/client-address.ts";
import type { EndUser } from "#agent/policy/end-user.ts";
import { forwardedChain } from "#agent/proxy/context/identity-headers.ts";
import type { InboundFilters } from "#agent/proxy/filters/inbound-filters.ts";
import { HeadView } from "#agent/proxy/http/request/head-view.ts";

export class RoutedView extends HeadView {
  readonly #view: HeadView;
  readonly #filters: Pick<InboundFilters, "caller" | "overridden">;

  constructor(view: HeadView, filters: Pick<InboundFilters, "caller" | "overridden">) {
    super(view.head);
    this.#view = view;
    this.#filters = filters;
  }

  override get user(): EndUser | undefined {
    return this.#view.user;
  }
  override header(lowerCaseName: string): string | undefined {
    return this.#forwardedFor(lowerCaseName) ?? super.header(lowerCaseName);
  }
  override headerValues(lowerCaseName: string): readonly string[] {
    const chain = this.#forwardedFor(lowerCaseName);
    return chain === undefined ? super.headerValues(lowerCaseName) : [chain];
  }

  /** Undefined for another header, and if a filter has replaced this one. */
  #forwardedFor(name: string): string | undefined {
    if (name !== FORWARDED_FOR || this.#filters.overridden.includes(name)) return undefined;
    return forwardedChain(this.head, this.#filters.caller);
  }
}
