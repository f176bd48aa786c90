// Tests the close of a TLS stream whose peer keeps its own direction open, on real sockets.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { AddressInfo } from "node:net";
import { createServer, type TLSSocket } from "node:tls";
import { MESH_ALPNS } from "#agent/api/session/mesh-wire.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { OsNetwork } from "#agent/os/network.ts";
import { AppDials } from "#agent/os/tcp/transparent-dial.ts";
import { MeshTls } from "#agent/os/tls/mesh-tls.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";

const loop = new Loop();
const network = new OsNetwork(loop, new MeshTls(loop, MESH_ALPNS), new AppDials(loop, false));
beforeAll(() => loop.start());
afterAll(() => loop.stop());

async function until(isDone: () => boolean): Promise<void> {
  do await new Promise((resolve) => loop.wheel.after(2, () => resolve(loop.yieldSoon())));
  while (!isDone());
}

test("a TLS stream that closes after its half-close sends no reset", async () => {
  const { keyPem: key, certificates } = await testLeaf(await testCa(), ["app.example.com"]);
  let peer: TLSSocket | undefined;
  const options = { key, cert: certificates.join("\n"), allowHalfOpen: true };
  const server = createServer(options, (socket) => {
    peer = socket.on("error", () => {}).resume();
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const { address, port } = server.address() as AddressInfo;
  const tls = { serverName: "app.example.com", skipsVerification: true } as const;
  let resets = 0;
  loop.onReset = () => resets++;
  const end = new TextEnd();
  network.dial({ is: "plain", address, port, tls }, end);
  end.send("last words");
  end.end();
  await until(() => peer?.readableEnded === true);
  end.stream?.close();
  await until(() => loop.lingeringStreams === 0);
  peer?.destroy();
  server.close();
  expect(resets).toBe(0);
});
