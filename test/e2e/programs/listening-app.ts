// Greets whoever connects, and tells of each connection in its log. Arguments: the port, and where it listens if not at all addresses.
import { createServer } from "node:net";

const [port, host = "::"] = process.argv.slice(2);
createServer((socket) => {
  console.log("connected");
  socket.on("error", () => {});
  socket.end("hello\n");
}).listen(Number(port), host, () => console.log("listening"));
