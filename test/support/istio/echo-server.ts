// The app of the lab's pods and VMs, for Node: `echo-server NAME FIRST_PORT`. Each reply is a line with the
// name and the client's identity, if a proxy reports it, followed by the request's bytes. SIGTERM stops it gracefully.
import http from "node:http";
import http2 from "node:http2";
import net from "node:net";
import { pipeline } from "node:stream";
import * as grpc from "@grpc/grpc-js";
import { ECHO_METHOD, FIRST_APP_PORT } from "./echo-protocols.ts";

const XFCC = "x-forwarded-client-cert";
const name = process.argv[2];
const firstPort = Number(process.argv[3] ?? FIRST_APP_PORT);

function greeting(clientCert?: unknown): string {
  const client = /.*URI=spiffe:\/\/[^/]+\/ns\/([^/]+)\/sa\/([^;,"]+)/.exec(String(clientCert));
  return client ? `${name} called by ${client[1]}/${client[2]}\n` : `${name}\n`;
}

function echo(input: NodeJS.ReadableStream, output: NodeJS.WritableStream, clientCert?: unknown) {
  output.write(greeting(clientCert));
  pipeline(input, output, () => undefined);
}

const httpServer = http.createServer({ keepAliveTimeout: 0 }, (request, response) =>
  echo(request, response, request.headers[XFCC]),
);
httpServer.on("upgrade", (request, socket) => {
  socket.write(
    "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n",
  );
  echo(socket, socket, request.headers[XFCC]);
});
const http2Server = http2
  .createServer()
  .on("stream", (stream: http2.ServerHttp2Stream, headers) => {
    stream.respond();
    echo(stream, stream, headers[XFCC]);
  });
const sessions = new Set<http2.Http2Session>();
http2Server.on("session", (session) => {
  sessions.add(session.on("close", () => sessions.delete(session)));
});
const clientFirst = net.createServer({ allowHalfOpen: true }, (socket) => {
  socket.on("error", () => undefined).once("readable", () => echo(socket, socket));
});
const serverFirst = net.createServer({ allowHalfOpen: true }, (socket) => echo(socket, socket));
const grpcServer = new grpc.Server();
grpcServer.addService(
  { Echo: ECHO_METHOD },
  {
    Echo(call: grpc.ServerDuplexStream<string, string>) {
      call.write(greeting(call.metadata.get(XFCC)));
      call.on("data", (text) => call.write(text)).on("end", () => call.end());
    },
  },
);

httpServer.listen(firstPort);
http2Server.listen(firstPort + 1);
clientFirst.listen(firstPort + 3);
serverFirst.listen(firstPort + 4);
grpcServer.bindAsync(
  `0.0.0.0:${firstPort + 2}`,
  grpc.ServerCredentials.createInsecure(),
  (error) => {
    if (error) throw error;
    console.log(`process ${process.pid} listens`);
  },
);

process.once("SIGTERM", () => {
  for (const server of [httpServer, http2Server, clientFirst, serverFirst]) server.close();
  for (const session of sessions) session.close();
  grpcServer.tryShutdown(() => undefined);
  setTimeout(() => process.exit(), 2_000).unref();
});
