// A mesh-unaware HTTPS server: `PORT WORD CERTIFICATE KEY [h2]`. /size/N returns N bytes. Every
// other path returns WORD and the client's SNI. With `h2` it accepts only HTTP/2.
import { readFileSync } from "node:fs";
import { createSecureServer } from "node:http2";
import { createServer } from "node:https";
import type { TLSSocket } from "node:tls";

const [port = "", word = "", cert = "", key = "", protocol] = process.argv.slice(2);
const create = (protocol === "h2" ? createSecureServer : createServer) as typeof createServer;

create({ cert: readFileSync(cert), key: readFileSync(key) }, (request, response) => {
  const size = /^\/size\/(\d+)$/.exec(request.url ?? "")?.[1];
  const { servername } = request.socket as TLSSocket;
  response.end(size === undefined ? `${word} ${servername}\n` : Buffer.alloc(Number(size), word));
}).listen(Number(port), "::");
