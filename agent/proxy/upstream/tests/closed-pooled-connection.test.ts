// Tests on real sockets which requests are resent when an app closes a connection. Only the
// kernel shows whether the request had arrived (ADR 99).
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { Stream } from "#agent/base/net/net.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { connectTcp, listenTcp, localEnd, setResetOnClose } from "#agent/os/loop/socket.ts";
import { TcpStream } from "#agent/os/tcp/tcp.ts";
import { TcpListener } from "#agent/os/tcp/tcp-listener.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { ok } from "#test/support/http/http-conversation.ts";
import { serverWith } from "#test/support/mesh/mesh-fixture.ts";
import { realPlane } from "#test/support/mesh/real-proxy.ts";

const address = "127.0.0.1";
const post = (body: string): string =>
  `POST / HTTP/1.1\r\nhost: a\r\ncontent-length: ${body.length}\r\n\r\n${body}`;

describe.each([false, true])("with io_uring: %p", (usesUring) => {
  const loop = new Loop({ usesUring });
  beforeAll(() => loop.start());
  afterAll(() => loop.stop());

  /**
   * An agent with a pooled connection to its app. The app calls `onSecond` instead of its second
   * response, and `endFirst` instead of reading its first connection.
   */
  async function pooled(onSecond?: (stream: Stream) => void, endFirst?: (fd: number) => void) {
    const fd = listenTcp(loop, address, 0);
    if (!fd.ok) throw new Error(fd.error);
    const app = { address, port: localEnd(loop, fd.value).port };
    const seen = { requests: 0, streams: [] as Stream[] };
    new TcpListener(loop, fd.value, {
      onAccept: (stream) => {
        seen.streams.push(stream);
        if (seen.streams.length === 1) endFirst?.(stream.handOff());
        new TextEnd().attach(stream).onText = (end) => {
          if (!end.text.endsWith("$")) return;
          end.take();
          if (++seen.requests === 2 && onSecond !== undefined) onSecond(stream);
          else end.send(ok());
        };
      },
    });
    const workloads = serverWith({ appAddress: address, appPort: app.port });
    const agent = realPlane(loop, address, workloads, (error) => expect(error).toBeUndefined());
    const port = agent.listen("inbound", app);
    const dialled = connectTcp(loop, address, port, undefined);
    if (!dialled.ok) throw new Error(dialled.error);
    const client = new TextEnd();
    const stream = new TcpStream(loop, dialled.value, client, { address, port }, true);
    client.attach(stream).send(post("$"));
    const status = async () =>
      (await eventually("a response arrives", () => client.text !== "" && client.take())).slice(
        9,
        12,
      );
    expect(await status()).toBe("200");
    return { client, seen, status };
  }

  test.each([
    [1, "close"],
    [50_000, "close"],
    [1, "reset"],
    [50_000, "reset"],
  ] as const)(
    "a POST of %d bytes that crosses the app's %s runs once, on a new connection",
    async (bytes, how) => {
      const { client, seen, status } = await pooled();
      // Both happen in one iteration, so the agent reads the request before it sees the close.
      loop.wheel.after(0, () => {
        client.send(post("$".padStart(bytes, "x")));
        seen.streams[0]?.[how]();
      });
      expect(await status()).toBe("200");
      expect([seen.requests, seen.streams.length]).toEqual([2, 2]);
    },
  );

  // A batch delays the agent's write until the app has handled the same iteration's accept.
  if (loop.batch !== undefined)
    test.each([false, true])(
      "a POST runs once if the app ends a new connection before it arrives, by a reset: %p",
      async (resets) => {
        const { seen } = await pooled(undefined, (fd) => {
          if (resets) setResetOnClose(loop, fd);
          loop.libc.close(fd);
        });
        expect([seen.requests, seen.streams.length]).toEqual([1, 2]);
      },
    );

  test.each(["close", "reset"] as const)(
    "a POST that the app read before its %s is not resent",
    async (how) => {
      const { client, seen, status } = await pooled((stream) => stream[how]());
      client.send(post("$"));
      expect(await status()).toBe("503");
      expect(seen.requests).toBe(2);
    },
  );
});
