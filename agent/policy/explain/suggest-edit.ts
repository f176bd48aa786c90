// Suggests the smallest policy edit that would allow a denied call. It offers only edits that match
// the call literally, and never a value that would act as a pattern (`*`). A property test applies
// the edits and evaluates the call again.

import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import { writtenPrincipal } from "#agent/api/security/unmatchable.ts";
import { isUserPrincipal } from "#agent/api/security/user-principals.ts";
import { CHANGES_MAX, type PolicyChange } from "#agent/api/session/explain.ts";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import type {
  AuthorizationRule,
  AuthorizationRules,
  ConditionMatch,
} from "#agent/policy/authorization-rules.ts";
import { NO_ALLOW_POLICY, violatesStrictMtls } from "#agent/policy/authz/authorize.ts";
import { isDropped } from "#agent/policy/authz/clauses.ts";
import { accountOf, namespaceOf } from "#agent/policy/authz/identity-parts.ts";
import {
  type Attribute,
  alternativesTruth,
  clauseTruth,
  conditionTruth,
  decideCase,
  type EvaluatedPolicies,
  ruleTruth,
  splitClauses,
} from "#agent/policy/authz/partial-call.ts";
import { partnerOf } from "#agent/policy/authz/partners.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import { isStrictByAddress } from "#agent/policy/local-workload.ts";
import type { Caller } from "#agent/policy/request-view.ts";
import { attributeValue, type CalledWorkload, type ExplainInput } from "./explain-input.ts";

export interface Suggestion {
  /** All of these edits are needed together. */
  readonly changes: readonly PolicyChange[];
  readonly notes: readonly string[];
}

/** Expects a call that may be denied. */
export function suggestEdits(
  workload: CalledWorkload,
  { deny, allow, extAuthz }: EvaluatedPolicies,
  port: InboundPort,
  input: ExplainInput,
): Suggestion {
  const decided = decideCase({ deny: [], allow, extAuthz: [] }, input, "worst");
  const isKeptOut = decided.policy === undefined && input.keptOutBy !== undefined;
  const allowPolicies = allow.map(({ policy }) => policy);
  // ext_authz checks only requests, so CUSTOM policies act as DENY for a connection.
  const customPolicies =
    input.request === undefined ? extAuthz.flatMap(({ policies }) => policies) : [];
  const admission = (): Part =>
    partnerOf(input) === undefined
      ? allowance(workload.namespace, allowPolicies, input)
      : partnerAllowance(workload, allowPolicies, input, decided.policy === NO_ALLOW_POLICY);
  const parts = [
    violatesStrictMtls(input.caller, port) ? allowPlaintext(workload, port) : NOTHING,
    ...[...customPolicies, ...deny].flatMap(({ policy }) => exclusions(policy, input)),
    decided.allowed ? NOTHING : admission(),
    isKeptOut ? firstAllowance(workload, input) : NOTHING,
  ];
  if (parts.some(({ isImpossible }) => isImpossible))
    return { changes: [], notes: parts.flatMap(({ notes = [] }) => notes) };
  const changes = parts.flatMap(({ changes: some = [] }) => some);
  if (changes.length > CHANGES_MAX)
    return { changes: [], notes: [`it would take ${changes.length} edits: rewrite the policies`] };
  return {
    changes,
    notes: [...hostNotes(input.caller), ...parts.flatMap(({ notes = [] }) => notes)],
  };
}

const hostNotes = ({ identity }: Caller): string[] =>
  namespaceOf(identity) === SYSTEM_NAMESPACE
    ? [
        `the client is a host identity, which covers every process there that no Workload selects; prefer a Workload for the calling process`,
      ]
    : [];

type Policies = readonly AuthorizationRules[];

interface Part {
  readonly changes?: readonly PolicyChange[];
  readonly notes?: readonly string[];
  readonly isImpossible?: boolean;
}
const NOTHING: Part = {};
const impossible = (note: string): Part => ({ notes: [note], isImpossible: true });

// PeerAuthentication edits.

const BETTER =
  "safer than allowing plaintext: give the client an identity, with a Workload for its process on a host that has joined (`meshctl host token create`)";

