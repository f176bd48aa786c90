// Demo app: a TCP echo server.
import { createServer } from "node:net";

createServer((socket) => {
  socket.setNoDelay(true);
  socket.on("error", () => socket.destroy());
  socket.pipe(socket);
}).listen({ host: process.env["LISTEN_ADDRESS"], port: Number(process.env["PORT"] ?? 9000) }, () =>
  console.log("ready"),
);
