// Finds the gateway routes that a change adds or moves, and that lack a protection which every
// earlier route to the same paths of the same app had. A writer's first route is compared with the
// hosts on which it could have had an earlier one.

import type { LostProtection } from "#agent/api/operator/operator-api.ts";
import { addTo } from "#agent/base/add-to.ts";
import { timeSlices } from "#registry/changes/check-documents.ts";
import { type Comparison, type Loss, lossesBetween, type Traffic } from "./comparison.ts";
import { DYNAMIC, type EntryPoint, keyOf } from "./entry-points.ts";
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
  const listeners = how.writableNamespaces ? listenersIn(how.before) : [];
  const found: LostProtection[] = [];
  const yieldIfDue = timeSlices();
  for (const [key, route] of now) {
    // port-losses.ts compares the policies of a route that stays.
    if (old.has(key) || route.service === "") continue;
    const earlier = routesToSamePort(route, routesTo(route.service), how);
    for (const losses of lossesOf(route, earlier, how)) {
      await yieldIfDue();
      found.push(...losses.map(({ protection }) => ({ subject: placeOf(route), protection })));
    }
    const isFirst = !earlier.some(({ appPath }) => contains(appPath, route.appPath));
    for (const listener of isFirst ? listeners : []) {
      await yieldIfDue();
      found.push(...firstRouteLosses(route, listener, how));
    }
  }
  return found;
}

const placeOf = ({ title, host, entry, service }: GatewayRoute): string =>
  `the route of ${title} from ${host}:${entry.port} to ${service}`;

/** Without this, a writer could delete a protected route, and later add an unprotected one. */
function firstRouteLosses(route: GatewayRoute, entry: EntryPoint, how: Comparison) {
  if (!how.before.routes.isGranted(entry, route.namespace)) return [];
  how.after.work.spend(1);
  const subject = `${placeOf(route)} (a first route needs the protections of ${entry.host}:${entry.port})`;
  return lossesBetween(
    { entry, host: entry.host, path: route.appPath },
    { ...trafficOf(route, route.appPath), hasOtherRewrite: rewriteOf(route) !== "" },
    how,
  ).map(({ protection }) => ({ subject, protection }));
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

const listenersIn = (mesh: MeshCoverage): EntryPoint[] =>
  mesh.workloads
    .filter(({ spec }) => spec.process.agent)
    .flatMap((workload) => mesh.entryPointsOf(workload));

async function routesIn(mesh: MeshCoverage): Promise<Map<string, GatewayRoute>> {
  const routes = new Map<string, GatewayRoute>();
  const yieldIfDue = timeSlices();
  for (const entry of listenersIn(mesh)) {
    await yieldIfDue();
    const listener = `${entry.workload.title} ${keyOf(entry)}`;
    for (const route of mesh.routes.at(entry)) {
      const { host, path, appPath, regex, service, servicePort } = route;
      routes.set([listener, host, path, appPath, regex, service, servicePort].join(" "), route);
    }
  }
  return routes;
}

function routesToSamePort(route: GatewayRoute, all: readonly GatewayRoute[], how: Comparison) {
  how.after.work.spend(all.length * MATCH_WORK);
  return all.filter(
    ({ service, servicePort }) =>
      service !== route.service ||
      !servicePort ||
      !route.servicePort ||
      servicePort === route.servicePort,
  );
}

/** Yields the losses for each part of the app's paths that an earlier route forwarded too. */
function* lossesOf(route: GatewayRoute, earlier: readonly GatewayRoute[], how: Comparison) {
  const { work } = how.after;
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
