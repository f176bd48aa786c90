// Translates a Gateway API listener to an Istio Gateway server, with its TLS termination and the
// certificates that it may use.

import type { ClientValidationSpec } from "#agent/api/gateway-api/listener-tls.ts";
import type { GatewayServerSpec } from "#agent/api/networking/gateway.ts";
import type { GatewayTlsSpec } from "#agent/api/networking/gateway-tls.ts";
import { CIPHER_SUITES, TERMINATE_MODE } from "#agent/api/schema/policy-values.ts";
import type { ReferenceGrants, Referrer } from "#agent/policy/compile/inputs/reference-grants.ts";
import type { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import type { Listener } from "./listeners.ts";

/**
 * Warns and returns undefined if the listener may use none of its certificates, or none of its
 * client CAs.
 */
export function serverOf(
  listener: Listener,
  grants: ReferenceGrants,
  problems: ProblemList,
): GatewayServerSpec | undefined {
  const { at, spec, host } = listener;
  const { name, port, protocol, tls } = spec;
  const server = { port: { number: port, name, protocol }, hosts: [host] };
  if (tls === undefined) return server;
  if (tls.mode === "Passthrough") return { ...server, tls: { mode: "PASSTHROUGH" } };
  const { [TERMINATE_MODE]: wanted, [CIPHER_SUITES]: suites } = tls.options ?? {};
  if (wanted === "ISTIO_MUTUAL") return { ...server, tls: { mode: wanted } };
  const { owner: from } = listener;
  const allowed = (refs: readonly CertificateRef[], path: string, by: Referrer = from): string[] =>
    refs.flatMap((ref, i) =>
      isCertificateAllowed(by, ref, `${path}[${i}].namespace`, grants, problems) ? ref.name : [],
    );
  const tlsPath = `spec.listeners[${at}].tls`;
  const credentialNames = allowed(tls.certificateRefs ?? [], `${tlsPath}.certificateRefs`);
  if (credentialNames.length === 0) return undefined;
  const { validation, path, by } = validationOf(listener, tlsPath);
  const caNames =
    validation === undefined
      ? credentialNames.slice(0, 1)
      : allowed(validation.caCertificateRefs, `${path}.caCertificateRefs`, by);
  if (caNames.length === 0) return undefined;
  const clientAuth =
    wanted === undefined || wanted === "SIMPLE" ? MODES[modeOf(validation)] : { mode: wanted };
  return {
    ...server,
    tls: {
      credentialNames,
      ...clientAuth,
      ...(clientAuth.mode === "SIMPLE" ? {} : { caCertCredentialNames: caNames }),
      ...(suites === undefined ? {} : { cipherSuites: [suites] }),
    },
  };
}

const modeOf = (validation?: ClientValidationSpec): keyof typeof MODES =>
  validation === undefined ? "AllowAll" : (validation.mode ?? "AllowValidOnly");

const MODES = {
  AllowAll: { mode: "SIMPLE" },
  AllowValidOnly: { mode: "MUTUAL" },
  AllowInsecureFallback: { mode: "OPTIONAL_MUTUAL", insecureSkipVerify: true },
} as const satisfies Readonly<Record<string, GatewayTlsSpec>>;

interface Validation {
  readonly validation: ClientValidationSpec | undefined;
  readonly path: string;
  /** The resource that configures the validation. */
  readonly by: Referrer;
}

/**
 * The listener's client certificate validation: its own setting, else its port's, else the
 * Gateway's default.
 */
function validationOf({ gateway, owner, spec }: Listener, tlsPath: string): Validation {
  const { frontendValidation } = spec.tls ?? {};
  if (frontendValidation !== undefined)
    return { validation: frontendValidation, path: `${tlsPath}.frontendValidation`, by: owner };
  const { frontend } = gateway.spec.tls ?? {};
  const path = "spec.tls.frontend";
  const by = { ...gateway, kind: "Gateway" } as const;
  if (spec.protocol !== "HTTPS") return { validation: undefined, path, by };
  const ports = frontend?.perPort ?? [];
  const own = ports.findIndex(({ port }) => port === spec.port);
  return own < 0
    ? { validation: frontend?.default.validation, path: `${path}.default.validation`, by }
    : {
        validation: ports[own]?.tls.validation,
        path: `${path}.perPort[${own}].tls.validation`,
        by,
      };
}

interface CertificateRef {
  readonly kind?: "Secret" | "ConfigMap" | undefined;
  readonly name: string;
  readonly namespace?: string | undefined;
}

/** Checks the reference against the ReferenceGrants, and warns if it is not permitted. */
export function isCertificateAllowed(
  from: Referrer,
  ref: CertificateRef,
  path: string,
  grants: ReferenceGrants,
  problems: ProblemList,
): boolean {
  const { kind = "Secret", name, namespace: theirs = from.namespace } = ref;
  if (grants.allow(from, kind, theirs, name)) return true;
  problems.warn(
    from.title,
    path,
    `is ${theirs}, where no ReferenceGrant lets ${from.kind}s of ${from.namespace} name ${kind} ${name}`,
    { part: ref, reason: "RefNotPermitted" },
  );
  return false;
}
