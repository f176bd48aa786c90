// A TCP server that greets each client and logs each connection. Arguments: the port, and
// optionally the listen address.
import { createServer } from "node:net";

const [port, host = "::"] = process.argv.slice(2);
createServer((socket) => {
  console.log("connected");
  socket.on("error", () => {});
  socket.end("hello\n");
}).listen(Number(port), host, () => console.log("listening"));