function allowPlaintext({ name, namespace, labels }: CalledWorkload, port: InboundPort): Part {
  const { mtlsBy, appPort } = port;
  const notes = [BETTER];
  if (isStrictByAddress(port)) {
    const how = `with \`address: loopback\`, only a PeerAuthentication's \`portLevelMtls\` opens port ${appPort} to plaintext`;
    return { changes: [], notes: [how, BETTER] };
  }
  const base = { kind: "PeerAuthentication" } as const;
  const whole = mtlsBy?.policy ?? `${namespace}/default`;
  if (mtlsBy?.selects === true) {
    const path = `spec.portLevelMtls["${appPort}"].mode`;
    const widens = "every client that reaches the port, in plaintext";
    return {
      changes: [{ ...base, name: whole, edit: "set", path, value: "PERMISSIVE", widens }],
      notes,
    };
  }
  if (Object.keys(labels).length === 0) {
    const path = "spec.mtls.mode";
    const widens =
      "every client, in plaintext, to every workload that the policy applies to: this workload has no labels to select it by";
    return {
      changes: [{ ...base, name: whole, edit: "set", path, value: "PERMISSIVE", widens }],
      notes,
    };
  }
  const own = `${name}-permissive`;
  const value = {
    apiVersion: "security.istio.io/v1",
    kind: "PeerAuthentication",
    metadata: { name: own, namespace },
    spec: {
      selector: { matchLabels: labels },
      portLevelMtls: { [appPort]: { mode: "PERMISSIVE" } },
    },
  };
  const widens = "every client that reaches the port, in plaintext";
  return {
    changes: [{ ...base, name: `${namespace}/${own}`, edit: "create", path: "", value, widens }],
    notes,
  };
}

// DENY edits: exclude the client from every matching rule.

function exclusions({ policy, rules }: AuthorizationRules, input: ExplainInput): Part[] {
  return rules.flatMap((rule, i) => {
    if (ruleTruth(rule, input, "deny") === false) return [];
    const excluded = sourceOf(input.caller);
    if (excluded === undefined)
      return [
        impossible(
          `${policy} denies it, and the client has no known identity or address to exempt`,
        ),
      ];
    const path = `spec.rules[${i}].from`;
    const base = { kind: "AuthorizationPolicy", name: policy } as const;
    const widens = `everything else that ${policy} spec.rules[${i}] denies this client`;
    const [listed, value] = excluded;
    const clause = listed === "principals" ? "notPrincipals" : "notIpBlocks";
    if (rule.from.length === 0) {
      const source = { source: { [clause]: [value] } };
      return [{ changes: [{ ...base, edit: "add", path, value: source, widens } as const] }];
    }
    // A partner's path may have no account.
    const account =
      listed === "principals" ? (accountOf(input.caller.identity) ?? value) : undefined;
    return rule.from.map((source, j): Part => {
      if (alternativesTruth([source], input) === false) return NOTHING;
      // A source with service accounts cannot also have principals.
      const [field, negated, own] =
        account !== undefined && (source.serviceAccounts ?? source.notServiceAccounts)
          ? (["serviceAccounts", "notServiceAccounts", account] as const)
          : ([listed, clause, value] as const);
      if (field === "serviceAccounts" && partnerOf(input) !== undefined)
        return impossible(
          `${policy} ${path}[${j}] has service accounts, which cannot exempt only a partner's client: write it with principals`,
        );
      // A source that excludes all of its own values is invalid.
      if (source[field]?.every((one) => one === own || source[negated]?.includes(one)))
        return impossible(
          `${policy} ${path}[${j}] denies only this client: remove that source, or the rule if it has no other`,
        );
      const at = `${path}[${j}].source.${negated}`;
      return { changes: [{ ...base, edit: "add", path: at, value: own, widens }] };
    });
  });
}

// ALLOW edits: extend a rule that misses by one clause, or else add a new rule.

function allowance(namespace: string, all: Policies, input: ExplainInput): Part {
  const { identity } = input.caller;
  if (isUserPrincipal(identity))
    return impossible(
      `name ${identity} or one of its groups in the \`principals\` of an ALLOW policy: see /usr/share/doc/ironmesh/docs/tasks/port-forward.md`,
    );
  // A policy with an expiry may name only users.
  const allow = all.filter(({ rules }) => rules[0]?.expiresAtMs === undefined);
  if (allow.length === 0 && all.length > 0)
    return impossible("its ALLOW policies admit only users: write another one for this client");
  const extended = input.wantsOwnRule === true ? undefined : extendedRule(allow, input);
  return extended ?? ownRule(namespace, allow, input);
}

