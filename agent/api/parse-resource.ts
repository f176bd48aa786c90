// Validates any value as a resource and reports all its problems. This file loads zod and every
// schema, so import it lazily on the agent's startup path.

import * as z from "zod";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import { emptyFieldRules, type FieldPath, withoutEmpty } from "./empty-fields.ts";
import { type Envelope, envelopeOf } from "./envelope.ts";
import type { EnvoyFilterSpec } from "./extensions/envoy-filter.ts";
import { readPatches } from "./extensions/envoy-patches.ts";
import { PROBLEMS_MAX } from "./input-limits.ts";
import { KIND_SCHEMAS, type KindSchema } from "./kind-schemas.ts";
import { typeOf } from "./kinds.ts";
import { suitesWarnings } from "./networking/cipher-suites.ts";
import type { DestinationRuleSpec } from "./networking/destination-rule.ts";
import { exportErrors } from "./networking/export-errors.ts";
import { trafficPolicyWarnings, type Warning, warningIf } from "./networking/policy-warnings.ts";
import type { ProxyConfigSpec } from "./networking/proxy-config.ts";
import { routeWarnings } from "./networking/route-warnings.ts";
import type { ServiceEntrySpec } from "./networking/service-entry.ts";
import { serviceEntryWarnings } from "./networking/service-entry-warnings.ts";
import type { VirtualServiceSpec } from "./networking/virtual-service.ts";
import type { ResourceDocument } from "./schema/document.ts";
import { type Checked, parseWithFirstIssues } from "./schema/first-issues.ts";
import { CIPHER_SUITES, DRY_RUN, isDryRun } from "./schema/policy-values.ts";
import { REGEX_SIZE_SUM_MAX, regexSizeIn } from "./schema/regex.ts";
import { SYSTEM_NAMESPACE } from "./schema/spiffe.ts";
import { withTargetList } from "./schema/target-refs.ts";
import type { AuthorizationPolicySpec } from "./security/security.ts";
import { userRuleErrors } from "./security/user-rules.ts";
import { UNIT_BYTES_MAX } from "./session/session.ts";

const TOO_MANY_REGEXES = `has regexes of more than ${REGEX_SIZE_SUM_MAX} instructions in total: use exact or prefix matches for some`;

/**
 * The origin of a document: a fixed label, or a function that returns the file and line of a field
 * path.
 */
export type SourceLocation = string | ((path: FieldPath) => string | undefined);

export interface CheckedResource {
  /**
   * Undefined if the document has an error, or is a Kubernetes kind that is skipped with a warning.
   */
  readonly resource: ResourceDocument | undefined;
  readonly problems: readonly Problem[];
  /** The number of errors beyond PROBLEMS_MAX, which `problems` omits. */
  readonly unlisted?: number;
}

/**
 * Returns the resource, or all its problems. An error result with only warnings means that the
 * document was skipped on purpose.
 */
export function parseResource(
  document: unknown,
  location: SourceLocation = "",
): Result<ResourceDocument, readonly Problem[]> {
  const { resource, problems } = checkResource(document, location);
  return resource === undefined ? err(problems) : ok(resource);
}

/** Like parseResource, but also returns the warnings of an accepted resource. */
export function checkResource(document: unknown, location: SourceLocation = ""): CheckedResource {
  const size = { values: 0, chars: 0, hasEmpty: false };
  const reason = sizeReason(document, size);
  if (reason === undefined) return checkBoundedResource(document, location, size);
  const at = typeof location === "string" ? location : location([]);
  const problem: Problem = { ...(at ? { location: at } : {}), path: "", reason, severity: "error" };
  return { resource: undefined, problems: [problem] };
}

