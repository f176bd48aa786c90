// Finds the gateway routes that a change adds or moves, and that lack a protection which every
// earlier route to the same paths of the same app had. A writer's first route is compared with the
// hosts on which it could have had an earlier one, and any first route with the app's own port.

import type { LostProtection } from "#agent/api/operator/operator-api.ts";
import { addTo } from "#agent/base/add-to.ts";
import { timeSlices } from "#registry/changes/check-documents.ts";
import {
  admitsAnyone,
  type Comparison,
  type Loss,
  lossesBetween,
  type Traffic,
} from "./comparison.ts";
import { type EntryPoint, keyOf } from "./entry-points.ts";
import type { GatewayRoute } from "./gateway-routes.ts";
import { allAt, type MeshCoverage } from "./mesh-coverage.ts";
import { contains, MATCH_WORK } from "./request-sets.ts";

/** Yields to the event loop. Throws WorkExceeded. */
export async function routeLosses(how: Comparison): Promise<LostProtection[]> {
  const workloads = [how.before, how.after].flatMap((mesh) => mesh.workloadsNamed(how.affected));
  if (!workloads.some(({ spec }) => spec.process.agent)) return [];
  const [old, now] = [await routesIn(how.before), await routesIn(how.after)];
  const byService = new Map<string, GatewayRoute[]>();
  for (const route of old.values()) addTo(byService, route.service, route);
  // Several services may lead to one port of an app.
  const routesTo = (service: string): GatewayRoute[] => {
    const sharing = how.after.backendsOf(service).flatMap(({ target }) => target.backs ?? []);
    const names = new Set([service, ...sharing.flatMap(({ hosts }) => hosts)]);
    return [...names].flatMap((name) => byService.get(name) ?? []);
  };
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
    found.push(...publicationLosses(route, earlier, how));
    const isFirst = !earlier.some(({ appPath }) => contains(appPath, route.appPath));
    for (const listener of isFirst ? listeners : []) {
      await yieldIfDue();
      found.push(...firstRouteLosses(route, listener, how));
    }
  }
  for (const route of old.values().filter(({ authorizer }) => authorizer)) {
    await yieldIfDue();
    found.push(...authorizerLosses(route, old, now, how));
  }
  return found;
}

type Routes = ReadonlyMap<string, GatewayRoute>;

/** Finds the routes that take requests from an ExternalAuth filter: a wider one that remains, or a new one. */
function authorizerLosses(checked: GatewayRoute, old: Routes, now: Routes, how: Comparison) {
  how.after.work.spend(now.size * MATCH_WORK);
  const covers = (a: GatewayRoute, b: GatewayRoute) =>
    contains(a.host, b.host) && contains(a.path, b.path);
  const overlaps = (a: string, b: string) => contains(a, b) || contains(b, a);
  const near = [...now].filter(
    ([, { entry, host, path }]) =>
      listenerOf(entry) === listenerOf(checked.entry) &&
      overlaps(host, checked.host) &&
      overlaps(path, checked.path),
  );
  const isKept = near.some(
    ([, route]) => route.authorizer === checked.authorizer && covers(route, checked),
  );
  return near
    .filter(([, { service, authorizer }]) => service !== "" && authorizer !== checked.authorizer)
    .filter(([key, route]) => !isKept || (covers(checked, route) && !old.has(key)))
    .map(([, route]) => ({ subject: placeOf(route), protection: "an ExternalAuth filter" }));
}

const listenerOf = (entry: EntryPoint): string => `${entry.workload.title} ${keyOf(entry)}`;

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

/** A first route lends the gateway's identity to anonymous clients that the app may have rejected. */
function publicationLosses(route: GatewayRoute, earlier: readonly GatewayRoute[], how: Comparison) {
  const { before, after } = how;
  if (earlier.length > 0 || route.authorizer || how.writableNamespaces) return [];
  const at = (entry: EntryPoint): Traffic => ({ ...allAt(entry), path: route.appPath, entry });
  const isLost =
    admitsAnyone(after, route) &&
    before.backendsOf(route.service).some((entry) => !admitsAnyone(before, at(entry))) &&
    after.backendsOf(route.service).some((entry) => admitsAnyone(after, at(entry), route.entry));
  const protection = "the app's restriction of its clients";
  return isLost ? [{ subject: placeOf(route), protection }] : [];
}

const listenersIn = (mesh: MeshCoverage): EntryPoint[] =>
  mesh.workloadsNamed(mesh.gateways).flatMap((workload) => mesh.entryPointsOf(workload));

async function routesIn(mesh: MeshCoverage): Promise<Map<string, GatewayRoute>> {
  const routes = new Map<string, GatewayRoute>();
  const yieldIfDue = timeSlices();
  for (const entry of listenersIn(mesh)) {
    await yieldIfDue();
    const listener = listenerOf(entry);
    for (const route of mesh.routes.at(entry)) {
      const { host, path, appPath, regex, service, servicePort, authorizer } = route;
      const key = [listener, host, path, appPath, regex, service, servicePort, authorizer];
      routes.set(key.join(" "), route);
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
