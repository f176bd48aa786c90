// Runs the real oidc-provider with its own login forms, and simulates a user's browser without
// Chromium.
import { createServer as createPlainServer } from "node:http";
import { createServer } from "node:https";
import type { JWK } from "jose";
import Provider, { type ClientMetadata } from "oidc-provider";
import { CALLBACK_PATH, type ProviderRequest } from "#agent/api/operator/oidc.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { issuerKey } from "./oidc-issuer.ts";
import { testServerPem } from "./test-pki.ts";

export const CLIENT = { id: "mesh", secret: "the-secret-of-the-mesh" };
/** Has no secret and no device flow. */
export const PUBLIC_CLIENT = "mesh-public";

export interface LoginIssuer {
  /** For PUT /v1/oidc. */
  readonly settings: ProviderRequest;
  readonly key: JWK;
  /** If set, the token endpoint sends its result instead of each ID token. */
  forge: ((idToken: string) => Promise<string>) | undefined;
  /** Fields that are added to the JSON responses, by the request's path. */
  overrides: { readonly [path: string]: object };
  stop(): Promise<void>;
}

/**
 * Starts the provider. `urls` are the config servers' URLs, and `users` maps login names to claims.
 * `isSecure` serves HTTPS with its own CA.
 */
export async function startLoginIssuer(
  urls: readonly string[],
  users: { readonly [login: string]: object },
  isSecure = false,
): Promise<LoginIssuer> {
  const port = await freePort();
  const url = `${isSecure ? "https" : "http"}://localhost:${port}`;
  const key = await issuerKey("login");
  const provider = providerAt(url, key, urls, users);
  const pem = isSecure ? await testServerPem(["localhost"]) : undefined;
  const issuer: LoginIssuer = {
    settings: {
      issuer: url,
      clientId: CLIENT.id,
      clientSecret: CLIENT.secret,
      urls,
      scopes: ["email", "profile"],
      groupsClaim: "groups",
      caPem: pem?.certificatePem,
      sessionSeconds: 3_600,
      hasDeviceFlow: true,
    },
    key,
    forge: undefined,
    overrides: {},
    stop: () =>
      new Promise((resolve) => {
        server.close(() => resolve());
        server.closeAllConnections();
      }),
  };
  provider.use(async (context, next) => {
    await next();
    const body = context.body as { id_token?: string } | undefined;
    if (issuer.forge && body?.id_token) body.id_token = await issuer.forge(body.id_token);
    const fields = issuer.overrides[context.path];
    if (fields !== undefined) context.body = { ...body, ...fields };
  });
  const server =
    pem === undefined
      ? createPlainServer(provider.callback())
      : createServer({ cert: pem.certificatePem, key: pem.keyPem }, provider.callback());
  await new Promise<void>((resolve) => server.listen(port, "127.0.0.1", resolve));
  return issuer;
}

function providerAt(
  url: string,
  key: JWK,
  urls: readonly string[],
  users: { readonly [login: string]: object },
): Provider {
  const { warn, info } = console; // Silences oidc-provider's long warnings about its development defaults.
  console.warn = console.info = () => {};
  const redirect_uris = urls.map((one) => one + CALLBACK_PATH);
  const grant_types = ["authorization_code", "urn:ietf:params:oauth:grant-type:device_code"];
  const clients: ClientMetadata[] = [
    { client_id: CLIENT.id, client_secret: CLIENT.secret, redirect_uris, grant_types },
    { client_id: PUBLIC_CLIENT, token_endpoint_auth_method: "none", redirect_uris },
  ];
  const kinds = ["AccessToken", "DeviceCode", "Grant", "IdToken", "Interaction", "Session"];
  const provider = new Provider(url, {
    jwks: { keys: [key] as never },
    clients,
    claims: {
      email: ["email", "email_verified"],
      profile: ["preferred_username", "groups", "realm_access"],
    },
    findAccount: (_context, sub) => ({ accountId: sub, claims: () => ({ ...users[sub], sub }) }),
    pkce: { required: () => true },
    ttl: Object.fromEntries(kinds.map((kind) => [kind, 600])),
    features: { deviceFlow: { enabled: true } },
  });
  Object.assign(console, { warn, info });
  return provider;
}

/** Follows redirects and submits the provider's forms as `login`. Returns the URL at which it leaves the provider, or its last page's. */
export async function browse(start: string, login: string, caPem?: string): Promise<string> {
  const cookies = new Map<string, string>();
  let [url, form] = [new URL(start), undefined as URLSearchParams | undefined];
  for (let step = 0; step < 20 && url.origin === new URL(start).origin; step++) {
    const response = await fetch(url, {
      ...(form === undefined ? {} : { method: "POST", body: form }),
      ...(caPem === undefined ? {} : { tls: { ca: caPem } }),
      redirect: "manual",
      headers: { cookie: [...cookies.values()].join("; ") },
    });
    for (const cookie of response.headers.getSetCookie())
      cookies.set(cookie.split("=")[0] ?? "", cookie.split(";")[0] ?? "");
    const page = await response.text();
    const location = response.headers.get("location");
    const next = location ?? /<form[^>]* action="([^"]+)"/.exec(page)?.[1];
    if (next === undefined) break;
    const hidden = [...page.matchAll(/type="hidden" name="(\w+)" value="([^"]*)"/g)];
    const fields = Object.fromEntries(hidden.map(([, name, value]) => [name, value]));
    url = new URL(next, url);
    form =
      location === null ? new URLSearchParams({ ...fields, login, password: "any" }) : undefined;
  }
  return url.href;
}
