// Demo app: an external authorization (ext_authz) service that allows requests with `x-key:
// sesame`. Agents forward the client's request to it, and treat 200 as allowed.
import { createServer } from "node:http";

createServer((request, response) => {
  const isAllowed = request.headers["x-key"] === "sesame";
  const body = isAllowed ? "pass" : "the gatekeeper requires a key\n";
  response.writeHead(isAllowed ? 200 : 403, { "content-length": Buffer.byteLength(body) });
  response.end(body);
}).listen({ host: process.env["LISTEN_ADDRESS"], port: Number(process.env["PORT"] ?? 9082) }, () =>
  console.log("ready"),
);
