// Builds and reads the AuthorizationPolicies that let a person use `meshctl port-forward`. Pure.

import { typeOf } from "#agent/api/kinds.ts";
import {
  readAuthorizationPolicy,
  readTaskWorkload,
  readWorkload,
  titleOf,
} from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isDryRun } from "#agent/api/schema/policy-values.ts";
import { isUdpPort } from "#agent/api/schema/port-protocol.ts";
import { EXPIRES, isUserPrincipal, parseExpiry } from "#agent/api/security/user-principals.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { policyScopeOf } from "#agent/policy/compile/workloads/policy-targets.ts";
import { CommandFailure } from "#cli/base/failure.ts";

export interface GrantRequest {
  /** `user:NAME` or `group:NAME`. */
  readonly principal: string;
  readonly service: string;
  readonly namespace: string;
  /** A port that the service's clients use. Absent: all its TCP ports. */
  readonly port?: number | undefined;
  readonly expiresAtMs: number;
}

/** An ALLOW policy that names people. */
export interface Grant {
  readonly namespace: string;
  readonly policy: string;
  readonly principals: readonly string[];
  /** Services, or labels of workloads. Empty: the whole namespace. */
  readonly targets: readonly string[];
  /** The app's ports. Empty: all. */
  readonly ports: readonly string[];
  /** RFC 3339. Absent: never. */
  readonly expires?: string | undefined;
  readonly isExpired: boolean;
  /** It also admits other clients, so it cannot be revoked as a whole. */
  readonly isShared: boolean;
}

const isAllowing = (one: ResourceDocument): boolean =>
  one.kind === "AuthorizationPolicy" &&
  (readAuthorizationPolicy(one).action ?? "ALLOW") === "ALLOW" &&
  !isDryRun(one.metadata.annotations);

/** A request for the same ports gives the same name, so it renews the grant. Throws if the policy would affect other clients. */
export function policyFor(
  { principal, service, namespace, port, expiresAtMs }: GrantRequest,
  stored: readonly ResourceDocument[],
): ResourceDocument {
  const backends = stored.filter(
    (one) => one.metadata.namespace === namespace && portsOf(one, service).length > 0,
  );
  if (backends.length === 0)
    throw new CommandFailure(
      `no Workload of the namespace ${namespace} declares the service ${service}`,
      "check its name and its namespace (-n) with `meshctl get services`",
    );
  const matching = backends
    .flatMap((one) => portsOf(one, service))
    .filter((one) => !isUdpPort(one) && one.port === (port ?? one.port));
  if (matching.length === 0)
    throw new CommandFailure(
      `${service} has no TCP port${port === undefined ? "" : ` ${port}`}`,
      "name a port that its clients use: see `meshctl get services`",
    );
  const open = backends.find((one) => !isRestricted(one, service, stored));
  if (open !== undefined)
    throw new CommandFailure(
      `nothing was changed: ${service} has no ALLOW policy at ${titleOf(open)}, so this first one would deny all its other clients`,
      `admit those first: \`meshctl policy suggest ${service} -n ${namespace}\` prints their policy`,
    );
  const ports = [...new Set(matching.map(({ appPort }) => `${appPort}`))];
  const isFixed = matching.every(({ appPort }) => appPort !== undefined);
  if (port !== undefined && !isFixed)
    throw new CommandFailure(`the tasks of ${service} have changing ports`, "leave out the port");
  const readable = principal
    .toLowerCase()
    .replace(/[^a-z0-9]+/g, "-")
    .slice(0, 40)
    .replace(/-$/, "");
  const suffix = sha256Hex(
    JSON.stringify([principal, service, isFixed ? ports.toSorted() : []]),
  ).slice(0, 8);
  const expires = new Date(expiresAtMs).toISOString().replace(/\.\d+/, "");
  return {
    ...typeOf("AuthorizationPolicy"),
    metadata: {
      name: `${service}-${readable}-${suffix}`,
      namespace,
      annotations: { [EXPIRES]: expires },
    },
    spec: {
      targetRefs: [{ group: "", kind: "Service", name: service }],
      rules: [
        {
          from: [{ source: { principals: [principal] } }],
          ...(isFixed && { to: [{ operation: { ports } }] }),
        },
      ],
    },
  };
}

function servicesOf(document: ResourceDocument) {
  if (document.kind === "Workload")
    return (readWorkload(document).services ?? []).flatMap(({ name, ports }) =>
      ports.map((one) => ({ ...one, service: name, appPort: one.targetPort ?? one.port })),
    );
  const { services = [] } = document.kind === "TaskWorkload" ? readTaskWorkload(document) : {};
  return services.flatMap(({ name, ports }) =>
    ports.map((one) => ({ ...one, service: name, appPort: undefined })),
  );
}

const portsOf = (document: ResourceDocument, service: string) =>
  servicesOf(document).filter((one) => one.service === service);

/** True if an enforced ALLOW policy already applies wherever one for the service would. */
function isRestricted(
  { metadata }: ResourceDocument,
  service: string,
  stored: readonly ResourceDocument[],
): boolean {
  // Only the service's name matters. A policy for another service on its ports may apply to other calls.
  const backs = [{ kind: "Service", name: service, ports: [0], hosts: [] }] as const;
  const target = { namespace: metadata.namespace, labels: metadata.labels ?? {}, backs };
  return stored.filter(isAllowing).some((one) => {
    const policy = { namespace: one.metadata.namespace, spec: readAuthorizationPolicy(one) };
    return policyScopeOf(policy, target, ROOT_NAMESPACE) !== undefined;
  });
}

/** The other grants by which the same principal reaches the service after `policy` has expired. */
export function outlasting(policy: ResourceDocument, stored: readonly ResourceDocument[]): Grant[] {
  const endMs = parseExpiry(policy.metadata.annotations?.[EXPIRES] ?? "") ?? 0;
  const own = grantOf(policy, endMs);
  return stored
    .flatMap((one) => grantOf(one, endMs) ?? [])
    .filter(
      ({ policy: name, isExpired, principals, targets }) =>
        name !== own?.policy &&
        !isExpired &&
        own?.principals.some((one) => principals.includes(one)) &&
        own.targets.some((one) => targets.includes(one)),
    );
}

/** The grant that a resource is, if any. */
export function grantOf(document: ResourceDocument, nowMs: number): Grant | undefined {
  if (!isAllowing(document)) return undefined;
  const { selector, targetRefs, rules = [] } = readAuthorizationPolicy(document);
  const named = rules.map(({ from }) =>
    (from ?? [{}]).flatMap((one) => ("source" in one && one.source.principals) || [""]),
  );
  const own = rules.filter((_, at) => named[at]?.some(isUserPrincipal));
  if (own.length === 0) return undefined;
  const ports = own.flatMap(
    ({ to }) => to?.flatMap(({ operation }) => operation.ports ?? "*") ?? "*",
  );
  const { namespace, name, annotations } = document.metadata;
  const expires = annotations?.[EXPIRES];
  return {
    namespace,
    policy: name,
    principals: [...new Set(named.flat().filter(isUserPrincipal))],
    targets:
      targetRefs?.map((one) => one.name) ??
      Object.entries(selector?.matchLabels ?? {}).map((pair) => pair.join("=")),
    ports: ports.includes("*") ? [] : [...new Set(ports.map(String))],
    expires,
    isExpired: expires !== undefined && (parseExpiry(expires) ?? 0) <= nowMs,
    isShared: !named.flat().every(isUserPrincipal),
  };
}
