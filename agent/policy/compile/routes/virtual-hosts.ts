// Virtual hosts of a gateway's port, while the rules for them are gathered from several Gateways and VirtualServices.
import type { VirtualHost } from "../../gateway-ports.ts";
import type { HttpRoute } from "../../routing.ts";
import { reachable } from "./route-fields.ts";

interface Draft {
  readonly routes: HttpRoute[];
  /** Titles of the rules that gave them. */
  readonly from: string[];
  wantsHttps: boolean;
}

export class HostDrafts {
  readonly #byName = new Map<string, Draft>();

  #of(name: string): Draft {
    const draft = this.#byName.get(name) ?? { routes: [], from: [], wantsHttps: false };
    this.#byName.set(name, draft);
    return draft;
  }

  redirect(name: string): void {
    this.#of(name).wantsHttps = true;
  }

  /** Does nothing for a rule that the name has already: two servers may lead it there. */
  add(name: string, rule: string, routes: readonly HttpRoute[]): void {
    const draft = this.#of(name);
    if (draft.from.includes(rule)) return;
    draft.from.push(rule);
    const last = routes.findIndex(isCatchAll);
    draft.routes.push(...(last < 0 ? routes : routes.slice(0, last + 1)));
  }

  /** Names with the same rules are one virtual host. */
  finish(): VirtualHost[] {
    const hosts = new Map<string, VirtualHost & { readonly names: string[] }>();
    for (const [name, { routes, from, wantsHttps }] of this.#byName) {
      const key = `${wantsHttps} ${from.join()}`;
      const known = hosts.get(key);
      const rest = { routes: catchAllLast(routes), ...(wantsHttps ? { wantsHttps } : {}) };
      if (known === undefined) hosts.set(key, { names: [name], ...rest });
      else known.names.push(name);
    }
    return [...hosts.values()];
  }
}

/** Rules of several VirtualServices for one host are one list, in which a route that takes everything hides no other, as in Istio. */
const catchAllLast = (routes: readonly HttpRoute[]): HttpRoute[] =>
  reachable([...routes.filter((route) => !isCatchAll(route)), ...routes.filter(isCatchAll)]);

/** Without any match, or by one of the two that people write for it: `prefix: /` and `regex: .*`. Whether the gateway is the source that a match
 *  asks for is settled before. */
function isCatchAll({ matches: [match] }: HttpRoute): boolean {
  if (match === undefined) return true;
  const {
    uri,
    ignoreUriCase: _,
    sourceLabels: _labels,
    sourceNamespace: _namespace,
    ...others
  } = match;
  if (Object.values(others).some((condition) => !Array.isArray(condition) || condition.length > 0))
    return false;
  if (uri === undefined) return true;
  return uri.is === "prefix" ? uri.value === "/" : uri.is === "regex" && uri.value === ".*";
}
