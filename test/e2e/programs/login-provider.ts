// Runs the real OpenID provider inside a test's host, or plays a user's browser there. Needs Bun.
//   serve SERVER_URL USERS_JSON    prints the issuer's URL
//   browse URL LOGIN
import { browse, startLoginIssuer } from "#test/support/security/login-issuer.ts";

const [verb, url = "", argument = ""] = process.argv.slice(2);
if (verb === "browse") await browse(url, argument);
else console.log((await startLoginIssuer([url], JSON.parse(argument))).settings.issuer);
