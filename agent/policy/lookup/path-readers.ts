// Determines whether a rule, route, plug-in or authorizer reads the path of a request. By default, the
// proxy normalizes only such a path, because clients may sign theirs (S3).
import type { OperationMatch } from "#agent/policy/authorization-rules.ts";
import type { AuthzInput } from "#agent/policy/authz/attributes.ts";
import { isAnyOperation } from "#agent/policy/authz/clauses.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { matchesListener } from "#agent/policy/plugins.ts";
import { isInScope, type PolicyScope } from "#agent/policy/policy-scope.ts";
import type { HttpRoute } from "#agent/policy/routing.ts";
import { coversService } from "./rate-limits.ts";

type Policies = Pick<
  LocalWorkload,
  "authorization" | "oidc" | "rateLimits" | "bodyLimits" | "externalRateLimits" | "plugins"
>;

/** For an inbound or gateway port. Policies that never deny, such as dry runs, do not count. */
export function policiesReadPath(workload: Policies, input: AuthzInput): boolean {
  const { destination, request } = input;
  const applies = (scope: PolicyScope = {}) => isInScope(scope, destination, request?.authority);
  const listener = destination.isGateway ? "gateway" : "inbound";
  for (const plugin of workload.plugins ?? [])
    if (matchesListener(plugin, listener, destination.port) && applies(plugin.scope)) return true;
  const readers = knownReaders.get(workload) ?? findReaders(workload);
  return readers.some(({ scope, to }) => applies(scope) && isAnyOperation(to, input, "deny"));
}

/** For the requests that a workload sends to `port` of the service with the canonical `host`. */
export const outboundPoliciesReadPath = (
  { plugins = [], rateLimits = [] }: Policies,
  host: string | undefined,
  port: number,
): boolean =>
  plugins.some((plugin) => matchesListener(plugin, "outbound", port)) ||
  rateLimits.some(
    (limit) => limit.outboundHosts && coversService(limit, host) && limit.to.some(hasPaths),
  );

/** A policy, and the hosts and ports at which it reads paths. */
interface ReadingPolicy {
  readonly scope: PolicyScope;
  readonly to: readonly OperationMatch[];
}

const knownReaders = new WeakMap<Policies, readonly ReadingPolicy[]>();
const hasPaths = ({ paths, notPaths }: OperationMatch): boolean =>
  (paths ?? notPaths) !== undefined;

type Rules = readonly { readonly to: readonly OperationMatch[] }[];
const withPaths = (rules: Rules) => rules.flatMap(({ to }) => to.filter(hasPaths));
const allOperations = (rules: Rules) => rules.flatMap(({ to }) => (to.length === 0 ? [{}] : to));

function findReaders(workload: Policies): readonly ReadingPolicy[] {
  const { oidc = [], rateLimits = [], bodyLimits = [], externalRateLimits = [] } = workload;
  const { deny, allow, extAuthz = [] } = workload.authorization;
  const descriptors = externalRateLimits.flatMap((limit) =>
    limit.isDryRun ? [] : limit.descriptors,
  );
  const sendingPath = descriptors.filter(({ entries }) =>
    entries.some((entry) => entry.is === "header" && entry.name === ":path"),
  );
  const limits = rateLimits.filter(({ outboundHosts, isDryRun }) => !outboundHosts && !isDryRun);
  const readers = [
    ...[...deny, ...allow].map((policy) => reader(policy, withPaths(policy.rules))),
    ...extAuthz
      .flatMap(({ policies }) => policies)
      .map((policy) => reader(policy, allOperations(policy.rules))),
    ...oidc.map((policy) => reader(policy, policy.to)),
    ...bodyLimits.map(({ scope, rules }) => reader(scope, withPaths(rules))),
    reader({}, [...withPaths([...limits, ...descriptors]), ...allOperations(sendingPath)]),
  ].filter(({ to }) => to.length > 0);
  knownReaders.set(workload, readers);
  return readers;
}

function reader(scope: PolicyScope, operations: readonly OperationMatch[]): ReadingPolicy {
  // `notHosts` is omitted, because its meaning depends on the policy's action.
  const sites = operations.map(({ hosts, ports, notPorts }) => ({ hosts, ports, notPorts }));
  return { scope, to: [...new Map(sites.map((site) => [JSON.stringify(site), site])).values()] };
}

const knownRoutes = new WeakMap<readonly HttpRoute[], boolean>();

/** True if a route matches on the path or rewrites it. The prefix `/` matches every path unread. */
export function routesReadPath(routes: readonly HttpRoute[]): boolean {
  const isRead =
    knownRoutes.get(routes) ??
    routes.some(
      ({ matches, action, authorizer }) =>
        authorizer !== undefined ||
        matches.some(
          ({ uri }) => uri !== undefined && (uri.is !== "prefix" || uri.value !== "/"),
        ) ||
        (action.is === "redirect" && action.prefixRewrite !== undefined) ||
        (action.is === "forward" &&
          (action.rewrite?.uri ?? action.rewrite?.uriRegex) !== undefined),
    );
  knownRoutes.set(routes, isRead);
  return isRead;
}
