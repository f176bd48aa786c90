// Finds the gateway routes that a change adds or moves, and that lack a protection which every
// earlier route to the same paths of the same app had.

import type { LostProtection } from "#agent/api/operator/operator-api.ts";
import { addTo } from "#agent/base/add-to.ts";
import { timeSlices } from "#registry/changes/check-documents.ts";
import { type Comparison, type Loss, lossesBetween, type Traffic } from "./comparison.ts";
import { DYNAMIC, keyOf } from "./entry-points.ts";
import type { GatewayRoute } from "./gateway-routes.ts";
import type { MeshCoverage } from "./mesh-coverage.ts";
import { contains, MATCH_WORK } from "./request-sets.ts";

/** Yields to the event loop. Throws WorkExceeded. */
export async function routeLosses(how: Comparison): Promise<LostProtection[]> {
  const [old, now] = [await routesIn(how.before), await routesIn(how.after)];
  const byService = new Map<string, GatewayRoute[]>();
  for (const route of old.values()) addTo(byService, route.service, route);
  const aliases = servicesBySharedPort(how.after);
  const routesTo = (service: string): GatewayRoute[] =>
    [...new Set([service, ...(aliases.get(service) ?? []).flat()])].flatMap(
      (name) => byService.get(name) ?? [],
    );
  const found: LostProtection[] = [];
  const yieldIfDue = timeSlices();
  for (const [key, route] of now) {
    // port-losses.ts compares the policies of a route that stays.
    if (old.has(key) || route.service === "") continue;
    const { title, host, entry, service } = route;
    const place = `the route of ${title} from ${host}:${entry.port} to ${service}`;
    for (const losses of lossesOf(route, routesTo(service), how)) {
      await yieldIfDue();
      for (const { protection } of losses) found.push({ subject: place, protection });
    }
  }
  return found;
}

/** For each service, the groups of services that lead to one of its app ports. */
function servicesBySharedPort(mesh: MeshCoverage): Map<string, (readonly string[])[]> {
  const groups = new Map<string, (readonly string[])[]>();
  for (const workload of mesh.workloads.filter(({ backs }) => backs.length > 1))
    for (const { port, target } of mesh.entryPointsOf(workload)) {
      const group = port === DYNAMIC ? [] : (target.backs ?? []).flatMap(({ hosts }) => hosts);
      mesh.work.spend(group.length ** 2 * MATCH_WORK);
      for (const service of group) addTo(groups, service, group);
    }
  return groups;
}

async function routesIn(mesh: MeshCoverage): Promise<Map<string, GatewayRoute>> {
  const routes = new Map<string, GatewayRoute>();
  const yieldIfDue = timeSlices();
  const gateways = mesh.workloads.filter(({ spec }) => spec.process.agent);
  for (const entry of gateways.flatMap((workload) => mesh.entryPointsOf(workload))) {
    await yieldIfDue();
    const listener = `${entry.workload.title} ${keyOf(entry)}`;
    for (const route of mesh.routesAt(entry)) {
      const { host, path, appPath, regex, service, servicePort } = route;
      routes.set([listener, host, path, appPath, regex, service, servicePort].join(" "), route);
    }
  }
  return routes;
}

/** Yields the losses for each part of the app's paths that an earlier route forwarded too. */
function* lossesOf(route: GatewayRoute, all: readonly GatewayRoute[], how: Comparison) {
  const { work } = how.after;
  work.spend(all.length * MATCH_WORK);
  const earlier = all.filter(
    ({ service, servicePort }) =>
      service !== route.service ||
      !servicePort ||
      !route.servicePort ||
      servicePort === route.servicePort,
  );
  const parts = earlier
    .map(({ appPath }) => appPath)
    .filter((path) => contains(route.appPath, path));
  for (const appPath of new Set([route.appPath, ...parts])) {
    work.spend(earlier.length * MATCH_WORK);
    let losses: Loss[] = [];
    for (const other of earlier.filter((other) => contains(other.appPath, appPath))) {
      work.spend(1);
      const host = contains(other.host, route.host) ? route.host : other.host;
      losses = lossesBetween(
        { ...trafficOf(other, appPath), host },
        { ...trafficOf(route, appPath), hasOtherRewrite: rewriteOf(route) !== rewriteOf(other) },
        how,
      );
      // A client could already choose that route.
      if (losses.length === 0) break;
    }
    yield losses;
  }
}

const rewriteOf = ({ path, appPath, regex }: GatewayRoute): string =>
  regex ?? (path === appPath ? "" : `${path} ${appPath}`);

/** The requests that reach the app at `part` of the route's paths. Policies see them before a rewrite. */
function trafficOf({ entry, host, path, appPath, regex }: GatewayRoute, part: string): Traffic {
  const isPrefix = regex === undefined && path.endsWith("*") && appPath.endsWith("*");
  return {
    entry,
    host,
    path: isPrefix ? path.slice(0, -1) + part.slice(appPath.length - 1) : path,
  };
}
