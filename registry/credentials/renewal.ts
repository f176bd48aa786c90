// When a certificate that is got by ACME is due, and for which hosts.
import type { CertificateView } from "../../agent/api/session/credentials.ts";
import { gatewayHostsOf } from "../model/gateway-secrets.ts";
import type { MeshState } from "../store/store.ts";
import type { Order } from "./kept-secrets.ts";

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
