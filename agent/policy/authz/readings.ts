// The other readings of a call. A policy protects an app only if it holds for each of them.
import { type PathReading, pathReadings, unchanged } from "#agent/policy/match/path-readings.ts";
import type { RequestView } from "#agent/policy/request-view.ts";
import type { AuthzInput, GatewayRoutes } from "./attributes.ts";

const NONE: readonly never[] = [];
/** A target that no policy names, so that only those for the whole workload apply. */
const NO_SERVICE = [""];

/**
 * Returns the call with each other path that its app may read, and as a call to each of the Gateways
 * or services that share its host or port. Empty for most calls, which then cause no allocation.
 */
export function otherReadings<Input extends AuthzInput>(input: Input): readonly Input[] {
  const paths = otherPaths(input.request, input.destination.routes);
  const targets = sharingTargets(input);
  return paths.length + targets.length === 0 ? NONE : combine(input, paths, targets);
}

function combine<Input extends AuthzInput>(
  input: Input,
  paths: readonly PathReading[],
  targets: readonly string[],
): Input[] {
  const { destination } = input;
  return [destination, ...targets.map((onlyTarget) => ({ ...destination, onlyTarget }))]
    .flatMap((to) =>
      [undefined, ...paths].map((reading) => ({ ...input, destination: to, reading })),
    )
    .slice(1);
}

export function otherPaths(
  request: RequestView | undefined,
  routes: GatewayRoutes | undefined,
): readonly PathReading[] {
  if (request === undefined) return NONE;
  const readings = pathReadings(request.path);
  const equivalents = routes?.equivalentPaths(request) ?? NONE;
  return equivalents.length === 0 ? readings : readings.concat(equivalents.flatMap(withReadings));
}

const withReadings = (path: string): PathReading[] => [
  { path, readPattern: unchanged },
  ...pathReadings(path),
];

/** One target's ALLOW policy or login must not admit the calls of another. */
function sharingTargets({ request, destination, serverName }: AuthzInput): readonly string[] {
  const { routes, service, isShared, isDynamic } = destination;
  if (isDynamic) return NO_SERVICE;
  if (routes === undefined) return isShared && service !== undefined ? [service] : NONE;
  const gateways = routes.gatewaysFor(request?.authority ?? serverName);
  return gateways.length > 1 ? gateways : NONE;
}
