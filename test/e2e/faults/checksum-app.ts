// The fault test's app, for Node: `checksum-app HOST`. Prints the id of each request that it runs.
import { writeSync } from "node:fs";
import http from "node:http";
import http2 from "node:http2";
import net from "node:net";
import type { Readable } from "node:stream";
import { framed, frameReader, idOf, PORTS, responseOf } from "./checksums.ts";

const host = process.argv[2] ?? "";
const ignore = (): void => undefined;

function run(request: Buffer): Buffer {
  writeSync(1, `${idOf(request)}\n`);
  return responseOf(host, request);
}

/** Calls `use` only for a body of the declared length, because Node also ends an aborted stream. */
function onBody(from: Readable, length: unknown, use: (body: Buffer) => void): void {
  const chunks: Buffer[] = [];
  from.on("data", (chunk: Buffer) => chunks.push(chunk)).on("error", ignore);
  from.on("end", () => {
    const body = Buffer.concat(chunks);
    if (body.length === Number(length)) use(body);
  });
}

http
  .createServer((request, response) =>
    onBody(request, request.headers["content-length"], (body) => response.end(run(body))),
  )
  .listen(PORTS.http1);

http2
  .createServer()
  .on("stream", (stream: http2.ServerHttp2Stream, headers) =>
    onBody(stream, headers["content-length"], (body) => {
      if (stream.destroyed || stream.closed) return;
      stream.respond({ ":status": 200 });
      stream.end(run(body));
    }),
  )
  .listen(PORTS.http2);

http2
  .createServer()
  .on("stream", (stream: http2.ServerHttp2Stream) => {
    const reply = (message: Buffer): void => {
      if (stream.destroyed || stream.closed) return;
      stream.respond(
        { ":status": 200, "content-type": "application/grpc" },
        { waitForTrailers: true },
      );
      stream.once("wantTrailers", () => stream.sendTrailers({ "grpc-status": "0" }));
      stream.end(framed(run(message)));
    };
    stream.on("data", frameReader(reply)).on("error", ignore);
  })
  .listen(PORTS.grpc);

net
  .createServer((socket) =>
    socket
      .on(
        "data",
        frameReader((message) => socket.write(framed(run(message)))),
      )
      .on("error", ignore),
  )
  .listen(PORTS.tcp);
