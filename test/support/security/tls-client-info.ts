import type { TLSSocket } from "node:tls";

/** Describes a TLS client as its server sees it: the SNI, and the names in its certificate. */
export function tlsClientInfo(socket: TLSSocket): string {
  const { servername } = socket as unknown as { readonly servername: string | false };
  const names = (socket.getPeerCertificate() as { subjectaltname?: string }).subjectaltname;
  return `${servername} ${names ?? "nobody"}`;
}
