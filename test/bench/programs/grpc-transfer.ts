// Streams of @grpc/grpc-js, on Node. `serve PORT` starts the server. `get HOST:PORT BYTES`
// receives that many bytes, and prints the seconds that it took. `put` sends them instead.
import type { Http2Server } from "node:http2";
import type { Writable } from "node:stream";
import * as grpc from "@grpc/grpc-js";

const [verb, target = "", bytes = ""] = process.argv.slice(2);
const PATH = "/bench.Transfer/Get";
const PUT_PATH = "/bench.Transfer/Put";
const MESSAGE = Buffer.alloc(250_000, "x");
/** The default window of 64 KB would limit the transfer without a mesh to 13 Mbit/s over 40 ms. */
const WINDOW_BYTES = 16 << 20;
const OPTIONS = { "grpc-node.flow_control_window": WINDOW_BYTES, "grpc.enable_http_proxy": 0 };
const same = (message: Buffer): Buffer => message;

async function send(call: Writable, total: number): Promise<void> {
  for (let left = total; left > 0; left -= MESSAGE.length)
    if (!call.write(MESSAGE)) await new Promise((resolve) => call.once("drain", resolve));
  call.end();
}

async function count(call: AsyncIterable<Buffer>): Promise<number> {
  let received = 0;
  for await (const message of call) received += message.length;
  return received;
}

const serveGet: grpc.handleServerStreamingCall<Buffer, Buffer> = (call) =>
  send(call, Number(`${call.request}`));
const servePut: grpc.handleClientStreamingCall<Buffer, Buffer> = async (call, reply) =>
  reply(null, Buffer.from(`${await count(call)}`));

/** Both return the bytes that arrived. */
const get = (client: grpc.Client): Promise<number> =>
  count(client.makeServerStreamRequest(PATH, same, same, Buffer.from(bytes)));
const put = (client: grpc.Client): Promise<number> =>
  new Promise((resolve, reject) => {
    const call = client.makeClientStreamRequest(PUT_PATH, same, same, (error, reply) =>
      error ? reject(error) : resolve(Number(`${reply}`)),
    );
    send(call, Number(bytes)).catch(reject);
  });

if (verb === "serve") {
  const server = new grpc.Server(OPTIONS);
  server.register(PUT_PATH, servePut, same, same, "clientStream");
  server.register(PATH, serveGet, same, same, "serverStream");
  server.bindAsync(`0.0.0.0:${target}`, grpc.ServerCredentials.createInsecure(), (error) => {
    if (error !== null) throw error;
    // A server ignores the option, and has no API for its windows.
    const listeners: Map<Http2Server, unknown> = Reflect.get(server, "http2Servers");
    for (const listener of listeners.keys())
      listener.on("session", (session) => {
        session.settings({ initialWindowSize: WINDOW_BYTES });
        session.setLocalWindowSize(WINDOW_BYTES);
      });
  });
} else {
  const client = new grpc.Client(target, grpc.credentials.createInsecure(), OPTIONS);
  const startedMs = performance.now();
  const received = await (verb === "put" ? put : get)(client);
  if (received !== Number(bytes)) throw new Error(`received ${received} of ${bytes} bytes`);
  console.log((performance.now() - startedMs) / 1_000);
  client.close();
}
