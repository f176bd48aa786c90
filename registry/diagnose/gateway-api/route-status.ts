// Computes the status of Gateway API routes: for each parent, whether the route is attached and
// whether its backends resolve.
import type { GatewayApiStatus } from "#agent/api/gateway-api/status.ts";
import { kindsWith } from "#agent/api/kinds.ts";
import type { ParentRefSpec } from "#agent/api/schema/route-refs.ts";
import type { RouteKind } from "#agent/policy/compile/inputs/reference-grants.ts";
import type { Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import { AttachedRoutes } from "#agent/policy/compile/routes/attached-routes.ts";
import { type ResolverDeps, resolveBackend } from "#agent/policy/compile/routes/backends.ts";
import { CONTROLLER, type Listener } from "#agent/policy/compile/routes/listeners.ts";
import { type AttachedRoute, backendsOf } from "#registry/auth/route-rules.ts";
import { type Cause, conditionOf, Rejections } from "./conditions.ts";

export const ROUTE_KINDS = kindsWith("appliesTo", "parentRefs");

type Deps = Omit<ResolverDeps, "problems"> & {
  readonly sources: Sources;
  /** The titles of the Gateways and ListenerSets of other controllers. */
  readonly foreign: Pick<ReadonlySet<string>, "has">;
};

export class RouteStatuses {
  /** By the route's title. */
  readonly byTitle = new Map<string, GatewayApiStatus>();
  readonly #attached: AttachedRoutes<AttachedRoute>[] = [];
  readonly #deps: Deps;

  constructor(deps: Deps) {
    this.#deps = deps;
    for (const kind of ROUTE_KINDS) this.#add(kind, deps.sources[kind]);
  }

  /** The number of routes that are attached to the listener. */
  countAt(listener: Listener): number {
    return this.#attached.reduce((sum, one) => sum + one.at(listener).length, 0);
  }

  #add(kind: RouteKind, routes: readonly Rule<AttachedRoute>[]): void {
    const problems = new Rejections();
    const attached = new AttachedRoutes(kind, routes, { ...this.#deps, problems });
    this.#attached.push(attached);
    for (const route of routes) {
      const own = (route.spec.parentRefs ?? []).filter((ref) => !this.#isForeign(route, ref));
      const roles = new Set(own.map((ref) => attached.isConsumerOf(ref)));
      const unresolved = new Map([...roles].map((is) => [is, this.#unresolved(kind, route, is)]));
      const parents = own.map((parentRef) => ({
        parentRef,
        controllerName: CONTROLLER,
        conditions: [
          conditionOf("Accepted", problems.of(parentRef)),
          conditionOf("ResolvedRefs", unresolved.get(attached.isConsumerOf(parentRef))),
        ],
      }));
      this.byTitle.set(route.title, { parents });
    }
  }

  /** A controller reports only on its own parents. */
  #isForeign(route: Rule<unknown>, ref: ParentRefSpec): boolean {
    const { kind = "Gateway", namespace = route.namespace, name } = ref;
    return this.#deps.foreign.has(`${kind.replace(/^X/, "")} ${namespace}/${name}`);
  }

  #unresolved(kind: RouteKind, route: Rule<AttachedRoute>, isConsumer: boolean): Cause | undefined {
    const problems = new Rejections();
    const [from, deps] = [
      { ...route, kind },
      { ...this.#deps, problems },
    ];
    for (const [path, ref] of backendsOf(route.spec))
      resolveBackend(from, ref, path, isConsumer, deps);
    return problems.first;
  }
}
