// A TLS server for resumed-chains.test.ts. It prints its port, and sends each client its verdict.
import type { AddressInfo } from "node:net";
import tls from "node:tls";
import { verdictOf } from "../../agent/os/tls/tls-verdict.ts";

const [cert, key, ca = ""] = JSON.parse(process.argv[2] ?? "") as string[];
const options = { cert, key, ca, requestCert: true, rejectUnauthorized: false };
const server = tls.createServer(options, (socket) => {
  // Another text of the same roots matches no recorded handshake, as after a change of the roots.
  const bundles = socket.isSessionReused() ? [ca, `${ca}\n`] : [ca];
  socket.end(bundles.map((roots) => verdictOf(socket, roots) === undefined).join());
});
server.listen(0, "127.0.0.1", () => console.log((server.address() as AddressInfo).port));
