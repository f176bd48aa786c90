// Runs a token issuer on loopback. Arguments: the port, and the name of its key.
import { issuerKey, startIssuer } from "#test/support/security/oidc-issuer.ts";

const [port = "", name = ""] = process.argv.slice(2);
await startIssuer([await issuerKey(name)], Number(port));
