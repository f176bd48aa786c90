// The twin's app, for Node. Serves checksums over TCP, HTTP, WebSocket and gRPC, without any timeout.
import http from "node:http";
import net from "node:net";
import type { Readable, Writable } from "node:stream";
import * as grpc from "@grpc/grpc-js";
import { WebSocketServer } from "ws";
import { framed, frameReader, responseOf } from "./checksums.ts";
import { GRPC_METHOD, TWIN_PORTS } from "./twin-protocol.ts";

const ignore = (): void => undefined;

function serveFrames(from: Readable, to: Writable): void {
  const onChunk = frameReader((message) => to.write(framed(responseOf("b", message))));
  from.on("data", onChunk).on("error", ignore);
  from.on("end", () => to.end());
}

net.createServer({ noDelay: true }, (socket) => serveFrames(socket, socket)).listen(TWIN_PORTS.tcp);

const server = http
  .createServer({ requestTimeout: 0, headersTimeout: 0, keepAliveTimeout: 0 }, serveFrames)
  .listen(TWIN_PORTS.http);
new WebSocketServer({ server }).on("connection", (socket) =>
  socket.on("message", (bytes: Buffer) => socket.send(responseOf("b", bytes))).on("error", ignore),
);

const calls = new grpc.Server();
calls.addService(
  { Stream: GRPC_METHOD },
  {
    Stream: (call: grpc.ServerDuplexStream<Buffer, Buffer>) =>
      call.on("data", (bytes: Buffer) => call.write(responseOf("b", bytes))),
  },
);
calls.bindAsync(`[::]:${TWIN_PORTS.grpc}`, grpc.ServerCredentials.createInsecure(), (error) => {
  if (error !== null) throw error;
  console.log("ready to accept connections");
});
