// Fields in which the agent tells an app, and the authorities that decide about its requests, who calls.
import type { Caller } from "../../policy/request-view.ts";
import type { HeaderField } from "../../policy/routing.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import { TAIL_BYTES_MAX } from "../connection/config.ts";
import type { Inbound } from "./arrival.ts";

export const CLIENT_CERTIFICATE = "x-forwarded-client-cert";

/** Only for apps declared HTTP: on another port a caller whose first bytes are no HTTP is carried unread, and could write the same.
 *  `isForwarded`: the request comes with an x-forwarded-for. Many apps read its last address, and a proxy has put its client there.
 *  `client`: as clientOf() has it. */
export function callerFields(
  { at, workload, certificate }: Inbound,
  { identity, address }: Caller,
  isForwarded: boolean,
  client?: string,
): readonly HeaderField[] {
  if (at.port.protocol !== "http") return [];
  const fields: HeaderField[] = isForwarded ? [] : [["x-forwarded-for", address]];
  // Envoy's format (config_http_conn_man_headers): who is called, and who was proven to call; before it, what that one says of its own client.
  const before = client === undefined ? "" : `${client},`;
  if (at.port.endsTls !== undefined) fields.push(["x-forwarded-proto", "https"]);
  if (certificate !== undefined) fields.push([CLIENT_CERTIFICATE, certificate]);
  else if (identity !== undefined)
    fields.push([CLIENT_CERTIFICATE, `${before}By=${workload.identity};URI=${identity}`]);
  return fields;
}

/** The certificate of a gateway's client, as the gateway tells it. Undefined: the caller is no gateway, or its client showed none. */
export function clientOf(inbound: Inbound, caller: Caller, head: RequestHead): string | undefined {
  return isGateway(inbound, caller) ? head.droppedValue(CLIENT_CERTIFICATE) : undefined;
}

/** The caller is the agent of a gateway, which writes into each request where it came from. */
export function isGateway(
  { view, isSanitizedByPeer: isReadBefore }: Inbound,
  { identity }: Caller,
): boolean {
  const { gatewayIdentities } = view.snapshot;
  if (gatewayIdentities === undefined || identity === undefined || isReadBefore !== true)
    return false;
  return gatewayIdentities.includes(identity);
}

/** For x-request-id and what else every head gets. */
const OTHER_BYTES = 512;

/** The certificate itself, which is most of the element, is left out where a head has no room. */
export function fitCertificate(certificate: string, otherBytes: number): string {
  return certificate.length + otherBytes + OTHER_BYTES <= TAIL_BYTES_MAX
    ? certificate
    : certificate.replace(/;Cert="[^"]*"/, "");
}
