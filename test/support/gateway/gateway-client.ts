// An HTTP client for a RealGateway: sends one request over a real socket.
import net from "node:net";
import tls from "node:tls";
import type { TestLeaf } from "#test/support/security/test-pki.ts";

export interface GatewayRequestOptions extends tls.ConnectionOptions {
  readonly as?: TestLeaf;
  readonly to?: string;
  readonly isPlain?: boolean;
}

/**
 * Returns the app's response body, the target of a redirect, or `refused`. `name` is used as SNI
 * and Host.
 */
export async function requestGatewayAt(
  port: number,
  name: string,
  { as, to, isPlain, ...options }: GatewayRequestOptions = {},
): Promise<string> {
  const client =
    isPlain === true
      ? net.connect(port, to ?? "127.0.0.1")
      : tls.connect({
          port,
          host: to ?? "127.0.0.1",
          servername: name,
          ...(as === undefined ? {} : { cert: as.certificates.join("\n"), key: as.keyPem }),
          ...options,
        });
  client.write(`GET / HTTP/1.1\r\nhost: ${name}\r\nconnection: close\r\n\r\n`);
  let text = "";
  try {
    for await (const chunk of client) text += chunk;
  } catch {
    return "refused";
  }
  if (text === "") return "refused";
  const [head = "", body = ""] = text.split("\r\n\r\n");
  const moved = /location: (\S+)/.exec(head)?.[1];
  return moved ?? body;
}
