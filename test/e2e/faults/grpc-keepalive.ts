// A gRPC server or client with keepalive, for Node: `grpc-keepalive server|client ADDRESS:PORT`.
// The client holds one idle stream. Both print `open`, and `ended` when they lose it.
import * as grpc from "@grpc/grpc-js";
import { GRPC_METHOD } from "./twin-protocol.ts";

const [role, address = ""] = process.argv.slice(2);
const OPTIONS = { "grpc.keepalive_time_ms": 1_000, "grpc.keepalive_timeout_ms": 4_000 };

if (role === "server") {
  const server = new grpc.Server(OPTIONS);
  const serve = (call: grpc.ServerDuplexStream<Buffer, Buffer>): void => {
    call.on("cancelled", () => console.log("ended")).write(Buffer.from("x"));
    console.log("open");
  };
  server.addService({ Stream: GRPC_METHOD }, { Stream: serve });
  server.bindAsync(address, grpc.ServerCredentials.createInsecure(), (error) =>
    console.log(error ?? "listening"),
  );
} else {
  const { path, requestSerialize, responseDeserialize } = GRPC_METHOD;
  new grpc.Client(`ipv4:${address}`, grpc.credentials.createInsecure(), OPTIONS)
    .makeServerStreamRequest(path, requestSerialize, responseDeserialize, Buffer.from("x"))
    .on("data", () => console.log("open"))
    .on("error", ({ code }: grpc.ServiceError) => console.log(`ended ${grpc.status[code]}`));
}