function firstAllowance(workload: CalledWorkload, { caller, destination }: ExplainInput): Part {
  const source = sourceOf(caller);
  if (source === undefined)
    return impossible("no edit is suggested: the client has no known identity or address");
  const value = allowPolicyFor(workload, [
    {
      from: [{ source: { [source[0]]: [source[1]] } }],
      to: [{ operation: { ports: [`${destination.port}`] } }],
    },
  ]);
  const name = `${workload.namespace}/${value.metadata.name}`;
  return {
    changes: [{ kind: "AuthorizationPolicy", name, edit: "create", path: "", value }],
    notes: [firstPolicyNote(workload)],
  };
}

const firstPolicyNote = ({ namespace, name }: CalledWorkload): string =>
  `the first ALLOW policy denies all other clients: \`meshctl policy suggest ${namespace}/${name}\` adds those that have called`;

/** A partner gets a policy of this workload alone, because another may select further exports. */
function partnerAllowance(
  workload: CalledWorkload,
  allow: Policies,
  input: ExplainInput,
  isFirst: boolean,
): Part {
  const operation = operationOf({ ...input, wantsOwnRule: true });
  if (operation === undefined) return impossible(NO_OPERATION);
  if (Object.keys(workload.labels).length === 0)
    return impossible("no edit is suggested: give the workload a label that a policy can select");
  const principals = [writtenPrincipal(input.caller.identity ?? "")];
  const rule = { from: [{ source: { principals } }], to: [{ operation }] };
  const value = allowPolicyFor(workload, [rule], "partners");
  const name = `${workload.namespace}/${value.metadata.name}`;
  const edit = allow.some(({ policy }) => policy === name)
    ? ({ edit: "add", path: "spec.rules", value: rule } as const)
    : ({ edit: "create", path: "", value } as const);
  const notes = isFirst ? [firstPolicyNote(workload)] : [];
  return { changes: [{ kind: "AuthorizationPolicy", name, ...edit }], notes };
}

/** A new ALLOW policy. It applies to the whole namespace if the workload has no labels. */
export const allowPolicyFor = (
  { name, namespace, labels }: Pick<CalledWorkload, "name" | "namespace" | "labels">,
  rules: readonly object[],
  clients = "clients",
) => ({
  apiVersion: "security.istio.io/v1",
  kind: "AuthorizationPolicy",
  metadata: { name: `${name}-${clients}`, namespace },
  spec: { ...(Object.keys(labels).length > 0 && { selector: { matchLabels: labels } }), rules },
});

function extendedRule(allow: Policies, input: ExplainInput): Part | undefined {
  for (const find of [byCaller, byOperation, byCondition]) {
    for (const { policy, rules } of allow) {
      for (const [i, rule] of rules.entries()) {
        // No addition can make an HTTP rule match an opaque connection.
        if (isDropped(rule, input, "allow")) continue;
        const found = find(rule, input);
        if (found === undefined) continue;
        const at = `spec.rules[${i}]`;
        const base = { kind: "AuthorizationPolicy", name: policy, edit: "add" } as const;
        const path = `${at}.${found.path}`;
        return { changes: [{ ...base, path, value: found.value, widens: found.widens(at) }] };
      }
    }
  }
  return undefined;
}

interface Found {
  readonly path: string;
  readonly value: unknown;
  widens(rule: string): string;
}

/** Finds an edit if the rule matches in everything but the source. */
function byCaller(rule: AuthorizationRule, input: ExplainInput): Found | undefined {
  const isNear = ruleTruth({ ...rule, from: [] }, input, "allow") === true;
  const sourceClause = sourceOf(input.caller);
  if (!isNear || sourceClause === undefined) return undefined;
  const [clause, value] = sourceClause;
  const at = rule.from.findIndex(
    (source) =>
      source[clause] !== undefined &&
      alternativesTruth([{ ...source, [clause]: undefined }], input) === true,
  );
  const widens = (path: string): string => `this client, to everything that ${path} allows`;
  return at < 0
    ? { path: "from", value: { source: { [clause]: [value] } }, widens }
    : { path: `from[${at}].source.${clause}`, value, widens };
}

function sourceOf(caller: Caller): readonly ["principals" | "ipBlocks", string] | undefined {
  const principal = caller.identity && writtenPrincipal(caller.identity);
  if (principal !== undefined) return isLiteral(principal) ? ["principals", principal] : undefined;
  return isOneAddress(caller.address) ? ["ipBlocks", caller.address] : undefined;
}

