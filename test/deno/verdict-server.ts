// TLS servers for resumed-chains.test.ts. Each line of the input has the PEM certificate, key and roots
// of one server, as JSON. That server prints its port, and sends each client its verdicts.
import type { AddressInfo } from "node:net";
import { createInterface } from "node:readline";
import tls from "node:tls";
import { MESH_ALPNS } from "#agent/api/session/mesh-wire.ts";
import { verdictOf } from "#agent/os/tls/tls-verdict.ts";

for await (const line of createInterface(process.stdin)) {
  const [cert, key, ca = ""] = JSON.parse(line) as string[];
  const options = { cert, key, ca, requestCert: true, rejectUnauthorized: false };
  const server = tls.createServer({ ...options, ALPNProtocols: [...MESH_ALPNS] }, (socket) => {
    // Another text of the same roots matches no recorded handshake, as after a change of the roots.
    const bundles = socket.isSessionReused() ? [ca, `${ca}\n`] : [ca];
    socket.on("error", () => socket.destroy());
    socket.end(bundles.map((roots) => verdictOf(socket, roots) === undefined).join());
  });
  server.listen(0, "127.0.0.1", () => console.log((server.address() as AddressInfo).port));
}
