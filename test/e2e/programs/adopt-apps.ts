// Mesh-unaware apps, one per protocol: `adopt-apps.mjs PORT [KEY CERTIFICATE]`. Without a key, only
// HTTP is served. HTTP responds 403 to other hosts while the file $REFUSES exists. It listens on
// $BIND, or on all addresses.
import { createSocket } from "node:dgram";
import { existsSync, readFileSync } from "node:fs";
import { createServer as createHttp } from "node:http";
import { createServer as createHttp2 } from "node:http2";
import { createServer as createHttps } from "node:https";
import { createServer } from "node:net";

const [first, key, certificate] = process.argv.slice(2);
const port = Number(first);

createHttp(({ socket, url }, reply) => {
  const isOwn = socket.remoteAddress === socket.localAddress;
  reply.statusCode = !isOwn && existsSync(process.env["REFUSES"] ?? "") ? 403 : 200;
  if (url === "/slow") setTimeout(() => reply.end(), 8_000);
  else reply.end();
}).listen({ port, host: process.env["BIND"] });

if (key !== undefined && certificate !== undefined) {
  createServer((socket) => socket.on("error", () => {}).end("220 ready\r\n")).listen(port + 1);
  const tls = { key: readFileSync(key), cert: readFileSync(certificate) };
  createHttps(tls, (_, reply) => reply.end()).listen(port + 2);
  const echo = createSocket("udp4", (bytes, from) => echo.send(bytes, from.port, from.address));
  echo.bind(port + 3);
  createHttp2((_, reply) => reply.end()).listen(port + 4);
}