/** Finds an edit if the rule matches in everything but one list of one operation. */
function byOperation(rule: AuthorizationRule, input: ExplainInput): Found | undefined {
  if (ruleTruth({ ...rule, to: [] }, input, "allow") !== true) return undefined;
  for (const [i, operation] of rule.to.entries()) {
    const [miss, other] = splitClauses(operation).filter(
      (clause) => clauseTruth(clause, input, "allow") !== true,
    );
    const value = miss && valueFor(miss.reads, input);
    if (value === undefined || other !== undefined || miss?.name.startsWith("not")) continue;
    const widens = (path: string): string =>
      `all clients that ${path} names, to the same operation`;
    return { path: `to[${i}].operation.${miss?.name}`, value, widens };
  }
  return undefined;
}

/** The call's value as a policy would list it. One more value cannot admit a repeated header. */
function valueFor(attribute: Attribute, input: ExplainInput): string | undefined {
  const lines = attribute.is === "header" ? input.request?.headerValues(attribute.name) : undefined;
  if (input.missing?.(attribute) !== undefined || (lines?.length ?? 0) > 1) return undefined;
  const value = attributeValue(attribute, input);
  return value !== undefined && isLiteral(value) ? value : undefined;
}

/** Finds an edit if the rule matches in everything but the values of one condition. */
function byCondition(rule: AuthorizationRule, input: ExplainInput): Found | undefined {
  if (ruleTruth({ ...rule, when: [] }, input, "allow") !== true) return undefined;
  const isMiss = (condition: ConditionMatch) => conditionTruth(condition, input, "allow") !== true;
  const [miss, other] = rule.when.filter(isMiss);
  // Sources and destinations have their own fields in `from` and `to`.
  if (miss?.key.is !== "header" && miss?.key.is !== "connection.sni") return undefined;
  if (other !== undefined || isMiss({ ...miss, values: undefined })) return undefined;
  const value = valueFor(miss.key, input);
  const widens = (path: string): string => `all clients that ${path} names, with that value`;
  const path = `when[${rule.when.indexOf(miss)}].values`;
  return value === undefined ? undefined : { path, value, widens };
}

const NO_OPERATION =
  "no edit is suggested: the method or path was not recorded, or a policy would read it as a pattern";
const UNCONDITIONAL =
  "the new rule admits the client without the key, token or other condition that an existing rule requires";

/** Builds a new rule that allows only this call. */
function ownRule(namespace: string, allow: Policies, input: ExplainInput): Part {
  const policy = (allow.find((one) => one.policy.startsWith(`${namespace}/`)) ?? allow[0])?.policy;
  const sourceClause = sourceOf(input.caller);
  if (policy === undefined || sourceClause === undefined)
    return impossible("no edit is suggested: the client has no known identity or address");
  const operation = operationOf(input);
  if (operation === undefined) return impossible(NO_OPERATION);
  const [clause, value] = sourceClause;
  const rule = { from: [{ source: { [clause]: [value] } }], to: [{ operation }] };
  const base = { kind: "AuthorizationPolicy", name: policy, edit: "add" } as const;
  const change = { ...base, path: "spec.rules", value: rule };
  const hasConditions = allow
    .flatMap(({ rules }) => rules)
    .some(({ from, when }) => when.length > 0 || from.some((source) => source.requestPrincipals));
  const notes = hasConditions ? [UNCONDITIONAL] : [];
  if (input.wantsOwnRule !== true) return { changes: [change], notes };
  const callers = clause === "ipBlocks" ? "at that address" : "with that identity";
  const note = `the rule admits every program ${callers}, to every workload that ${policy} selects`;
  return { changes: [change], notes: [note, ...notes] };
}

function operationOf(input: ExplainInput): object | undefined {
  const ports = [String(input.destination.port)];
  if (input.request === undefined) return { ports };
  const method = valueFor({ is: "method" }, input);
  const path = valueFor({ is: "path" }, input);
  return method === undefined || path === undefined
    ? undefined
    : { methods: [method], paths: [path], ...(input.wantsOwnRule === true ? { ports } : {}) };
}

/** A host reports the address, and a hostile one may report a block such as `0.0.0.0/0`. */
const isOneAddress = (address: string): boolean => ipFamily(address) !== 0;

/** True if the value cannot act as a pattern (`*`) or a path template in a policy. */
const isLiteral = (value: string): boolean =>
  // biome-ignore lint/suspicious/noControlCharactersInRegex: nobody should paste them
  value !== "" && !/^\*|\*$|[{}\x00-\x1f\x7f]/.test(value);