function checkBoundedResource(
  document: unknown,
  location: SourceLocation,
  size: Size,
): CheckedResource {
  const problems: Problem[] = [];
  const found = envelopeOf(document);
  const listed = withTargetList(found);
  const report = (severity: Problem["severity"], inner: FieldPath, reason: string): void => {
    const path = listed.writtenPath(inner);
    const at = typeof location === "string" ? location : location(path);
    problems.push({
      ...(at ? { location: at } : {}),
      ...(found.title === undefined ? {} : { document: found.title }),
      path: pathText(path),
      reason,
      severity,
    });
  };
  for (const finding of found.findings) report(finding.severity, finding.path, finding.reason);
  if (found.kind === undefined) return { resource: undefined, problems };
  // Checked before the schema, which parses every regex.
  if (regexSizeIn(found.spec) > REGEX_SIZE_SUM_MAX) {
    report("error", ["spec"], TOO_MANY_REGEXES);
    return { resource: undefined, problems };
  }

  const { spec: schema }: KindSchema = KIND_SCHEMAS[found.kind];
  const rules = size.hasEmpty && emptyFieldRules(found.apiVersion, found.kind);
  const spec = rules
    ? withoutEmpty(schema, listed.spec, {
        ...rules,
        onDropped: (path) =>
          report("warning", ["spec", ...path], "is empty and is treated as unset, as in Istio"),
      })
    : listed.spec;
  const parsed = parseSpec(schema, spec);
  for (const issue of parsed.issues) report("error", ["spec", ...issue.path], issue.message);
  const isValid = parsed.issues.length === 0;
  if (isValid) for (const w of warningsOf(found, parsed.value)) report("warning", ...w);
  const resource = isValid ? documentOf(found, parsed.value) : undefined;
  for (const error of documentErrors(resource)) report("error", ...error);
  if (found.metadata?.namespace === SYSTEM_NAMESPACE)
    report(
      "error",
      ["metadata", "namespace"],
      `must not be ${SYSTEM_NAMESPACE}: that namespace is reserved for the mesh`,
    );
  if (resource !== undefined && JSON.stringify(resource).length > UNIT_BYTES_MAX / 4)
    report("error", [], `is too large: more than ${UNIT_BYTES_MAX / 4} characters`);
  return problems.some((p) => p.severity === "error")
    ? { resource: undefined, problems, unlisted: parsed.unlisted }
    : { resource, problems };
}

/** The errors that depend on both the metadata and the spec. */
const documentErrors = (resource: ResourceDocument | undefined): Warning[] => [
  ...[...exportErrors(resource)].map((reason): Warning => [["spec", "exportTo"], reason]),
  ...(resource?.kind === "AuthorizationPolicy"
    ? userRuleErrors(resource.spec as AuthorizationPolicySpec, resource.metadata.annotations)
    : []),
];

const YAML_1_1_TRUE = /^(?:y|Y|yes|Yes|YES|on|On|ON)$/;
const YAML_1_1_FALSE = /^(?:n|N|no|No|NO|off|Off|OFF)$/;

/**
 * Kubernetes reads `yes` and `off` as booleans everywhere. Here they are booleans only where the
 * schema needs one, so a label or header value `on` needs no quotes.
 */
function parseSpec(schema: z.ZodType, spec: unknown): Checked<unknown> {
  const parsed = parseWithFirstIssues(schema, spec, PROBLEMS_MAX, { error: errorMap });
  const paths = parsed.issues.flatMap((issue) =>
    issue.code === "invalid_type" && issue.expected === "boolean" ? [issue.path] : [],
  );
  if (paths.length === 0) return parsed;
  const copy = JSON.parse(JSON.stringify(spec)); // aliases share their objects
  for (const path of paths) {
    const parent = path.slice(0, -1).reduce((value, part) => value?.[part], copy);
    const key = path.at(-1) ?? "";
    if (typeof parent?.[key] !== "string") continue;
    if (YAML_1_1_TRUE.test(parent[key])) parent[key] = true;
    else if (YAML_1_1_FALSE.test(parent[key])) parent[key] = false;
  }
  return parseWithFirstIssues(schema, copy, PROBLEMS_MAX, { error: errorMap });
}

