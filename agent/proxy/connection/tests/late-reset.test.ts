// Tests a pipelining client that reads late and whose second request fails. It must get the whole
// first response, and then a reset.
import { describe, expect, onTestFinished, test } from "bun:test";
import { type AddressInfo, createServer } from "node:net";
import { Loop } from "#agent/os/loop/loop.ts";
import { connectTcp } from "#agent/os/loop/socket.ts";
import { TcpStream } from "#agent/os/tcp/tcp.ts";
import { RESET_DELAY_MAX_MS } from "#agent/proxy/connection/late-reset.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { Hop, OK, WAYS, type Way } from "#test/support/http/one-hop.ts";
import { endpoint, VIP } from "#test/support/mesh/mesh-fixture.ts";
import { realPlane } from "#test/support/mesh/real-proxy.ts";

const FIRST = "GET /first HTTP/1.1\r\nhost: a\r\n\r\n";
const SECOND = "GET /second HTTP/1.1\r\nhost: a\r\n\r\n";
const UNFINISHED = "POST /second HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\nabc";
const BEGUN = "HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nbegun";
const CHUNKED = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";

/** Returns a hop whose app has responded to the first request. The client does not read yet. */
function pipelined(way: Way, second = SECOND): Hop {
  const hop = new Hop(undefined, { way });
  hop.client.stream?.pause();
  return hop.send(FIRST + second).respond(OK);
}

function breakResponse(hop: Hop, text = BEGUN): void {
  hop.respond(text).apps[0]?.stream?.reset();
  hop.pass();
}

function expectFirstThenReset(hop: Hop): void {
  hop.pass(5_000).client.stream?.resume();
  hop.pass(1_000);
  expect(hop.client.text).toContain("\r\n\r\nok");
  expect([hop.wasCut, hop.client.hasEnded]).toEqual([true, false]);
  hop.expectNothingLeft();
}

describe.each([...WAYS, "mesh"] as const)("%s", (way) => {
  test.each([
    ["with a length", SECOND, BEGUN],
    ["that is delimited by connection close", SECOND, "HTTP/1.1 200 OK\r\n\r\nbegun"],
    ["with a bad chunk", SECOND, `${CHUNKED}1\r\na\r\n`],
    ["to HTTP/1.0", SECOND.replace("1.1", "1.0"), CHUNKED + "1\r\na\r\n".repeat(100)],
  ])("a broken response %s does not discard the previous response", (name, second, text) => {
    const hop = pipelined(way, second);
    if (name === "with a bad chunk") hop.respond(text).respond("x\r\n");
    else breakResponse(hop, text);
    expectFirstThenReset(hop);
  });

  test("a request that ends within its body does not discard the previous response", () => {
    const hop = pipelined(way, UNFINISHED);
    hop.client.end();
    expectFirstThenReset(hop);
  });

  test("a client that never reads is reset after a bounded time, even if it keeps sending", () => {
    const hop = pipelined(way);
    breakResponse(hop);
    hop.pass(RESET_DELAY_MAX_MS - 2_000).send(FIRST);
    expect(hop.wasCut).toBe(false);
    expect(hop.pass(2_000).wasCut).toBe(true);
    expect(hop.seen.match(/GET /g)).toHaveLength(2);
    hop.expectNothingLeft();
  });

  test("a client that already has the previous response is reset at once, even if it does not read", () => {
    const hop = new Hop(undefined, { way }).send(FIRST).respond(OK);
    hop.client.stream?.pause();
    breakResponse(hop.send(SECOND));
    expect(hop.wasCut).toBe(true);
    hop.expectNothingLeft();
  });
});

test.each([
  ["epoll only", false],
  ["io_uring, if the kernel supports it", true],
])("on real sockets the kernel's send queue is not discarded: %s", async (_name, usesUring) => {
  // Larger than the client's receive buffer (128 KiB), and smaller than the agent's initial send
  // buffer (165 KiB). That buffer grows only by chance, or with the host's cached TCP metrics.
  const body = "x".repeat(160_000);
  const app = createServer((socket) => {
    socket.on("error", () => {});
    socket.on("data", (request) => {
      if (request.includes("/second")) socket.end(BEGUN);
      else socket.write(`HTTP/1.1 200 OK\r\ncontent-length: ${body.length}\r\n\r\n${body}`);
    });
  });
  await new Promise<void>((resolve) => app.listen(0, "127.0.0.1", resolve));
  const { port } = app.address() as AddressInfo;
  const loop = new Loop({ usesUring });
  await loop.start();
  // A loop that keeps running would delay every later test of this process.
  onTestFinished(() => {
    app.close();
    loop.stop();
  });
  const client = new TextEnd();
  const bugs: unknown[] = [];
  const real = realPlane(
    loop,
    "client",
    { endpoints: [endpoint(0, { address: "127.0.0.1", port, mesh: undefined })] },
    (error) => bugs.push(error),
    (lines) => {
      // Reading at once could empty the queue before an immediate reset.
      if (lines.includes("after_response_started"))
        loop.wheel.after(100, () => client.stream?.resume());
    },
  );
  const to = { address: "127.0.0.1", port: real.listen("outbound", { address: VIP, port: 80 }) };
  const fd = connectTcp(loop, to.address, to.port, undefined);
  if (!fd.ok) throw new Error(fd.error);
  client.attach(new TcpStream(loop, fd.value, client, to, true)).stream?.pause();
  client.send(FIRST + SECOND);
  const reason = await new Promise((resolve) => {
    client.onClose = (_stream, why) => resolve(why);
  });
  expect(/x{1000,}/.exec(client.text)?.[0].length).toBe(body.length);
  expect(reason).toEqual({ is: "failed", code: "ECONNRESET" });
  expect([client.hasEnded, real.plane.openConnections, bugs]).toEqual([false, 0, []]);
});
