// Derives the fields that this build enforces, and the form of each value, from the resource
// schemas. `npm run generate` writes the result to schema-fields.ts. Agents load only that file,
// because this one loads zod.
import { KIND_SCHEMAS, type KindSchema } from "#agent/api/kind-schemas.ts";
import { kindsWith } from "#agent/api/kinds.ts";
import {
  AUTHORITY_KEY,
  CLAIM_CAPABILITY,
  HEADER_CAPABILITY,
} from "#agent/api/schema/policy-values.ts";
import type { FieldForm, FormName } from "#agent/policy/fail-closed/value-forms.ts";

type Schema = KindSchema["spec"];
/** The parts of a zod definition that are read here. */
interface Definition {
  readonly type: string;
  readonly innerType?: Schema;
  readonly element?: Schema;
  readonly valueType?: Schema;
  readonly shape?: Readonly<Record<string, Schema>>;
  readonly entries?: Readonly<Record<string, string>>;
}

/** The server resolves these fields, so no agent receives them. */
const SERVER_FIELDS = ["Workload.hostSelector"];

/** The schema validates a condition's key with a function, so its values are listed here. */
const CONDITION_KEYS = [
  HEADER_CAPABILITY,
  AUTHORITY_KEY,
  CLAIM_CAPABILITY,
  "connection.sni",
  "destination.ip",
  "destination.port",
  "remote.ip",
  "request.auth.audiences",
  "request.auth.presenter",
  "request.auth.principal",
  "source.ip",
  "source.namespace",
  "source.principal",
  "source.serviceAccount",
  "source.trustDomain",
];

/**
 * Forms that the schema does not determine. The first pattern that matches a path applies, and the
 * fields inside such a value are not announced. Most of these values restrict no access, such as a
 * load balancer. The others have a form that checks the whole value (value-forms.ts).
 */
const OVERRIDES: readonly (readonly [path: RegExp, form: FieldForm])[] = [
  [/\.when\.key$/, CONDITION_KEYS],
  [/\.operation\.(paths|notPaths)$/, "paths"],
  [/\.source\.(serviceAccounts|notServiceAccounts)$/, "accounts"],
  [/^BodyLimit\.(rules\.)?maxSize$/, "sizeLimit"],
  [/^ListenerPolicy\.maxRequestHeadersSize$/, "sizeLimit"],
  [/\.exportTo$/, "list"],
  [/Policy\.(portLevelSettings\.)?(loadBalancer|connectionPool|outlierDetection)$/, "mapping"],
  [/\.trafficPolicy\.((portLevelSettings\.)?retryBudget|tunnel|proxyProtocol)$/, "mapping"],
  [/^VirtualService\.http\.match\.(uri|scheme|method|authority)$/, "match"],
  [/^VirtualService\.http\.match\.(headers|withoutHeaders|queryParams)$/, "matches"],
  [/^VirtualService\.\w+\.route$/, "destinations"],
  [/^VirtualService\.http\.(redirect|directResponse|rewrite|retries|fault|headers)$/, "mapping"],
  [/^VirtualService\.http\.(delegate|corsPolicy|mirror|mirrorPercentage)$/, "mapping"],
  [/^VirtualService\.(hosts|http\.mirrors)$/, "list"],
  [/^VirtualService\.http\.timeout$/, "text"],
  [/^VirtualService\.tcp\.match\.sourceSubnet$/, "string"],
  [/^Workload\.(ports|probe)$|^Rollout\.(from|to)$|^Telemetry\.selector$/, "mapping"],
  [/^HealthCheck\.(probe|hostSelector)$/, "mapping"],
  [/^HealthCheck\.hosts$/, "list"],
  [/^Workload\.(hosts|services|process\.cgroups)$/, "list"],
  [/^Rollout\.steps$|^Telemetry\.\w+$/, "list"],
  [/^MeshConfig\.extensionProviders\.envoyExtAuthzGrpc$/, "authority"],
  [/^MeshConfig\.extensionProviders\.envoyExtAuthzHttp$/, "httpAuthority"],
  [/^MeshConfig\.extensionProviders\.(envoyFileAccessLog|envoyOtelAls|syslog)$/, "mapping"],
  [/^MeshConfig\.extensionProviders\.(prometheus|opentelemetry)$/, "mapping"],
  [/^MeshConfig\.extensionProviders\.envoyRateLimit$/, "rateLimitService"],
  [/^MeshConfig\.(audit|pluginLimits|staging|tcpKeepalive)$/, "mapping"],
  [/^Sidecar\.(inboundConnectionPool|ingress\.connectionPool)$/, "mapping"],
  [/^Compression\.contentTypes$/, "texts"],
  [/^Gateway\.servers$/, "gatewayServers"],
  [/^(KubernetesGateway|ListenerSet)\.listeners$/, "listeners"],
  [/^KubernetesGateway\.infrastructure$/, "infrastructure"],
  [/^KubernetesGateway\.allowedListeners$/, "allowedListeners"],
  [/^KubernetesGateway\.addresses$/, "addresses"],
  [/^KubernetesGateway\.tls$/, "gatewayTls"],
  [/^KubernetesGateway\.backendTLS$/, "backendTls"],
  [/^ListenerSet\.parentRef$/, "gatewayRef"],
  [/^\w+Route\.(parentRefs|hostnames)$/, "list"],
  [/^\w+Route\.rules$/, "routeRules"],
  [/^BackendTLSPolicy\.targetRefs$/, "targets"],
  [/^BackendTLSPolicy\.validation$/, "backendValidation"],
];

