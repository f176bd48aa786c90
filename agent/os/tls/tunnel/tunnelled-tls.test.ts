// Tests TLS inside another stream, on real sockets. A TCP connection stands for the mesh stream.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { createServer, type Server, type TLSSocket } from "node:tls";
import { MESH_ALPNS } from "#agent/api/session/mesh-wire.ts";
import type { MeshTarget, Stream, StreamHandler } from "#agent/base/net/net.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { OsNetwork } from "#agent/os/network.ts";
import { AppDials } from "#agent/os/tcp/transparent-dial.ts";
import { MeshTls } from "#agent/os/tls/mesh-tls.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";

const HERE = "127.0.0.1";
const NAME = "app.example.com";
const loop = new Loop();
const sockets = new OsNetwork(loop, new MeshTls(loop, MESH_ALPNS), new AppDials(loop, false));
const directory = mkdtempSync(`${tmpdir()}/tunnelled-tls-`);
const caFile = `${directory}/ca.pem`;
let server: Server;
let serve: (socket: TLSSocket) => void;
/** The streams that carry the TLS. */
const carriers: Stream[] = [];

beforeAll(async () => {
  await loop.start();
  const ca = await testCa();
  writeFileSync(caFile, ca.pem);
  const { keyPem: key, certificates } = await testLeaf(ca, ["*.example.com"]);
  server = createServer({ key, cert: certificates.join("\n"), allowHalfOpen: true }, (socket) => {
    socket.on("error", () => {});
    serve(socket);
  });
  server.on("tlsClientError", () => {});
  await new Promise<void>((resolve) => server.listen(0, HERE, resolve));
});
afterAll(() => {
  server.close();
  loop.stop();
  rmSync(directory, { recursive: true });
});

function dial(serverName = NAME, port = (server.address() as AddressInfo).port): TextEnd {
  const carry = (_: unknown, handler: StreamHandler): Stream => {
    const carrier = sockets.dial({ is: "plain", address: HERE, port }, handler);
    carriers.push(carrier);
    return carrier;
  };
  const network = sockets.withTlsInside({ scratch: sockets.scratch, dial: carry });
  const end = new TextEnd();
  const via = { is: "mesh" } as MeshTarget;
  network.dial(
    { is: "plain", address: "192.0.2.1", port: 1, via, tls: { serverName, caFile } },
    end,
  );
  return end;
}

async function until(isDone: () => boolean): Promise<void> {
  while (!isDone())
    await new Promise((resolve) => loop.wheel.after(2, () => resolve(loop.yieldSoon())));
}
/** The number of this process's unix sockets. */
function unixSockets(): number {
  const table = readFileSync("/proc/net/unix", "utf8");
  return readdirSync("/proc/self/fd").filter((fd) => {
    const file = statSync(`/proc/self/fd/${fd}`, { throwIfNoEntry: false });
    return file?.isSocket() === true && table.includes(` ${file.ino}\n`);
  }).length;
}
const allClosed = (): Promise<void> => until(() => carriers.every(({ isOpen }) => !isOpen));

test("8 MB come back unchanged through a reader that pauses, and each direction ends separately", async () => {
  serve = (socket) => socket.pipe(socket);
  const sent = Array.from({ length: 1 << 20 }, (_, i) => `${i}`.padStart(8)).join("");
  const end = dial();
  end.onText = () => {
    end.onText = undefined;
    end.stream?.pause();
    loop.wheel.after(100, () => end.stream?.resume());
  };
  end.send(sent);
  await until(() => end.text.length === sent.length);
  expect(end.text === sent).toBe(true);
  end.end();
  await until(() => end.hasEnded);
  end.stream?.close();
  await allClosed();
});

test("bytes written just before close() arrive", async () => {
  let received = "";
  let hasEnded = false;
  serve = (socket) => {
    socket.on("data", (bytes) => {
      received += bytes;
    });
    socket.on("end", () => {
      hasEnded = true;
      socket.end();
    });
  };
  const end = dial();
  await until(() => end.stream !== undefined);
  end.send("last words");
  end.stream?.close();
  await until(() => hasEnded);
  expect(received).toBe("last words");
  await allClosed();
});

test("a reset of the carrier is a failure after the bytes before it, and never an end of stream", async () => {
  serve = (socket) => socket.write("partial");
  const end = dial();
  await until(() => end.text === "partial");
  const carrier = carriers.at(-1) as Stream;
  carrier.reset();
  carrier.handler.onClose(carrier, { is: "failed", code: "ETIMEDOUT" });
  await until(() => end.closed !== undefined);
  expect([end.hasEnded, end.closed]).toEqual([false, { is: "failed", code: "ETIMEDOUT" }]);
});

test("a wrong name and a refused carrier fail the dial, and no ending leaves a socket pair open", async () => {
  serve = (socket) => {
    socket.on("end", () => socket.end());
    socket.resume();
  };
  const before = unixSockets();
  for (let i = 0; i < 10; i++) {
    const [stranger, refused, reset] = [dial(`below.${NAME}`), dial(NAME, 1), dial()];
    await until(() => stranger.closed !== undefined && refused.closed !== undefined);
    expect([stranger.closed, refused.closed]).toEqual([
      { is: "connect_failed", code: "wrong_name" },
      { is: "connect_failed", code: "ECONNREFUSED" },
    ]);
    await until(() => reset.stream !== undefined);
    reset.stream?.reset();
  }
  await allClosed();
  await until(() => unixSockets() <= before);
});
