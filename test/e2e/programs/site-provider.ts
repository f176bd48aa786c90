// Runs oidc-provider, and logs each grant. Arguments: its URL, the sites' origins with commas between
// them, and for HTTPS a file with the key and the certificate.
import { readFileSync } from "node:fs";
import { createServer as createPlainServer } from "node:http";
import { createServer } from "node:https";
import { siteProvider } from "#test/support/security/site-provider.ts";

const [url = "", origins = "", pemFile] = process.argv.slice(2);
const provider = await siteProvider(url, origins.split(","), true);
provider.on("grant.success", ({ oidc }) => console.log(`granted ${oidc.params?.["grant_type"]}`));
const pem = pemFile && readFileSync(pemFile);
const server = pem
  ? createServer({ key: pem, cert: pem }, provider.callback())
  : createPlainServer(provider.callback());
const { hostname, port } = new URL(url);
server.listen(Number(port), hostname, () => console.log("provider listens"));
