// Decides when an ACME certificate is due for renewal, and for which hosts.
import { type CertificateView, EXPIRES_SOON_MS } from "#agent/api/session/credentials.ts";
import { warningPeriodMs } from "#agent/contracts/certificates/expiry.ts";
import { gatewayHostsOf } from "#registry/model/gateway-secrets.ts";
import type { MeshState } from "#registry/store/store.ts";
import type { AcmeServer } from "./acme-order.ts";

/**
 * Fraction of the certificate's lifetime. Jitter is added, so that certificates issued on one day
 * are not renewed together.
 */
const RENEWED_AFTER = 2 / 3;
const JITTER = 0.05;

/** The hosts to order a certificate for. Undefined: the current certificate is sufficient. */
export function hostsDue(
  name: string,
  order: Pick<Order, "hosts" | "isFirst">,
  certificate: CertificateView | undefined,
  { resources }: Pick<MeshState, "resources">,
  nowMs: number,
): readonly string[] | undefined {
  const hosts = order.hosts ?? gatewayHostsOf(name, resources);
  const isOver =
    certificate === undefined || order.isFirst === true || renewalMs(certificate) <= nowMs;
  const isForAll = hosts.every((host) => certificate?.names.includes(host));
  return hosts.length > 0 && (isOver || !isForAll) ? hosts : undefined;
}

/** The wall-clock time at which renewal is due. It is the same on every server. */
export function renewalMs({ notBeforeMs, notAfterMs }: CertificateView): number {
  const jitter = ((notAfterMs / 1_000) % 97) / 97;
  return notBeforeMs + (notAfterMs - notBeforeMs) * (RENEWED_AFTER + JITTER * jitter);
}

/** How long before its expiry a gateway's certificate warns. By then an ACME renewal is overdue. */
export const gatewayWarningMs = (
  { notBeforeMs, notAfterMs }: Pick<CertificateView, "notBeforeMs" | "notAfterMs">,
  isOrdered: boolean,
): number => warningPeriodMs(notAfterMs - notBeforeMs, isOrdered ? Infinity : EXPIRES_SOON_MS);

/** An instruction to the server to obtain and renew a certificate by ACME. */
export interface Order {
  /** Absent: the hosts of the Gateways that reference the credential. */
  readonly hosts?: readonly string[] | undefined;
  readonly server: AcmeServer;
  readonly email?: string | undefined;
  /** Client CAs for MUTUAL mode. They are retained when the certificate is renewed. */
  readonly authorities?: string | undefined;
  readonly atMs: number;
  readonly user: string;
  /** The order has not produced a certificate yet. Any stored certificate came from elsewhere. */
  readonly isFirst?: true;
  /** A server has claimed the order until this time. */
  readonly claimedUntilMs?: number;
  readonly failed?: {
    readonly tries: number;
    readonly atMs: number;
    readonly nextMs: number;
    readonly reason: string;
  };
}
