// Configures the real oidc-provider for the users of a site. It rotates refresh tokens, and revokes the
// whole grant if one is used twice.
import { createHash } from "node:crypto";
import Provider from "oidc-provider";
import { issuerKey } from "./oidc-issuer.ts";

export const SITE_CLIENT = { id: "wiki", secret: "the-secret-of-the-wiki" };

/** The user `ann300` has 300 groups that compress as badly as UUIDs. All but `guest` are in `staff` too. */
function claimsOf(sub: string) {
  const groups = Array.from({ length: Number(/\d*$/.exec(sub)?.[0]) }, (_, i) =>
    createHash("md5")
      .update(`${i}`)
      .digest("hex")
      .replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-"),
  );
  return {
    sub,
    email: `${sub}@example.com`,
    email_verified: true,
    groups: sub === "guest" ? groups : [...groups, "staff"],
  };
}

/** Without `hasFullIdToken`, only UserInfo has the address and the groups. */
export async function siteProvider(
  url: string,
  origins: readonly string[],
  hasFullIdToken: boolean,
): Promise<Provider> {
  const key = await issuerKey("site");
  const { warn, info } = console; // Silences oidc-provider's warnings about its development defaults.
  console.warn = console.info = () => {};
  const kinds = ["AccessToken", "Grant", "IdToken", "Interaction", "RefreshToken", "Session"];
  const provider = new Provider(url, {
    jwks: { keys: [key] as never },
    clients: [
      {
        client_id: SITE_CLIENT.id,
        client_secret: SITE_CLIENT.secret,
        redirect_uris: origins.map((origin) => `${origin}/oauth2/callback`),
        post_logout_redirect_uris: origins.map((origin) => `${origin}/public/bye`),
        grant_types: ["authorization_code", "refresh_token"],
      },
    ],
    claims: { email: ["email", "email_verified"], profile: ["groups"] },
    conformIdTokenClaims: !hasFullIdToken,
    issueRefreshToken: () => true,
    rotateRefreshToken: true,
    pkce: { required: () => true },
    features: { revocation: { enabled: true, allowedPolicy: () => true } },
    ttl: Object.fromEntries(kinds.map((kind) => [kind, 3_600])),
    findAccount: (_context, sub) => ({ accountId: sub, claims: () => claimsOf(sub) }),
  });
  Object.assign(console, { warn, info });
  return provider;
}
