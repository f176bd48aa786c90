// Opens TLS to a destination's agent. A gateway forwards it by its SNI, so mTLS runs from end to end
// (agent/contracts/mesh/user-tunnel.ts).
import { connect as connectTls, type TLSSocket } from "node:tls";
import type { ForwardedEndpoint } from "#agent/api/operator/port-forward.ts";
import { codeOf, messageOf } from "#agent/base/errors.ts";
import { addressText } from "#agent/base/net/address-text.ts";
import type { GatewayAddress } from "#agent/base/net/net.ts";
import { USER_ALPN } from "#agent/contracts/mesh/user-tunnel.ts";
import { dialTcp } from "#agent/io/external/forward-proxy.ts";
import { destinationOf } from "#agent/io/external/proxy-environment.ts";
import { isEndorsed, rootOf } from "#agent/io/trust-anchor.ts";
import { dialDirectOrProxy } from "#cli/client/server-route.ts";
import type { Credentials } from "./user-identity.ts";

const DIAL_TIMEOUT_MS = 5_000;

export interface Route {
  readonly gateway: GatewayAddress;
  readonly endpoint: ForwardedEndpoint;
  readonly trustBundle: readonly string[];
  readonly credentials: Credentials;
}

export const routeText = ({ address, port }: GatewayAddress): string =>
  `gateway ${addressText(address, port)}`;

/** No TCP connection to the gateway opened, so it fails for every endpoint. */
export class GatewayUnreachable extends Error {}

/** Resolves once the endpoint has proved its identity. */
export async function dialEndpoint(route: Route): Promise<TLSSocket> {
  const { gateway, endpoint, trustBundle, credentials } = route;
  const url = new URL(`https://${addressText(gateway.address, gateway.port)}`);
  const transport = await dialDirectOrProxy(url, DIAL_TIMEOUT_MS)
    .then((open) => open ?? dialTcp(destinationOf(url), AbortSignal.timeout(DIAL_TIMEOUT_MS)))
    .catch((cause: unknown) => {
      throw new GatewayUnreachable(messageOf(cause) || codeOf(cause));
    });
  transport.setNoDelay(true);
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  const socket = connectTls(
    {
      socket: transport,
      servername: endpoint.serverName,
      ALPNProtocols: [USER_ALPN],
      minVersion: "TLSv1.3",
      ca: trustBundle.map(rootOf),
      cert: credentials.cert,
      key: credentials.key,
      // verify() does the checks, because a SPIFFE certificate has no host name.
      rejectUnauthorized: false,
    },
    resolve,
  );
  socket.on("error", reject).once("close", () => reject(new Error("the connection closed")));
  const timer = setTimeout(() => reject(new Error("no TLS handshake in time")), DIAL_TIMEOUT_MS);
  try {
    await promise;
    verify(socket, route);
    return socket;
  } catch (cause) {
    socket.destroy();
    transport.destroy();
    throw cause;
  } finally {
    clearTimeout(timer);
  }
}

function verify(socket: TLSSocket, { endpoint, trustBundle }: Route): void {
  const error = String(socket.authorizationError ?? "");
  if (!socket.authorized && error !== "ERR_TLS_CERT_ALTNAME_INVALID")
    throw new Error(
      `its certificate is invalid (${error}): check this machine's clock, and that no proxy inspects TLS`,
    );
  const { raw, subjectaltname, serialNumber } = socket.getPeerCertificate();
  const isExpected =
    subjectaltname === `URI:${endpoint.identity}` &&
    serialNumber.toLowerCase().startsWith(endpoint.grantId) &&
    isEndorsed(raw, trustBundle);
  if (!isExpected) throw new Error(`it has no current certificate of ${endpoint.identity}`);
}
