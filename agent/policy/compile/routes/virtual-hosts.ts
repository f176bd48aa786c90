// Builds the virtual hosts of a gateway port from the rules of several Gateways and
// VirtualServices.
import { routeOwners, type VirtualHost } from "#agent/policy/gateway-ports.ts";
import type { HttpRoute } from "#agent/policy/routing.ts";
import { reachable } from "./route-fields.ts";

interface Draft {
  readonly routes: HttpRoute[];
  /** Titles of the rules that contributed the routes. */
  readonly from: string[];
  /** The Gateway API Gateways that contributed routes, and those with a listener for the name. */
  readonly gateways: string[];
  readonly listening: string[];
  wantsHttps: boolean;
}

export class HostDrafts {
  readonly #byName = new Map<string, Draft>();

  #of(name: string): Draft {
    return this.#byName.getOrInsertComputed(name, () => ({
      routes: [],
      from: [],
      gateways: [],
      listening: [],
      wantsHttps: false,
    }));
  }

  redirect(name: string): void {
    this.#of(name).wantsHttps = true;
  }

  /** A listener's host has a virtual host even without routes, so that no wider one serves it. */
  listen(name: string, gateway: string): void {
    this.#of(name).listening.push(gateway);
  }

  /** Ignores a rule that the name already has, because two servers may add the same one. */
  add(
    name: string,
    rule: string,
    routes: readonly HttpRoute[],
    gateways: Iterable<string> = [],
  ): void {
    const draft = this.#of(name);
    draft.gateways.push(...gateways);
    if (draft.from.includes(rule)) return;
    draft.from.push(rule);
    const last = routes.findIndex(isCatchAll);
    draft.routes.push(...(last < 0 ? routes : routes.slice(0, last + 1)));
  }

  /** Names with the same rules share one virtual host. */
  finish(): VirtualHost[] {
    const hosts = new Map<string, VirtualHost & { readonly names: string[] }>();
    for (const [name, { routes, from, gateways, listening, wantsHttps }] of this.#byName) {
      const owners = routeOwners(from.length === 0 ? listening : gateways);
      const key = `${wantsHttps} ${owners.gateways} ${from.join()}`;
      const known = hosts.get(key);
      const rest = { routes: catchAllLast(routes), ...(wantsHttps ? { wantsHttps } : {}) };
      if (known === undefined) hosts.set(key, { names: [name], ...owners, ...rest });
      else known.names.push(name);
    }
    return [...hosts.values()];
  }
}

/**
 * Moves catch-all routes to the end, so that they do not shadow the routes of other VirtualServices
 * for the host, as in Istio.
 */
const catchAllLast = (routes: readonly HttpRoute[]): HttpRoute[] =>
  reachable([...routes.filter((route) => !isCatchAll(route)), ...routes.filter(isCatchAll)]);

/**
 * True for a route without a match, or with `prefix: /` or `regex: .*`. Source conditions are
 * ignored, because they were already evaluated against the gateway.
 */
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
