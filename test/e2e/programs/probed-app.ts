// An instance of a service, under Node: `probed-app.mjs NAME PORT FILE`. It echoes datagrams, and
// names itself in each HTTP response. Its /health fails while FILE exists.
import { createSocket } from "node:dgram";
import { existsSync } from "node:fs";
import { createServer } from "node:http";

const [, , name = "", port = "", file = ""] = process.argv;
createServer((request, response) => {
  const isUnready = request.url === "/health" && existsSync(file);
  response.writeHead(isUnready ? 503 : 200, { "x-instance": name }).end();
}).listen(Number(port));
const socket = createSocket("udp4", (bytes, from) => socket.send(bytes, from.port, from.address));
socket.bind(Number(port));
