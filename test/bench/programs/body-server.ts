// `bun body-server.ts HTTP|GRPC PORT...`. With HTTP, it responds with 200 to `/BYTES` if the body
// has that length. With GRPC, it echoes the messages of each stream.
import { createServer, type ServerHttp2Stream } from "node:http2";

const [protocol, ...ports] = process.argv.slice(2);

async function receive(request: Request): Promise<Response> {
  const { byteLength } = await request.arrayBuffer();
  return new Response("", { status: request.url.endsWith(`/${byteLength}`) ? 200 : 400 });
}

const echoServer = () =>
  createServer().on("stream", (stream: ServerHttp2Stream) => {
    stream.respond({ "content-type": "application/grpc" }, { waitForTrailers: true });
    stream.on("wantTrailers", () => stream.sendTrailers({ "grpc-status": "0" }));
    stream.pipe(stream);
  });

for (const port of ports.map(Number))
  if (protocol === "GRPC") echoServer().listen(port, "0.0.0.0");
  else Bun.serve({ hostname: "0.0.0.0", port, idleTimeout: 0, fetch: receive });
