// The mesh-unaware backend app: an HTTP server on port 8080, and several TCP servers.
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { createServer as createTcpServer, type Socket } from "node:net";
import { BACKEND } from "#test/e2e/support/ports.ts";

const PIECE = Buffer.alloc(65_536, "0123456789abcdef");

/** Writes `bytes` bytes, as fast as the client reads them. */
function download(response: ServerResponse, bytes: number): void {
  response.setHeader("content-type", "text/plain");
  let left = bytes;
  const push = (): void => {
    while (left > 0) {
      const piece = left >= PIECE.length ? PIECE : PIECE.subarray(0, left);
      left -= piece.length;
      if (!response.write(piece)) return void response.once("drain", push);
    }
    response.end();
  };
  push();
}

/** The requests so far for each `/resets/N`, of which the first N get a reset. */
const requestCounts = new Map<string, number>();

function handle(request: IncomingMessage, response: ServerResponse): void {
  const [, verb = "", argument = ""] = (request.url ?? "").split(/[/?]/);
  switch (verb) {
    case "size":
      response.setHeader("content-length", argument);
      download(response, Number(argument));
      return;
    case "chunked":
      download(response, Number(argument));
      return;
    case "status":
      response.writeHead(Number(argument));
      return void response.end(argument === "204" ? undefined : `status ${argument}\n`);
    case "resets": {
      const count = (requestCounts.get(argument) ?? 0) + 1;
      requestCounts.set(argument, count);
      if (count <= Number(argument)) return void request.socket.resetAndDestroy();
      return void response.end(`${count} requests\n`);
    }
    case "slow":
      return void setTimeout(() => response.end("slow\n"), Number(argument));
    case "early":
      // Responds while the request is still arriving.
      response.writeHead(413, { connection: "close" });
      return void response.end("too much\n");
    case "count": {
      let count = 0;
      request.on("data", (bytes: Buffer) => {
        count += bytes.length;
      });
      return void request.on("end", () => response.end(`${count}\n`));
    }
    case "echo":
      response.setHeader("x-tag", String(request.headers["x-tag"] ?? ""));
      request.on("error", () => {});
      return void request.pipe(response);
    case "mirror": {
      // Like `echo`, but only after the request is complete.
      response.setHeader("x-tag", String(request.headers["x-tag"] ?? ""));
      const parts: Buffer[] = [];
      request.on("error", () => {});
      request.on("data", (bytes: Buffer) => void parts.push(bytes));
      return void request.on("end", () => response.end(Buffer.concat(parts)));
    }
    default:
      response.setHeader("content-type", "application/json");
      response.end(
        JSON.stringify({
          url: request.url,
          from: request.socket.remoteAddress,
          ...request.headers,
        }),
      );
  }
}

const web = createServer(handle);
// Behaves like Apache and nginx. By default Node does not respond to a client that has half-closed.
Object.assign(web, { httpAllowHalfOpen: true });
web.on("upgrade", (request: IncomingMessage, socket: Socket, head: Buffer) => {
  socket.write(
    `HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: ${request.headers.upgrade}\r\n\r\n`,
  );
  if (head.length > 0) socket.write(head);
  socket.on("error", () => {});
  socket.pipe(socket);
});
web.requestTimeout = 0;
web.listen(BACKEND.http, "::");

const serve = (port: number, each: (socket: Socket) => void): void => {
  createTcpServer({ allowHalfOpen: true }, (socket) => {
    socket.on("error", () => {});
    each(socket);
  }).listen(port, "::");
};
serve(BACKEND.echo, (socket) => socket.pipe(socket));
serve(BACKEND.banner, (socket) => {
  socket.write("220 ready\r\n");
  socket.on("data", (bytes) => {
    if (String(bytes) === "RESET") socket.resetAndDestroy();
    else socket.write(`250 ${bytes.toString().trim()}\r\n`);
  });
  socket.on("end", () => socket.end("221 bye\r\n"));
});
// Replies with the byte count only after the client's half-close, so a lost half-close makes the
// client hang.
serve(BACKEND.counter, (socket) => {
  let count = 0;
  socket.on("data", (bytes) => {
    count += bytes.length;
  });
  socket.on("end", () => socket.end(`${count}\n`));
});
