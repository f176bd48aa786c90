// Runs the real oidc-provider as an issuer of JWT access tokens.
import type { JWK } from "jose";
import { exportJWK, generateKeyPair } from "jose";
import Provider from "oidc-provider";
import { freePort } from "#test/support/base/free-port.ts";

const SECRET = "a-secret-of-a-test-client";

export interface OidcIssuer {
  readonly url: string;
  /** Further claims of the next tokens. */
  claims: Record<string, unknown>;
  keyFetches: number;
  /** Gets a token for that audience with the client credentials grant (RFC 6749 4.4). */
  token(client: string, audience?: string, scope?: string): Promise<string>;
  stop(): Promise<void>;
}

const keyPairs = new Map<string, ReturnType<typeof generateKeyPair>>();

/** Returns a private signing key for an issuer. RSA keys are slow to generate, so each `kid` has one. */
export async function issuerKey(kid: string): Promise<JWK> {
  const pair = keyPairs.get(kid) ?? generateKeyPair("RS256", { extractable: true });
  keyPairs.set(kid, pair);
  const { privateKey } = await pair;
  return { ...(await exportJWK(privateKey)), kid, alg: "RS256", use: "sig" };
}

export async function startIssuer(keys: readonly JWK[], port = 0): Promise<OidcIssuer> {
  const { warn, info } = console; // Silences oidc-provider's long start-up warnings.
  console.warn = console.info = () => {};
  const listenPort = port === 0 ? await freePort() : port;
  const url = `http://127.0.0.1:${listenPort}`;
  const provider = new Provider(url, {
    jwks: { keys: [...keys] as never },
    clients: ["web", "batch"].map((client_id) => ({
      client_id,
      client_secret: SECRET,
      grant_types: ["client_credentials"],
      redirect_uris: [],
      response_types: [],
    })),
    extraTokenClaims: () => issuer.claims,
    ttl: { ClientCredentials: 600 },
    features: {
      devInteractions: { enabled: false },
      clientCredentials: { enabled: true },
      resourceIndicators: {
        enabled: true,
        getResourceServerInfo: (_context, resource) => ({
          scope: "read write",
          audience: resource.slice("urn:".length),
          accessTokenFormat: "jwt",
          accessTokenTTL: 600,
        }),
      },
    },
  });
  provider.use((context, next) => {
    if (context.path === "/jwks") issuer.keyFetches++;
    return next();
  });
  const server = provider.listen(listenPort, "127.0.0.1");
  await new Promise((resolve) => server.once("listening", resolve));
  Object.assign(console, { warn, info });
  const issuer: OidcIssuer = {
    url,
    claims: {},
    keyFetches: 0,
    token: async (client, audience = "orders", scope = "read") => {
      const response = await fetch(`${url}/token`, {
        method: "POST",
        headers: { authorization: `Basic ${btoa(`${client}:${SECRET}`)}` },
        body: new URLSearchParams({
          grant_type: "client_credentials",
          scope,
          resource: `urn:${audience}`,
        }),
      });
      const { access_token: token } = (await response.json()) as { access_token?: string };
      if (token === undefined) throw new Error(`the issuer gave no token: ${response.status}`);
      return token;
    },
    stop: () =>
      new Promise((resolve) => {
        server.close(() => resolve());
        server.closeAllConnections();
      }),
  };
  return issuer;
}
