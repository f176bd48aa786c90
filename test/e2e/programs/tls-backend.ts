// A mesh-unaware HTTPS server: `PORT WORD CERTIFICATE KEY`. /size/N returns N bytes. Every other
// path returns WORD and the client's SNI.
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import type { TLSSocket } from "node:tls";

const [port = "", word = "", cert = "", key = ""] = process.argv.slice(2);

createServer({ cert: readFileSync(cert), key: readFileSync(key) }, (request, response) => {
  const size = /^\/size\/(\d+)$/.exec(request.url ?? "")?.[1];
  const { servername } = request.socket as TLSSocket;
  response.end(size === undefined ? `${word} ${servername}\n` : Buffer.alloc(Number(size), word));
}).listen(Number(port), "::");
