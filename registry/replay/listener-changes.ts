// Finds the changes of a gateway listener that fail its clients before any route applies. The record
// holds no handshakes, so the listener's former settings stand for the clients' behaviour.

import type { ConnectionAttributes } from "#agent/api/messages/call-record.ts";
import type { TlsSettings } from "#agent/base/net/tls-settings.ts";
import { type GatewayPort, tlsServerFor } from "#agent/policy/gateway-ports.ts";

/** Returns the reason why the connection would fail. `secrets` names the stored credentials. */
export function listenerFailure(
  { serverName, isTls, protocol, caller }: ConnectionAttributes,
  before: GatewayPort,
  after: GatewayPort,
  secrets: ReadonlySet<string>,
): string | undefined {
  if (caller !== undefined) return undefined;
  if (before.hasProxyHeader !== after.hasProxyHeader)
    return `the listener ${after.hasProxyHeader ? "requires a" : "accepts no"} PROXY header`;
  if (isTls && before.serves.is === "tls" && after.serves.is === "http")
    return "the listener accepts no TLS";
  if (!isTls && protocol === "http" && before.serves.is === "http" && after.serves.is === "tls")
    return "the listener requires TLS";
  const [old, now] = [before, after].map(({ serves }) =>
    serves.is === "tls" && serverName !== undefined
      ? tlsServerFor(serves, serverName || undefined)?.terms
      : undefined,
  );
  if (old === undefined || now === undefined) return undefined;
  if (old.clients === undefined && now.clients?.isRequired)
    return "the listener requires a client certificate";
  // A credential may also be a file on the host. Only the loss of a stored one is evidence.
  const isStored = (name: string): boolean => secrets.has(name);
  const names = namesOf(now);
  return namesOf(old).some(isStored) && names.length > 0 && !names.some(isStored)
    ? `the listener loses its certificate: there is no secret ${names.join(" or ")}`
    : undefined;
}

const namesOf = ({ credentials }: TlsSettings): string[] =>
  credentials.flatMap((credential) => ("name" in credential ? credential.name : []));