const DEPTH_MAX = 64;
const VALUES_MAX = 65_536;

/** Keys count as values. `hasEmpty`: withoutEmpty() may have a field to drop. */
type Size = { values: number; chars: number; hasEmpty: boolean };

/**
 * Rejects a document that would be expensive to validate, and stops reading at that point. A YAML
 * alias counts each time that it is used.
 */
function sizeReason(value: unknown, size: Size, depth = 0): string | undefined {
  if (depth > DEPTH_MAX) return `is nested more than ${DEPTH_MAX} levels deep`;
  if (typeof value === "string") size.chars += value.length;
  if (size.chars > UNIT_BYTES_MAX)
    return `is too large: more than ${UNIT_BYTES_MAX / 4} characters`;
  if (value === null || value === "" || value === 0) size.hasEmpty = true;
  if (typeof value !== "object" || value === null) return undefined;
  const children = Array.isArray(value) ? value : Object.keys(value).concat(Object.values(value));
  size.values += children.length;
  if (size.values > VALUES_MAX) return `is too large: more than ${VALUES_MAX} values`;
  let reason: string | undefined;
  for (const child of children) reason ??= sizeReason(child, size, depth + 1);
  return reason;
}

function documentOf(found: Envelope, spec: unknown): ResourceDocument | undefined {
  if (found.kind === undefined || found.metadata === undefined) return undefined;
  const { apiVersion, kind, metadata } = found;
  return { apiVersion, kind: typeOf(kind).kind, metadata, spec };
}

/** Rewords zod's issues to state the expected and the actual value of a field. */
const errorMap: z.core.$ZodErrorMap = (issue) => {
  switch (issue.code) {
    case "invalid_type":
      if (issue.input === undefined) return "is missing";
      if (issue.input === null) return `is empty: write ${nameOfType(issue.expected)} or remove it`;
      return `must be ${nameOfType(issue.expected)}, not ${describe(issue.input)}${hint(issue.inst, issue.input)}`;
    case "invalid_value":
      if (issue.input === undefined) return "is missing";
      return `must be ${issue.values.map((one) => String(one) || '""').join(" or ")}, not ${describe(issue.input)}`;
    case "invalid_key":
      return issue.issues[0]?.message;
    case "too_big":
      return `has more than ${issue.maximum} items`;
    default:
      return undefined;
  }
};

const TYPE_NAMES: Readonly<Record<string, string>> = {
  string: "text",
  number: "a number",
  int: "a whole number",
  boolean: "true or false",
  array: "a list",
  object: "a mapping",
  record: "a mapping",
};
const nameOfType = (expected: string): string => TYPE_NAMES[expected] ?? expected;

function describe(input: unknown): string {
  if (Array.isArray(input)) return "a list";
  if (typeof input === "object") return "a mapping";
  if (typeof input === "string") return JSON.stringify(input.slice(0, 40));
  return `the ${typeof input} ${String(input)}`;
}
/**
 * Suggests a fix for a number or boolean in a string field. Only suggests values that the field
 * accepts.
 */
function hint(field: z.core.$ZodRawIssue["inst"], input: unknown): string {
  const isPlain = typeof input === "number" || typeof input === "boolean";
  if (!isPlain || !(field instanceof z.core.$ZodType)) return "";
  const quoted = z.safeParse(field, String(input));
  // The text is gone: `1.0` and `1.10` have become 1 and 1.1.
  if (quoted.success) return ": put the value in quotes";
  if (z.safeParse(field, `${input}s`).success) return `: write ${input}s`;
  const [reason] = quoted.error.issues;
  return reason?.code === "custom" ? `: ${reason.message}` : "";
}

/** Formats a path, for example `spec.http[0].match[0].headers["end-user"]`. */
export function pathText(path: FieldPath): string {
  let text = "";
  for (const part of path) {
    if (typeof part === "number") text += `[${part}]`;
    else if (/^[A-Za-z_$][A-Za-z0-9_$]*$/.test(String(part)))
      text += `${text && "."}${String(part)}`;
    else text += `[${JSON.stringify(String(part))}]`;
  }
  return text;
}