/** Returns the forms by parent path and field name. Throws if a form cannot be derived. */
export function deriveFields(): Record<string, Record<string, FieldForm>> {
  const kinds = kindsWith("ifFieldUnsupported", "drop", "custom");
  const byParent: Record<string, Record<string, FieldForm>> = {};
  for (const [path, form] of kinds.flatMap((kind) => fieldsOf(kind, KIND_SCHEMAS[kind].spec))) {
    const dot = path.lastIndexOf(".");
    const parent = path.slice(0, dot);
    byParent[parent] = { ...byParent[parent], [path.slice(dot + 1)]: form };
  }
  return byParent;
}

function fieldsOf(path: string, schema: Schema): (readonly [string, FieldForm])[] {
  if (SERVER_FIELDS.includes(path)) return [];
  const override = OVERRIDES.find(([pattern]) => pattern.test(path));
  if (override !== undefined) return [[path, override[1]]];
  const { shape } = definitionOf(itemOf(schema));
  if (shape !== undefined)
    return Object.entries(shape).flatMap(([name, field]) => fieldsOf(`${path}.${name}`, field));
  const { entries } = definitionOf(schema);
  const form = entries === undefined ? formOf(schema) : Object.values(entries);
  if (form === undefined)
    throw new Error(`cannot derive the form of ${path}: add it to OVERRIDES in derive-fields.ts`);
  return [[path, form]];
}

/** Skips `optional()`. */
function definitionOf(schema: Schema): Definition {
  const definition = schema.def as Definition;
  return definition.innerType === undefined ? definition : definitionOf(definition.innerType);
}

/** The items of a list or map share the path of that list or map. */
function itemOf(schema: Schema): Schema {
  const { element, valueType } = definitionOf(schema);
  return element ?? valueType ?? schema;
}

/**
 * Candidate forms by zod type. A schema's checks are opaque functions, so sample values select the
 * form: the first one whose schema accepts all of `accepts` and none of `rejects`.
 */
const CANDIDATES: Readonly<Record<string, readonly Candidate[]>> = {
  boolean: [{ form: "boolean" }],
  literal: [{ form: "true", accepts: [true], rejects: [false] }],
  number: [
    { form: "integer", accepts: [-1], rejects: [1.5] },
    { form: "id", accepts: [0], rejects: [-1, 1.5] },
    { form: "port", accepts: [65_535], rejects: [0, 1.5, 65_536] },
    { form: "count", rejects: [0, 1.5] },
  ],
  string: [
    { form: "string", accepts: [""] },
    { form: "period", accepts: ["30d"], rejects: ["a", "0s"] },
    { form: "time", accepts: ["1m"], rejects: ["a", "0s"] },
    { form: "block", accepts: ["10.0.0.0/8"], rejects: ["a", "/a", "a/a"] },
    { form: "text" },
  ],
  array: [
    { form: "list", accepts: [[]] },
    { form: "texts", accepts: [["a"]] },
    { form: "blocks", accepts: [["10.0.0.0/8"]] },
    { form: "ports", accepts: [["80"]] },
    { form: "list" },
  ],
  record: [
    { form: "labels", accepts: [{ app: "a" }], rejects: [{ app: "*" }] },
    { form: "mapping" },
  ],
};

interface Candidate {
  readonly form: FormName;
  readonly accepts?: readonly unknown[];
  readonly rejects?: readonly unknown[];
}

function formOf(schema: Schema): FormName | undefined {
  const isValid = (value: unknown): boolean => schema.safeParse(value).success;
  return CANDIDATES[definitionOf(schema).type]?.find(
    ({ accepts = [], rejects = [] }) => accepts.every(isValid) && !rejects.some(isValid),
  )?.form;
}
