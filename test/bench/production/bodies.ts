// Uploads, and messages on long-lived gRPC streams.
import { HTTP2_UPSTREAM } from "#test/bench/envoy.ts";
import { addressOf, LOAD_CORE, listening, start } from "#test/bench/hosts.ts";
import { BACKEND_UID, declarePort } from "#test/bench/mesh.ts";
import { write } from "#test/bench/peers.ts";
import { program } from "#test/bench/programs.ts";
import { CONNECTIONS, h2loadSender, programSender } from "./requests.ts";
import { combine, type Features } from "./scenario.ts";

/** Replaces nginx, which would respond before it has read a body. Envoy uses an undeclared port. */
function bodyServer(protocol: "HTTP" | "GRPC", port: number, server: readonly string[]): Features {
  const peerPort = port + 1;
  return {
    async prepare(mesh) {
      const command = [...server, `${port}`, `${peerPort}`];
      start(mesh.site.b, command, { core: LOAD_CORE, uid: BACKEND_UID });
      await listening(mesh.site.b, peerPort);
      await declarePort(mesh, port, protocol);
    },
    listener: () => ({ port }),
    inbound: { to: { address: addressOf("b"), port: peerPort } },
  };
}

export function uploads(bytes: number): Features {
  const options = ["--h1", `-c${CONNECTIONS}`, "-d", write("upload", "x".repeat(bytes - 1))];
  return {
    ...bodyServer("HTTP", 9020, program("upload-server")),
    send: h2loadSender(({ address, port }) => [...options, `http://${address}:${port}/${bytes}`]),
  };
}

/** A message and its echo count as one request. */
export const grpcStreams = (): Features =>
  combine(bodyServer("GRPC", 9022, program("grpc-echo", "serve")), {
    outbound: { upstream: HTTP2_UPSTREAM },
    inbound: { upstream: HTTP2_UPSTREAM },
    send: programSender("grpc-echo"),
  });
