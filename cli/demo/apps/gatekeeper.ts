// An outside authority: who says `x-key: sesame` may pass. Agents ask it by the client's own request, and take 200 for a yes.
import { createServer } from "node:http";

createServer((request, response) => {
  const isAllowed = request.headers["x-key"] === "sesame";
  const body = isAllowed ? "pass" : "the gatekeeper wants a key\n";
  response.writeHead(isAllowed ? 200 : 403, { "content-length": Buffer.byteLength(body) });
  response.end(body);
}).listen({ host: process.env["LISTEN_ADDRESS"], port: Number(process.env["PORT"] ?? 9082) }, () =>
  console.log("ready"),
);
