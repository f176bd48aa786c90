// Computes the status of one listener of a Gateway or a ListenerSet.

import type { Condition, ListenerStatus } from "#agent/api/gateway-api/status.ts";
import { isServable, type ListenerRow } from "#agent/api/operator/gateway-view.ts";
import { GATEWAY_API_GROUP } from "#agent/api/schema/constants.ts";
import { caCredentialOf } from "#agent/base/net/tls-settings.ts";
import type { ReferenceGrants } from "#agent/policy/compile/inputs/reference-grants.ts";
import { serverOf } from "#agent/policy/compile/routes/listener-tls.ts";
import { acceptsKind, type Listener } from "#agent/policy/compile/routes/listeners.ts";
import { type Cause, conditionOf, Rejections } from "./conditions.ts";
import { ROUTE_KINDS } from "./route-status.ts";

export interface ListenerFacts {
  readonly grants: ReferenceGrants;
  /** The names of the credentials that the server stores. */
  readonly credentials: ReadonlySet<string>;
  /** Why another listener displaces this one, if one does. */
  readonly conflict: Cause | undefined;
  readonly attachedRoutes: number;
  /** The listener as each of its hosts reports it. */
  readonly reports: readonly ListenerRow[];
  /** The Programmed condition of a valid listener, which depends on the Gateway's hosts. */
  readonly programmed: Condition;
}

/** `isValid`: the listener can serve clients, once a host runs it. */
export function listenerStatus(
  listener: Listener,
  facts: ListenerFacts,
): { readonly status: ListenerStatus; readonly isValid: boolean } {
  const { conflict, attachedRoutes } = facts;
  const { unresolved, lacks } = credentialsOf(listener, facts);
  const kinds = ROUTE_KINDS.filter((kind) => acceptsKind(listener, kind));
  const noCa = lacks === "ca" && {
    reason: "NoValidCACertificate",
    message: unresolved?.message ?? "",
  };
  const invalid = conflict ?? (lacks && unresolved && { ...unresolved, reason: "Invalid" });
  const isConflicted = conflict !== undefined && conflict.reason !== "PortUnavailable";
  const conditions: Condition[] = [
    conditionOf("Accepted", conflict ?? (noCa || undefined)),
    conditionOf("ResolvedRefs", unresolved ?? unsupportedKind(listener, kinds)),
    invalid === undefined ? programmedOf(facts) : conditionOf("Programmed", invalid),
    isConflicted
      ? { type: "Conflicted", status: "True", ...conflict }
      : { type: "Conflicted", status: "False", reason: "NoConflicts", message: "" },
  ];
  const supportedKinds = kinds.map((kind) => ({ group: GATEWAY_API_GROUP, kind }));
  return {
    status: { name: listener.spec.name, supportedKinds, attachedRoutes, conditions },
    isValid: invalid === undefined,
  };
}

/** Only the hosts see a port in use or a bad certificate. A listener without routes is programmed. */
function programmedOf({ programmed, reports }: ListenerFacts): Condition {
  if (programmed.status !== "True") return programmed;
  for (const { host, problems } of reports) {
    const fault = problems.find((one) => !isServable(one) && one.code !== "gateway_no_routes");
    if (fault === undefined) continue;
    const reason = fault.code === "gateway_port_unavailable" ? "PortUnavailable" : "Invalid";
    return conditionOf("Programmed", { reason, message: `on ${host}: ${fault.message}` });
  }
  const message = "no host reports this listener: see `meshctl status --gateways`";
  return reports.length > 0
    ? programmed
    : { type: "Programmed", status: "Unknown", reason: "Pending", message };
}

/** A host's own files can replace a secret. */
export const missingSecret = (reason: string, name: string): Cause => ({
  reason,
  message: `the server has no secret ${name}: create it with \`meshctl resource secret create\`, unless the gateway's hosts have its files`,
});

/** `lacks`: the listener has no usable certificate, or no usable CA for its clients. */
function credentialsOf(
  listener: Listener,
  { grants, credentials, reports }: ListenerFacts,
): { readonly unresolved: Cause | undefined; readonly lacks?: "certificate" | "ca" | undefined } {
  const problems = new Rejections();
  const server = serverOf(listener, grants, problems);
  if (server === undefined) {
    const mayUseCertificate = listener.spec.tls?.certificateRefs?.some((ref) => !problems.of(ref));
    return { unresolved: problems.first, lacks: mayUseCertificate ? "ca" : "certificate" };
  }
  const hasFiles = ({ listener: reported, problems: faults }: ListenerRow): boolean =>
    Boolean(reported?.certificates.length) &&
    faults.every(({ code }) => code !== "gateway_certificate_missing");
  if (reports.length > 0 && reports.every(hasFiles)) return { unresolved: problems.first };
  const { credentialNames = [], caCertCredentialNames = [] } = server.tls ?? {};
  const missing = credentialNames.filter((name) => !credentials.has(name));
  const missingCa = caCertCredentialNames.find(
    (name) => !credentials.has(name) && !credentials.has(caCredentialOf(name)),
  );
  const [first] = missing;
  const ofCertificate =
    first === undefined ? undefined : missingSecret("InvalidCertificateRef", first);
  if (first !== undefined && missing.length === credentialNames.length)
    return { unresolved: ofCertificate, lacks: "certificate" };
  if (missingCa !== undefined)
    return { unresolved: missingSecret("InvalidCACertificateRef", missingCa), lacks: "ca" };
  return { unresolved: problems.first ?? ofCertificate };
}

function unsupportedKind({ spec }: Listener, supported: readonly string[]): Cause | undefined {
  const found = spec.allowedRoutes?.kinds?.find(
    ({ group = GATEWAY_API_GROUP, kind }) =>
      group !== GATEWAY_API_GROUP || !supported.includes(kind),
  );
  const message = `allowedRoutes.kinds has ${found?.kind}, which this ${spec.protocol} listener cannot serve`;
  return found && { reason: "InvalidRouteKinds", message };
}
