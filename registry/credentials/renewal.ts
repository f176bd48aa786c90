// When a certificate that is got by ACME is due, and for which hosts.
import type { CertificateView } from "../../agent/api/session/credentials.ts";
import { gatewayHostsOf } from "../model/gateway-secrets.ts";
import type { MeshState } from "../store/store.ts";
import type { AcmeServer } from "./acme-order.ts";

/** Of the certificate's life; jitter comes on top, so that those of one day are not renewed at once. */
const RENEWED_AFTER = 2 / 3;
const JITTER = 0.05;

/** Hosts to order for; undefined: what is there will do. */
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

/** The same on every server. */
export function renewalMs({ notBeforeMs, notAfterMs }: CertificateView): number {
  const jitter = ((notAfterMs / 1_000) % 97) / 97;
  return notBeforeMs + (notAfterMs - notBeforeMs) * (RENEWED_AFTER + JITTER * jitter);
}

/** That the server gets the certificate itself, and renews it. */
export interface Order {
  /** Absent: those of the Gateways that name the credential. */
  readonly hosts?: readonly string[] | undefined;
  readonly server: AcmeServer;
  readonly email?: string | undefined;
  /** Of clients, for MUTUAL: they stay when the certificate is renewed. */
  readonly authorities?: string | undefined;
  readonly atMs: number;
  readonly who: string;
  /** Nothing came of it yet: what is there was given by somebody else. */
  readonly isFirst?: true;
  /** A server is at it until then. */
  readonly claimedUntilMs?: number;
  readonly failed?: { readonly tries: number; readonly nextMs: number; readonly reason: string };
}
