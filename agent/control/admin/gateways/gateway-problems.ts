// The causes for which a gateway or one of its listeners cannot serve, each with its remedy. Pure.
import type { GatewayProblem } from "#agent/api/messages/gateway-report.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import type {
  Credential,
  CredentialState,
  ServedCertificate,
  TlsSettings,
} from "#agent/base/net/tls-settings.ts";
import type { UnboundPort } from "#agent/control/supervisor/thread-queries.ts";
import { wildcardMatches } from "#agent/policy/match/hosts.ts";

export const NO_ROUTES: GatewayProblem = {
  code: "gateway_no_routes",
  message: "the listener has no routes",
  hint: "check the hosts and the `gateways` or `parentRefs` of its routes, or remove the listener",
};
export const NO_LISTENERS: GatewayProblem = {
  code: "gateway_no_listeners",
  message: "the gateway has no listeners",
  hint: "apply a Gateway that selects this Workload, and check `meshctl status --gateways` for rejected listeners",
};

export const portProblem = ({ address = "*", port, code }: UnboundPort): GatewayProblem => ({
  code: "gateway_port_unavailable",
  message: `cannot listen on ${address}:${port}: ${code}`,
  hint:
    code === "EADDRINUSE"
      ? `stop the process that \`ss -ltunp 'sport = :${port}'\` names; the agent retries by itself`
      : "bind an address of this host; for a port below 1024, the agent needs CAP_NET_BIND_SERVICE",
});

export interface MeshCertificate {
  readonly identity: string;
  readonly notAfterMs: number;
  readonly isRevoked?: true;
}

export function identityProblem(
  identity: string,
  certificates: readonly MeshCertificate[],
  wallMs: number,
): GatewayProblem | undefined {
  const own = certificates.find((certificate) => certificate.identity === identity);
  const problem = (state: string, hint: string): GatewayProblem => ({
    code: "gateway_identity_invalid",
    message: `the mesh certificate of ${identity} ${state}`,
    hint,
  });
  const grant =
    "check the Workload's serviceAccount, and grant it to this host with `meshctl host grant add`";
  if (own === undefined) return problem("is missing", grant);
  if (own.isRevoked) return problem("is revoked", grant);
  if (own.notAfterMs > wallMs) return undefined;
  return problem(
    "has expired",
    "check this host's clock, its grants and its connection to the config server",
  );
}

export const sourceOf = (credential: Credential): string =>
  "name" in credential ? credential.name : credential.certificateFile;

const REPLACE =
  "upload a valid one with `meshctl resource secret create`, or correct the listener's TLS settings or the files on the host";

/** `ordered` has the names of the credentials with an ACME order. */
export function certificateProblem(
  { credentials }: TlsSettings,
  state: CredentialState,
  hostnames: readonly string[],
  { ordered, wallMs }: { readonly ordered: ReadonlySet<string>; readonly wallMs: number },
): GatewayProblem | undefined {
  const sources = credentials.map(sourceOf);
  const isOrdered = sources.some((source) => ordered.has(source));
  const valid = (state.certificates ?? []).filter(
    ({ notBeforeMs, notAfterMs }) => notBeforeMs <= wallMs && wallMs <= notAfterMs,
  );
  const isCovered = (host: string) => valid.some((certificate) => covers(certificate, host));
  const problem = (code: GatewayProblem["code"], text: string): GatewayProblem => ({
    code,
    message: `certificate ${formatList(sources, 2)} ${text}`,
    hint: isOrdered ? "`meshctl resource secret list` shows the state of its ACME order" : REPLACE,
    ...(state.is !== "usable" && hostnames.some(isCovered) ? { isPartial: true } : {}),
  });
  if (state.is === "unusable")
    return problem("gateway_certificate_unusable", `is unusable: ${state.reason}`);
  if (state.is === "missing")
    return sources.some(
      (source) => ordered.has(source) && state.file.endsWith(`/${source}/tls.crt`),
    )
      ? problem("gateway_certificate_pending", "is not issued yet")
      : problem(
          "gateway_certificate_missing",
          `is missing or incomplete: no secret or file provides ${state.file}`,
        );
  const [first] = state.certificates;
  if (first !== undefined && valid.length === 0)
    return problem(
      "gateway_certificate_expired",
      wallMs < first.notBeforeMs
        ? `is not valid before ${new Date(first.notBeforeMs).toISOString()}`
        : `expired at ${new Date(first.notAfterMs).toISOString()}`,
    );
  // One expired certificate among several affects only its own names.
  const lapsed = state.certificates
    .flatMap((certificate) => (valid.includes(certificate) ? [] : certificate.names))
    .filter((name) => hostnames.some((host) => wildcardMatches(host, name)));
  const uncovered = [...hostnames, ...lapsed].filter((host) => !isCovered(host));
  if (uncovered.length === 0) return undefined;
  return problem("gateway_certificate_mismatch", `is not valid for ${formatList(uncovered, 2)}`);
}

/** A certificate's wildcard matches one label (RFC 9525 6.3). A listener's needs any name below it. */
const covers = ({ names }: ServedCertificate, host: string): boolean =>
  host === "*" ||
  names.some(
    (name) => name === host || name === host.replace(/^[^.]+/, "*") || wildcardMatches(host, name),
  );
