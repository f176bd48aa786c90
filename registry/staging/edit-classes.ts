// Classifies the edits of a staged change by the evidence that they need. Pure.
import { pluginCodesOf } from "#agent/api/extensions/plugin-resources.ts";
import type { LimitSpec } from "#agent/api/ironmesh/rate-limit.ts";
import { isKindWith, kindOf } from "#agent/api/kinds.ts";
import { durationMs } from "#agent/api/schema/duration.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import type { Edit } from "#registry/model/edits.ts";

/** These can restrict access by design, so a hostile host could gain from their rollback. */
export function isTightening(edit: Edit): boolean {
  const kind = kindOf(edit.subject);
  if (isKindWith(kind, "appliesTo", "workloads", "egress", "mesh")) return true;
  if (edit.after === undefined && kind !== "DestinationRule" && !isRoute(kind)) return true;
  if (isKindWith(kind, "appliesTo", "endpoints"))
    return replaces(edit, ["hosts", "serviceAccount", "workloadApi"]);
  if (isKindWith(kind, "appliesTo", "gateways")) return changesClientValidation(edit);
  // TLS towards an endpoint protects other hosts' traffic too.
  return kind === "BackendTLSPolicy" || (kind === "DestinationRule" && differsIn(edit, ["tls"]));
}

const changesClientValidation = (edit: Edit): boolean =>
  differsIn(edit, ["frontend"]) ||
  (differsIn(edit, ["tls"]) &&
    valuesOf(edit.after?.spec, ["mode"]).some((mode) => String(mode).endsWith("MUTUAL")));

const isRoute = (kind: string): boolean =>
  kind === "VirtualService" || kind === "Rollout" || isKindWith(kind, "appliesTo", "parentRefs");

/** Replay shows whether these deny a client's usual calls. Further denials are the client's doing. */
export const isReplayedPolicy = ({ subject: { kind } }: Edit): boolean =>
  kind === "AuthorizationPolicy" || kind === "PeerAuthentication";

/** Agents apply policies to open connections too. Other edits act only on new ones. */
export const needsNewConnections = ({ subject }: Edit): boolean =>
  !isKindWith(kindOf(subject), "appliesTo", "workloads", "changes");

/** The new and altered items of these lists. All items if there are none. */
function changedItems({ before, after }: Edit, lists: readonly string[]): unknown[] {
  const [old = [], items = []] = [before, after].map((document) =>
    Object.entries(document?.spec ?? {}).flatMap(([key, value]) =>
      lists.includes(key) ? value : [],
    ),
  );
  const known = new Set(old.map((item) => JSON.stringify(item)));
  const changed = items.filter((item) => !known.has(JSON.stringify(item)));
  return changed.length > 0 ? changed : items;
}

const CERTIFICATE_FIELDS = [
  "credentialName",
  "credentialNames",
  "certificateRefs",
  "serverCertificate",
];

/** The ports of a gateway's changed listeners that terminate TLS. */
export const handshakePorts = (edit: Edit): number[] =>
  changedItems(edit, ["servers", "listeners"])
    .filter((listener) => valuesOf(listener, CERTIFICATE_FIELDS).length > 0)
    .map((listener) => {
      const { port } = listener as { port: number | { number: number } };
      return typeof port === "number" ? port : port.number;
    });

/** The sustained rates of a RateLimit's changed limits. */
export const changedLimits = (edit: Edit) =>
  (changedItems(edit, ["limits"]) as LimitSpec[])
    .filter(({ dryRun }) => dryRun !== true)
    .map(({ requests, per = "1s", scope }) => ({
      perSecond: (1_000 * requests) / durationMs(per),
      isMeshWide: scope === "MESH",
    }));

type Backend = { readonly host?: string; readonly name?: string; readonly namespace?: string };

/** The destinations of a route's changed rules, as they are written. */
export const changedBackends = (edit: Edit): Backend[] =>
  valuesOf(changedItems(edit, ["http", "tcp", "tls", "rules"]), [
    "destination",
    "backendRefs",
  ]).flat() as Backend[];

