// An app that replies with the client's address over HTTP, TCP and UDP. Over HTTP it also reports
// the Host and whether a trace header arrived.
import { createSocket } from "node:dgram";
import { createServer } from "node:http";
import { createServer as createTcpServer } from "node:net";

const [http = 0, tcp = 0, udp = 0] = process.argv.slice(2).map(Number);
const plain = (address = "") => address.replace(/^::ffff:/, "");
createServer(({ socket, headers }, response) => {
  const trace = headers["traceparent"] === undefined ? "no trace" : "a trace";
  response.end(`${plain(socket.remoteAddress)}, host ${headers.host}, ${trace}`);
}).listen(http, "::");
createTcpServer((socket) => {
  socket.on("error", () => {}).end(`${plain(socket.remoteAddress)}\n`);
}).listen(tcp, "::");
const socket = createSocket("udp6");
socket.on("message", (_, { address, port }) => socket.send(`${plain(address)}\n`, port, address));
socket.bind(udp, "::");
