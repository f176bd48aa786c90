// Replays a recorded call through a port's PeerAuthentication and AuthorizationPolicies.

import type { RequestAttributes } from "#agent/api/messages/call-record.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import type { GatewayRoutes } from "#agent/policy/authz/attributes.ts";
import { needsServerName, violatesStrictMtls } from "#agent/policy/authz/authorize.ts";
import { reachedPort } from "#agent/policy/authz/clauses.ts";
import { directPortOf, hasAllowPolicy, KEPT_OUT } from "#agent/policy/authz/kept-out.ts";
import {
  anyMatches,
  decideCase,
  type EvaluatedPolicy,
  evaluatePolicies,
  findUnknown,
  scopeTruth,
} from "#agent/policy/authz/partial-call.ts";
import { unexportedTo } from "#agent/policy/authz/partner-exports.ts";
import { otherReadings } from "#agent/policy/authz/readings.ts";
import type { InboundPort, LocalWorkload } from "#agent/policy/local-workload.ts";
import { coversHost } from "#agent/policy/oidc/policy.ts";
import { isInScope, type PolicyScope } from "#agent/policy/policy-scope.ts";
import { type KnownConnection, KnownRequest } from "./known-call.ts";
import { certain, dependsOn, type Outcome } from "./outcome.ts";
import { candidates, IDENTITY, matchesPath, missing, type ReplayInput } from "./replay-input.ts";

export interface CalledPort {
  readonly workload: LocalWorkload;
  readonly port: InboundPort;
  readonly routes?: GatewayRoutes | undefined;
}

export function replayAccess(
  called: CalledPort,
  connection: KnownConnection,
  recorded: RequestAttributes,
): Outcome {
  const { workload, port } = called;
  const { authorization } = workload;
  const input = inputOf(called, connection, recorded);
  const { service } = input.destination;
  const partner = unexportedTo(connection.caller, workload.identity, port, service);
  if (partner !== undefined) return certain("refused", `not exported to the partner ${partner}`);
  if (connection.mayChangeIdentity && port.mtls === "strict") return dependsOn(IDENTITY);
  if (violatesStrictMtls(input.caller, port))
    return certain("refused", `${port.mtlsBy?.policy ?? "the port"} requires mTLS`);
  if (isHidden(port, connection) && !hasAllowPolicy(authorization, input.destination))
    return certain("refused", KEPT_OUT.bind_address);
  const needsHello = port.endsTls !== undefined || (port.isTls && needsServerName(authorization));
  if (
    (needsHello && !connection.isTls) ||
    (port.protocol === "http" && connection.protocol === "tcp")
  )
    return dependsOn("the client's protocol");
  const { deny, allow, extAuthz = [] } = authorization;
  const custom = extAuthz.map(({ policies }) => policies);
  const hasUnknownScope = (policy: PolicyScope): boolean =>
    typeof scopeTruth(policy, input) === "string";
  if (connection.side === "gateway" && [deny, allow, ...custom].flat().some(hasUnknownScope))
    return dependsOn("the host", [deny, allow, custom, workload.tokenRules, workload.oidc]);
  return authorize(called, input);
}

/** True if the app does not listen where a client of another host called it. */
function isHidden(port: InboundPort, { source, destination }: KnownConnection): boolean {
  const isRemote = source !== undefined && source !== destination && !isLoopback(source);
  return isRemote && !port.isGateway && directPortOf(port, destination) === undefined;
}

/** The call as the policies of this port see it. */
export function inputOf(
  { workload, port, routes }: CalledPort,
  connection: KnownConnection,
  recorded: RequestAttributes,
): ReplayInput {
  const { caller, source = "", service, isServiceNamed, serverName } = connection;
  const reached = reachedPort(port, connection.destination, isServiceNamed ? service : undefined);
  const destination = routes === undefined ? reached : { ...reached, routes };
  const isHttp = connection.protocol === "http" && port.protocol !== "tcp";
  const readsSni = connection.side === "gateway" || port.isTls || port.endsTls !== undefined;
  const seen = afterPlugins(workload, recorded);
  const tokenRules = workload.tokenRules?.filter(
    (rule) => seen.authority === undefined || isInScope(rule, destination, seen.authority),
  );
  const client = { identity: caller, address: source };
  const logins = workload.oidc?.filter(
    (policy) =>
      seen.authority === undefined ||
      coversHost(policy, { caller: client, destination, request: new KnownRequest(seen) }),
  );
  return {
    connection,
    caller: client,
    destination,
    request: isHttp
      ? new KnownRequest(seen, logins ? [...(tokenRules ?? []), ...logins] : tokenRules)
      : undefined,
    serverName: (readsSni && serverName) || undefined,
    missing,
    matchesPath,
    candidates,
  };
}

/** A plug-in may change any part of a request. */
export const afterPlugins = (
  workload: LocalWorkload | undefined,
  recorded: RequestAttributes,
): RequestAttributes => (workload?.plugins === undefined ? recorded : {});

/** An ext_authz provider may add headers and query parameters. */
export const afterExtAuthz = (recorded: RequestAttributes): RequestAttributes => ({
  ...recorded,
  nameBits: undefined,
  hasQuery: undefined,
});

const basisOf = (policies: readonly EvaluatedPolicy[]) =>
  anyMatches(policies) === true ? [] : policies.flatMap(({ unknownRules }) => unknownRules);

const withReadPath = (call: ReplayInput): ReplayInput =>
  call.reading ? { ...call, request: call.request?.withPath(call.reading.path) } : call;

function authorize(called: CalledPort, sent: ReplayInput): Outcome {
  const { authorization } = called.workload;
  const checks = (authorization.extAuthz ?? [])
    .map(({ provider, policies }) => ({
      provider,
      policies: evaluatePolicies(policies, sent, "deny"),
    }))
    .filter(({ policies }) => anyMatches(policies) !== false);
  const provider = sent.request && checks[0]?.provider.name;
  const input =
    provider === undefined
      ? sent
      : inputOf(called, sent.connection, afterExtAuthz(sent.request?.recorded ?? {}));
  const readings = [input, ...otherReadings(input).map(withReadPath)].map((call) => ({
    deny: evaluatePolicies(authorization.deny, call, "deny"),
    allow: evaluatePolicies(authorization.allow, call, "allow"),
    extAuthz: checks,
  }));
  for (const reading of readings) {
    const best = decideCase(reading, input, "best");
    if (!best.allowed) return certain("refused", best.reason);
  }
  const uncertain = readings.find((reading) => !decideCase(reading, input, "worst").allowed);
  const tokenRules = input.request?.tokenRules ?? [];
  if (provider === undefined && tokenRules.length === 0 && uncertain === undefined)
    return certain("passes");
  const evaluated = uncertain ?? readings[0];
  const { deny = [], allow = [] } = evaluated ?? {};
  const attribute = evaluated && findUnknown(evaluated);
  const checked = checks.map((one) => [one.provider.name, basisOf(one.policies)]);
  return dependsOn(
    provider === undefined ? (attribute ?? "the token") : `the ext_authz provider ${provider}`,
    [basisOf(deny), basisOf(allow), checked, tokenRules],
  );
}
