// A program: an issuer of tokens on loopback. PORT NAME-OF-ITS-KEY
import { issuerKey, startIssuer } from "../../support/security/oidc-issuer.ts";

const [port = "", name = ""] = process.argv.slice(2);
await startIssuer([await issuerKey(name)], Number(port));