/** True unless it only shifts weights, between destinations that the operator regards as equivalent. */
export const mayMisroute = ({ before, after, subject }: Edit): boolean =>
  subject.kind !== "Rollout" &&
  isKindWith(kindOf(subject), "appliesTo", "services", "parentRefs", "gateways") &&
  withoutWeights(before?.spec) !== withoutWeights(after?.spec);

export const changesRouting = (edit: Edit): boolean =>
  isRoute(kindOf(edit.subject)) && mayMisroute(edit);

const withoutWeights = (spec: unknown) =>
  JSON.stringify(spec, (key, value) => (key === "weight" ? undefined : value));

/** Such a change moves requests between workloads in a way that no prediction covers. */
export const changesBalancing = (edit: Edit): boolean =>
  edit.subject.kind === "Rollout" ||
  differsIn(edit, [
    "subsets",
    "loadBalancer",
    "outlierDetection",
    "sessionPersistence",
    "retries",
    "retry",
  ]);

/** With a wrong value in these fields, calls can succeed and return the wrong content. */
const CONTENT_FIELDS = ["rewrite", "urlRewrite", "redirect", "requestRedirect", "directResponse"];
/** A wrong value in these fields may fail its first call only after the stages. */
const DELAYED_FIELDS = ["probe", "idleTimeout", "maxConnectionDuration"];
/** Clients and apps may depend on the old values of these fields. New ones are harmless. */
const DEPENDED_ON_FIELDS = [
  ...["headers", "requestHeaderModifier", "responseHeaderModifier", "corsPolicy", "cors"],
  ...["outputClaimToHeaders", "outputPayloadToHeader", "forwardOriginalToken"],
  ...["subsets", "consistentHash", "sessionPersistence", "process", "nomad", "mesos"],
  ...["workloadSelector", "address", "targetPort", "taskPort"],
];

/** The changed fields whose effect no count of successful calls can confirm. */
export function unverifiableFields(edit: Edit): string[] {
  const isPlugin = edit.before !== undefined && pluginCodesOf(edit.before).length > 0;
  if (isPlugin || isKindWith(edit.after?.kind ?? "", "isVerifiable", false))
    return isSameJson(edit.before?.spec, edit.after?.spec) ? [] : ["spec"];
  // The versions of one service are equivalent, but another service may have other content.
  if (edit.after?.kind === "Rollout" && differsIn(edit, ["host"]))
    return new Set(valuesOf(edit.after.spec, ["host"])).size > 1 ? ["host"] : [];
  return [
    ...[...CONTENT_FIELDS, ...DELAYED_FIELDS].filter((field) => differsIn(edit, [field])),
    ...DEPENDED_ON_FIELDS.filter((field) => replaces(edit, [field])),
  ];
}

const differsIn = ({ before, after }: Edit, fields: readonly string[]): boolean =>
  !isSameJson(valuesOf(before?.spec, fields), valuesOf(after?.spec, fields));

/** True if an old value of these fields is changed or removed. */
const replaces = ({ before, after }: Edit, fields: readonly string[]): boolean =>
  !leavesOf(valuesOf(before?.spec, fields)).isSubsetOf(leavesOf(valuesOf(after?.spec, fields)));

/** Each scalar with its path. A list's items count by their names, so that their order is free. */
function leavesOf(value: unknown, path = "", leaves = new Set<string>()): Set<string> {
  if (typeof value !== "object" || value === null) return leaves.add(`${path}=${value}`);
  for (const [key, inner] of Object.entries(value))
    leavesOf(inner, `${path}.${Array.isArray(value) ? (inner?.name ?? "") : key}`, leaves);
  return leaves;
}

/** The values of these fields, at any depth. */
export function valuesOf(value: unknown, fields: readonly string[]): unknown[] {
  if (typeof value !== "object" || value === null) return [];
  return Object.entries(value).flatMap(([key, inner]) =>
    fields.includes(key) ? [inner] : valuesOf(inner, fields),
  );
}
