// Runs oidc-provider with its login forms for oauth2-proxy, behind a firewall that requires a
// User-Agent. Arguments: its URL, and the client's secret. Every user has 100 groups, and all but
// `guest` are in `staff` too.
import { randomUUID } from "node:crypto";
import Provider from "oidc-provider";
import { issuerKey } from "#test/support/security/oidc-issuer.ts";

const [url = "", secret = ""] = process.argv.slice(2);
const groups = Array.from({ length: 100 }, () => randomUUID());
const provider = new Provider(url, {
  jwks: { keys: [await issuerKey("sites")] as never },
  clients: [
    {
      client_id: "sites",
      client_secret: secret,
      redirect_uris: ["https://login.example.com/oauth2/callback"],
      grant_types: ["authorization_code", "refresh_token"],
    },
  ],
  claims: { email: ["email", "email_verified"], profile: ["groups"] },
  conformIdTokenClaims: false, // puts these claims into the ID token
  issueRefreshToken: () => true,
  findAccount: (_context, sub) => ({
    accountId: sub,
    claims: () => ({
      sub,
      email: `${sub}@example.com`,
      email_verified: true,
      groups: sub === "guest" ? groups : [...groups, "staff"],
    }),
  }),
});
provider.use(async (context, next) => {
  if (context.get("user-agent") === "") context.status = 403;
  else await next();
});
const { hostname, port } = new URL(url);
provider.listen(Number(port), hostname, () => console.log("issuer listens"));
