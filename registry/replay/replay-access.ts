// Replays a recorded call through a port's PeerAuthentication and AuthorizationPolicies. The agent's
// authorization runs on the best and the worst case of the unknown rules. The outcome is known if
// both agree.
import type { RequestAttributes } from "#agent/api/messages/call-record.ts";
import type { AuthorizationRule, AuthorizationRules } from "#agent/policy/authorization-rules.ts";
import { decide, needsServerName, violatesStrictMtls } from "#agent/policy/authz/authorize.ts";
import { type Action, reachedPort } from "#agent/policy/authz/clauses.ts";
import type { InboundPort, LocalWorkload } from "#agent/policy/local-workload.ts";
import { isInScope, type PolicyScope } from "#agent/policy/policy-scope.ts";
import { type KnownConnection, KnownRequest, some, type Truth } from "./known-call.ts";
import { certain, dependsOn, type Outcome } from "./outcome.ts";
import { IDENTITY, type ReplayInput, rulesForClient, ruleTruth } from "./rule-truth.ts";

export interface CalledPort {
  readonly workload: LocalWorkload;
  readonly port: InboundPort;
}

export function replayAccess(
  called: CalledPort,
  connection: KnownConnection,
  recorded: RequestAttributes,
): Outcome {
  const { workload, port } = called;
  const { authorization } = workload;
  const input = inputOf(called, connection, recorded);
  if (connection.mayChangeIdentity && port.mtls === "strict") return dependsOn(IDENTITY);
  if (violatesStrictMtls(input.caller, port))
    return certain("refused", `${port.mtlsBy?.policy ?? "the port"} requires mTLS`);
  const needsHello = port.endsTls !== undefined || (port.isTls && needsServerName(authorization));
  if (
    (needsHello && !connection.isTls) ||
    (port.protocol === "http" && connection.protocol === "tcp")
  )
    return dependsOn("the client's protocol");
  const { deny, allow, extAuthz = [] } = authorization;
  const custom = extAuthz.map(({ policies }) => policies);
  const hasUnknownScope = (policy: PolicyScope): boolean =>
    typeof appliesTo(policy, input) === "string";
  if (connection.side === "gateway" && [deny, allow, ...custom].flat().some(hasUnknownScope))
    return dependsOn("the host", [deny, allow, custom, workload.tokenRules]);
  return authorize(called, input);
}

/** The call as the policies of this port see it. */
export function inputOf(
  { workload, port }: CalledPort,
  connection: KnownConnection,
  recorded: RequestAttributes,
): ReplayInput {
  const { caller, source = "", service, isServiceNamed, serverName } = connection;
  const destination = reachedPort(
    port,
    connection.destination,
    isServiceNamed ? service : undefined,
  );
  const isHttp = connection.protocol === "http" && port.protocol !== "tcp";
  const readsSni = connection.side === "gateway" || port.isTls || port.endsTls !== undefined;
  const seen = afterPlugins(workload, recorded);
  const tokenRules = workload.tokenRules?.filter(
    (rule) => seen.authority === undefined || isInScope(rule, destination, seen.authority),
  );
  return {
    connection,
    caller: { identity: caller, address: source },
    destination,
    request: isHttp ? new KnownRequest(seen, tokenRules) : undefined,
    serverName: (readsSni && serverName) || undefined,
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

export function appliesTo(
  policy: PolicyScope,
  { connection, destination, request }: ReplayInput,
): Truth {
  const host = request ? request.recorded.authority : connection.serverName;
  if (host === undefined && policy.clients !== undefined) return "the host";
  return isInScope(policy, destination, host);
}

interface Evaluated {
  readonly policy: string;
  readonly truth: Truth;
  readonly unknownRules: readonly AuthorizationRule[];
}

function evaluate(
  policies: readonly AuthorizationRules[],
  input: ReplayInput,
  action: Action,
): Evaluated[] {
  return policies
    .filter((policy) =>
      isInScope(policy, input.destination, input.request?.authority ?? input.serverName),
    )
    .map(({ policy, rules }) => {
      const unknownRules: AuthorizationRule[] = [];
      const truth = some(rulesForClient(rules, input), (rule) => {
        const found = ruleTruth(rule, input, action);
        if (typeof found === "string") unknownRules.push(rule);
        return found;
      });
      return { policy, truth, unknownRules };
    });
}

const MATCH_ALL: readonly AuthorizationRule[] = [{ from: [], to: [], when: [] }];
const assuming = (policies: readonly Evaluated[], unknownMatches: boolean): AuthorizationRules[] =>
  policies.map(({ policy, truth }) => ({
    policy,
    rules: truth === true || (truth !== false && unknownMatches) ? MATCH_ALL : [],
  }));
const anyOf = (policies: readonly Evaluated[]): Truth => some(policies, ({ truth }) => truth);
const basisOf = (policies: readonly Evaluated[]) =>
  anyOf(policies) === true ? [] : policies.flatMap(({ unknownRules }) => unknownRules);

function authorize(called: CalledPort, sent: ReplayInput): Outcome {
  const { authorization } = called.workload;
  const checks = (authorization.extAuthz ?? [])
    .map(({ provider, policies }) => ({ provider, policies: evaluate(policies, sent, "deny") }))
    .filter(({ policies }) => anyOf(policies) !== false);
  const provider = sent.request && checks[0]?.provider.name;
  const input =
    provider === undefined
      ? sent
      : inputOf(called, sent.connection, afterExtAuthz(sent.request?.recorded ?? {}));
  const deny = evaluate(authorization.deny, input, "deny");
  const allow = evaluate(authorization.allow, input, "allow");
  const verdict = (isBest: boolean) => {
    const extAuthz = checks.map((one) => ({ ...one, policies: assuming(one.policies, !isBest) }));
    return decide(
      { deny: assuming(deny, !isBest), allow: assuming(allow, isBest), extAuthz },
      input,
    );
  };
  const best = verdict(true);
  if (!best.allowed) return certain("refused", best.reason);
  const tokenRules = input.request?.tokenRules ?? [];
  const tls = called.port.endsTls;
  if (provider === undefined && tokenRules.length === 0 && verdict(false).allowed)
    return certain("passes", "", tls);
  const attribute = [deny, allow, ...checks.map(({ policies }) => policies)]
    .map(anyOf)
    .find((one) => typeof one === "string");
  const checked = checks.map((one) => [one.provider.name, basisOf(one.policies)]);
  return dependsOn(
    provider === undefined ? (attribute ?? "the token") : `the ext_authz provider ${provider}`,
    [basisOf(deny), basisOf(allow), checked, tokenRules, tls],
  );
}
