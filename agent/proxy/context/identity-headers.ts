// Builds the headers that identify the client to an app and to ext_authz providers:
// x-forwarded-client-cert, x-forwarded-for and x-forwarded-proto.

import { appendAddress } from "#agent/policy/authz/client-address.ts";
import { partnerOf } from "#agent/policy/authz/partners.ts";
import type { Caller } from "#agent/policy/request-view.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { TAIL_BYTES_MAX } from "#agent/proxy/connection/config.ts";
import type { Inbound } from "./arrival.ts";
import type { FilterRequest } from "./http-filter.ts";

export const CLIENT_CERTIFICATE = "x-forwarded-client-cert";

/**
 * Returns headers only for ports declared as HTTP. On other ports, a client whose first bytes are
 * not HTTP is relayed unparsed and could forge them. `isForwarded`: the request already has
 * x-forwarded-for. Many apps read its last address, where a proxy has put its client. `client` is
 * the result of clientOf().
 */
export function callerFields(
  { at, workload, certificate }: Inbound,
  { identity, address }: Caller,
  isForwarded: boolean,
  client?: string,
): readonly HeaderField[] {
  if (at.port.protocol !== "http") return [];
  const fields: HeaderField[] = isForwarded ? [] : [["x-forwarded-for", address]];
  // Envoy's format (config_http_conn_man_headers): the destination and the authenticated peer,
  // preceded by the peer's element for its own client.
  const before = client === undefined ? "" : `${client},`;
  if (at.port.endsTls !== undefined) fields.push(["x-forwarded-proto", "https"]);
  if (certificate !== undefined) fields.push([CLIENT_CERTIFICATE, certificate]);
  else if (identity !== undefined)
    fields.push([CLIENT_CERTIFICATE, `${before}By=${workload.identity};URI=${identity}`]);
  return fields;
}

/** Appends the client's address to its x-forwarded-for, because apps and later hops count from the end. */
export function forwardedChain(head: RequestHead, { address }: Caller): string {
  return appendAddress(head.joined("x-forwarded-for"), address);
}

/** Returns the headers with which a gateway replaces its client's. */
export function gatewayFields(
  head: RequestHead,
  caller: Caller,
  isBehindProxies: boolean,
): HeaderField[] {
  const fields: HeaderField[] = [["x-forwarded-for", forwardedChain(head, caller)]];
  if (!isBehindProxies || head.find("x-forwarded-proto") < 0)
    fields.push(["x-forwarded-proto", head.scheme]);
  return fields;
}

/** Returns the headers that the agent writes after the filter chain, for filters that show them. */
export function writtenFields({
  head,
  inbound,
  caller,
  overridden,
}: FilterRequest): readonly HeaderField[] {
  const { isGatewayPort, certificate, reached } = inbound;
  const isForwarded = isGatewayPort || head.find("x-forwarded-for") >= 0;
  const ofCaller: readonly HeaderField[] =
    isGatewayPort && certificate !== undefined
      ? [[CLIENT_CERTIFICATE, certificate]]
      : callerFields(inbound, caller, isForwarded, clientOf(inbound, caller, head));
  const written = isGatewayPort
    ? [...gatewayFields(head, caller, reached.trustedProxies !== undefined), ...ofCaller]
    : ofCaller;
  return overridden.length === 0 ? written : written.filter(([name]) => !overridden.includes(name));
}

/**
 * Returns the certificate of a gateway's client, as forwarded by the gateway. Undefined if the peer
 * is not a gateway, or if its client presented none.
 */
export function clientOf(inbound: Inbound, caller: Caller, head: RequestHead): string | undefined {
  return isGateway(inbound, caller) ? head.droppedValue(CLIENT_CERTIFICATE) : undefined;
}

/** True if the peer is a gateway's agent, which adds the origin to each request. */
export function isGateway({ view, isSanitizedByPeer }: Inbound, { identity }: Caller): boolean {
  const { gatewayIdentities } = view.snapshot;
  if (gatewayIdentities === undefined || identity === undefined || isSanitizedByPeer !== true)
    return false;
  return gatewayIdentities.includes(identity);
}

/** True if the response may leave the mesh, so that it must name no policy. */
export const isPublic = ({ inbound, caller }: FilterRequest): boolean =>
  caller.identity === undefined ||
  inbound.view.snapshot.gatewayIdentities?.includes(caller.identity) === true ||
  partnerOf({ caller, destination: inbound.reached }) !== undefined;

/** Room for x-request-id and the other fields that every head gets. */
const OTHER_BYTES = 512;

/**
 * Removes the certificate itself, which is most of the element, if the head would otherwise be too
 * large.
 */
export function fitCertificate(certificate: string, otherBytes: number): string {
  return certificate.length + otherBytes + OTHER_BYTES <= TAIL_BYTES_MAX
    ? certificate
    : certificate.replace(/;Cert="[^"]*"/, "");
}
