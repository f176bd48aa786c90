// A server stream of @grpc/grpc-js, on Node. `serve PORT` starts the server. `get HOST:PORT BYTES`
// receives that many bytes, and prints the seconds that it took.
import * as grpc from "@grpc/grpc-js";

const [verb, target = "", bytes = ""] = process.argv.slice(2);
const PATH = "/bench.Transfer/Get";
const MESSAGE = Buffer.alloc(250_000, "x");
/** The default window of 64 KB would limit the transfer without a mesh to 13 Mbit/s over 40 ms. */
const OPTIONS = { "grpc-node.flow_control_window": 16 << 20, "grpc.enable_http_proxy": 0 };
const same = (message: Buffer): Buffer => message;

async function send(call: grpc.ServerWritableStream<Buffer, Buffer>): Promise<void> {
  for (let left = Number(`${call.request}`); left > 0; left -= MESSAGE.length)
    if (!call.write(MESSAGE)) await new Promise((resolve) => call.once("drain", resolve));
  call.end();
}

if (verb === "serve") {
  const server = new grpc.Server(OPTIONS);
  server.register(PATH, send, same, same, "serverStream");
  server.bindAsync(`0.0.0.0:${target}`, grpc.ServerCredentials.createInsecure(), (error) => {
    if (error !== null) throw error;
  });
} else {
  const client = new grpc.Client(target, grpc.credentials.createInsecure(), OPTIONS);
  const startedMs = performance.now();
  let received = 0;
  for await (const message of client.makeServerStreamRequest(PATH, same, same, Buffer.from(bytes)))
    received += message.length;
  if (received !== Number(bytes)) throw new Error(`received ${received} of ${bytes} bytes`);
  console.log((performance.now() - startedMs) / 1_000);
  client.close();
}
