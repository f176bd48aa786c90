// Tests the listing of half-closed sockets against the kernel, on loopback.
import { expect, test } from "bun:test";
import { once } from "node:events";
import { type AddressInfo, connect, createServer } from "node:net";
import { HalfClosedSockets } from "./half-closed-sockets.ts";

test.each([
  ["127.0.0.1", "127.0.0.1"],
  ["::1", "::1"],
  ["::", "127.0.0.1"],
])("a socket of a listener on %s is listed once %s has sent a FIN", async (bound, address) => {
  const server = createServer({ allowHalfOpen: true }).listen(0, bound);
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  const client = connect({ host: address, port, allowHalfOpen: true });
  const [[accepted]] = await Promise.all([once(server, "connection"), once(client, "connect")]);
  const sockets = new HalfClosedSockets();
  const peers = async (): Promise<object[]> => {
    const found: object[] = [];
    await sockets.list((own, peer) => own.port === port && found.push(peer));
    return found;
  };
  const peer = { address, port: client.localPort };
  expect(await peers()).toEqual([]);
  client.end();
  await once(accepted.resume(), "end");
  expect(await peers()).toEqual([peer]);
  accepted.destroy();
  server.close();
});