/** Warns about settings that are valid but probably unintended. `spec` has passed its schema. */
function warningsOf({ kind, metadata }: Envelope, spec: unknown): Warning[] {
  if (kind === "AuthorizationPolicy") {
    const { action, rules = [] } = spec as AuthorizationPolicySpec;
    const isAudit = action === "AUDIT";
    return [
      ...warningIf(rules.length === 0 && isAudit, [
        ["spec", "rules"],
        "is empty, so this AUDIT policy logs nothing",
      ]),
      ...warningIf(action === "CUSTOM" && isDryRun(metadata?.annotations), [
        ["metadata", "annotations", DRY_RUN],
        "disables this CUSTOM policy: a dry run does not call the ext_authz provider",
      ]),
      ...warningIf(isAudit && isDryRun(metadata?.annotations), [
        ["metadata", "annotations", DRY_RUN],
        "disables this AUDIT policy, which never denies anyway",
      ]),
    ];
  }
  if (kind === "DestinationRule") {
    const { trafficPolicy, subsets = [] } = spec as DestinationRuleSpec;
    return [
      ...trafficPolicyWarnings(["spec", "trafficPolicy"], trafficPolicy),
      ...subsets.flatMap((s, i) =>
        trafficPolicyWarnings(["spec", "subsets", i, "trafficPolicy"], s.trafficPolicy),
      ),
    ];
  }
  if (kind === "ProxyConfig") {
    const given = spec as ProxyConfigSpec;
    return (["environmentVariables", "image"] as const).flatMap((name) =>
      warningIf(given[name] !== undefined, [
        ["spec", name],
        "is ignored: one agent carries the traffic of all workloads of a host",
      ]),
    );
  }
  if (kind === "EnvoyFilter")
    return readPatches((spec as EnvoyFilterSpec).configPatches).findings.map(({ path, reason }) => [
      ["spec", ...path],
      reason,
    ]);
  if (kind === "ServiceEntry") return serviceEntryWarnings(spec as ServiceEntrySpec);
  if (kind === "VirtualService") return routeWarnings(spec as VirtualServiceSpec);
  return cipherWarnings(spec as TlsServers);
}

interface TlsServer {
  readonly tls?: {
    readonly minProtocolVersion?: string;
    readonly cipherSuites?: readonly string[];
    readonly options?: { readonly [CIPHER_SUITES]?: string };
  };
}
/** The fields of both kinds of Gateway, of ListenerSet and of Sidecar. */
const TLS_SERVER_LISTS = ["servers", "listeners", "ingress"] as const;
type TlsServers = Partial<Record<(typeof TLS_SERVER_LISTS)[number], readonly TlsServer[]>>;

const NO_OLD_SUITES =
  "has no effect, because the default cipher suites need TLS 1.2: remove it, or list `cipherSuites` with one such as ECDHE-RSA-AES128-SHA";

const cipherWarnings = (spec: TlsServers | undefined): Warning[] =>
  TLS_SERVER_LISTS.flatMap((list) =>
    (spec?.[list] ?? []).flatMap(({ tls }, i) => {
      const entries = tls?.cipherSuites ?? tls?.options?.[CIPHER_SUITES];
      if (entries === undefined)
        return /^TLSV1_[01]$/.test(tls?.minProtocolVersion ?? "")
          ? [[["spec", list, i, "tls", "minProtocolVersion"], NO_OLD_SUITES] satisfies Warning]
          : [];
      const field = typeof entries === "string" ? ["options", CIPHER_SUITES] : ["cipherSuites"];
      const path = ["spec", list, i, "tls", ...field];
      return suitesWarnings([entries].flat()).map((reason): Warning => [path, reason]);
    }),
  );
