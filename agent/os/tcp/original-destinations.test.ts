// Tests tracking the original destinations of redirected connections, and their resets.
import { expect, test } from "bun:test";
import { connect } from "node:net";
import { IGNORE } from "#agent/base/net/net.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { localEnd } from "#agent/os/loop/socket.ts";
import { RedirectedCalls } from "./original-destinations.ts";
import type { TcpStream } from "./tcp.ts";
import { listenOn } from "./tcp-listener.ts";

const there = (port: number) => ({ address: "10.0.0.2", port });

test("a thread lists the original destinations of its connections, and skips descriptors that another thread reuses", async () => {
  const threads = await Promise.all(
    [80, 81].map(async (port) => {
      const loop = new Loop();
      await loop.start();
      const calls = new RedirectedCalls(loop);
      const accepted = Promise.withResolvers<TcpStream>();
      const listener = listenOn(loop, "127.0.0.1", 0, {
        onAccept(stream) {
          calls.record(stream, there(port));
          accepted.resolve(stream);
        },
      });
      const at = localEnd(loop, listener.fd);
      const client = (): Promise<{ from: unknown; end: () => void }> =>
        new Promise((resolve) => {
          const socket = connect(at.port, at.address, () =>
            resolve({
              from: { address: "127.0.0.1", port: socket.localPort },
              end: () => socket.destroy(),
            }),
          );
        });
      return { loop, calls, listener, at, client, accepted: accepted.promise };
    }),
  );
  const [one, two] = threads as [(typeof threads)[0], (typeof threads)[0]];
  const first = await one.client();
  const stream = await one.accepted;
  expect(one.calls.list()).toEqual([{ from: first.from, at: one.at, to: there(80) }] as never);

  stream.close();
  while (one.loop.libc.fcntl(stream.fd, 1, 0) >= 0) await new Promise(setImmediate);
  const second = await two.client();
  const { fd } = await two.accepted;
  // Makes the first thread remember this descriptor number, whichever number the kernel chose.
  one.calls.record({ fd }, there(80));
  expect(one.calls.list()).toEqual([]);
  expect(two.calls.list()).toEqual([{ from: second.from, at: two.at, to: there(81) }] as never);
  for (const { end } of [first, second]) end();
  for (const { loop, listener } of threads) {
    listener.close();
    loop.stop();
  }
});

test("only a reset removes the conntrack entry, because a half-closed client still sends packets", async () => {
  const loop = new Loop();
  await loop.start();
  const reset: number[] = [];
  loop.onReset = (fd) => void reset.push(fd);
  for (const how of ["close", "reset"] as const) {
    const over = Promise.withResolvers<number>();
    const listener = listenOn(loop, "127.0.0.1", 0, {
      onAccept(stream) {
        stream.handler = {
          ...IGNORE,
          onData: () => {
            stream[how]();
            over.resolve(stream.fd);
          },
        };
      },
    });
    const { port } = localEnd(loop, listener.fd);
    const socket = connect(port, "127.0.0.1", () => socket.end("all")).on("error", () => {});
    const fd = await over.promise;
    expect(reset).toEqual(how === "reset" ? [fd] : []);
    listener.close();
  }
  loop.stop();
});

test("a caller gets the reset while a starting child process still holds the agent's descriptor", async () => {
  const F_DUPFD_CLOEXEC = 1_030;
  const loop = new Loop();
  await loop.start();
  const calls = new RedirectedCalls(loop);
  let copy = -1;
  const listener = listenOn(loop, "127.0.0.1", 0, {
    onAccept(stream) {
      calls.record(stream, there(80));
      copy = loop.libc.fcntl(stream.fd, F_DUPFD_CLOEXEC, 0);
      stream.handler = { ...IGNORE, onData: () => stream.reset() };
    },
  });
  const socket = connect(localEnd(loop, listener.fd).port, "127.0.0.1", () => socket.write("word"));
  const error = await new Promise<NodeJS.ErrnoException>((resolve) => socket.on("error", resolve));
  expect([error.code, loop.libc.close(copy)]).toEqual(["ECONNRESET", 0]);
  listener.close();
  loop.stop();
});
