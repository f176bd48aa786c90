// Tests TCP streams on real sockets, with and without io_uring.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { connect, createConnection, createServer, type Socket } from "node:net";
import type { CloseReason, Stream, StreamHandler } from "#agent/base/net/net.ts";
import { Loop, RECEIVE_AT } from "#agent/os/loop/loop.ts";
import { connectTcp, localEnd } from "#agent/os/loop/socket.ts";
import { TcpStream } from "./tcp.ts";
import { readTcpInfo } from "./tcp-info.ts";
import { listenOn } from "./tcp-listener.ts";

const quiet: StreamHandler = {
  onOpen() {},
  onData() {},
  onWritable() {},
  onEnd() {},
  onClose() {},
};

const hasUring = new Loop().batch !== undefined;
if (!hasUring)
  console.error("SKIPPED io_uring: this kernel refuses io_uring, so only epoll is tested");

describe("plain system calls", () => suite(false));
describe.skipIf(!hasUring)("small calls through io_uring", () => suite(true));

function suite(usesUring: boolean): void {
  const loop = new Loop({ usesUring });
  beforeAll(() => loop.start());
  afterAll(() => loop.stop());

  /**
   * Echoes all bytes. Buffers the bytes that the kernel does not accept, and pauses reading
   * meanwhile.
   */
  function echo(stream: Stream): void {
    let left: Uint8Array = new Uint8Array(0);
    let hasEnded = false;
    const flush = (): void => {
      left = left.slice(stream.write(left, 0, left.length));
      if (left.length > 0) return;
      stream.resume();
      if (hasEnded) stream.endWrite();
    };
    stream.handler = {
      ...quiet,
      onData(_s, bytes, start, end) {
        const written = stream.write(bytes, start, end);
        if (written === end - start) return;
        left = bytes.slice(start + written, end);
        stream.pause();
      },
      onWritable: flush,
      onEnd() {
        hasEnded = true;
        flush();
      },
    };
  }

  function echoServer(): { port: number; close(): void } {
    let port = 0;
    const listener = listenOn(loop, "127.0.0.1", 0, { onAccept: echo });
    port = localEnd(loop, (listener as unknown as { fd: number }).fd).port;
    return { port, close: () => listener.close() };
  }

  test("10 MB come back unchanged through an echo with backpressure and half-close", async () => {
    const server = echoServer();
    const sent = new Uint8Array(randomBytes(10_000_000));
    const got: Uint8Array[] = [];
    await new Promise<void>((resolve, reject) => {
      const socket = createConnection({
        port: server.port,
        host: "127.0.0.1",
        allowHalfOpen: true,
      });
      socket.on("data", (chunk) => got.push(Buffer.from(chunk)));
      socket.on("end", () => resolve());
      socket.on("error", reject);
      socket.end(sent);
    });
    expect(Buffer.concat(got).equals(Buffer.from(sent))).toBe(true);
    server.close();
  });

  test("a response and the FIN behind it share a packet if writes are batched", async () => {
    const listener = listenOn(loop, "127.0.0.1", 0, {
      onAccept(stream) {
        stream.write(Uint8Array.of(1), 0, 1);
        stream.endWrite();
      },
    });
    const peer = localEnd(loop, listener.fd);
    const fd = connectTcp(loop, peer.address, peer.port, undefined);
    if (!fd.ok) throw new Error(fd.error);
    let bytes = 0;
    const stream = await new Promise<Stream>((onEnd) => {
      const handler: StreamHandler = { ...quiet, onEnd, onData: () => void bytes++ };
      new TcpStream(loop, fd.value, handler, peer, true);
    });
    // The first segment is the SYN-ACK.
    expect([bytes, readTcpInfo(loop, fd.value)?.segmentsIn]).toEqual([1, usesUring ? 2 : 3]);
    stream.close();
    listener.close();
  });

  test("an accepted connection has TCP keepalive enabled", async () => {
    const server = echoServer();
    const socket = createConnection({ port: server.port, host: "127.0.0.1" });
    await new Promise((resolve) => socket.once("connect", resolve));
    const local = `:${server.port.toString(16).toUpperCase().padStart(4, "0")}`;
    const rows = readFileSync("/proc/net/tcp", "utf8")
      .split("\n")
      .map((row) => row.trim().split(/\s+/));
    const accepted = rows.find((row) => row[1]?.endsWith(local) && row[3] === "01");
    expect(accepted?.[5]).toMatch(/^02:/); // Timer 02 is keepalive (proc_net_tcp.rst).
    socket.destroy();
    server.close();
  });

  test("a batched read does not deliver the end to a stream that was paused meanwhile", async () => {
    const server = echoServer();
    const peer = { address: "127.0.0.1", port: server.port };
    const fd = connectTcp(loop, peer.address, peer.port, undefined);
    if (!fd.ok) throw new Error(fd.error);
    const isEarly = await new Promise<boolean>((resolve) => {
      let isPaused = true;
      const stream = new TcpStream(loop, fd.value, quiet, peer, true);
      stream.handler = {
        ...quiet,
        onOpen() {
          stream.endWrite();
          stream.pause();
          stream.onReceived(RECEIVE_AT, 0);
          isPaused = false;
          stream.resume();
        },
        onEnd() {
          stream.close();
          resolve(isPaused);
        },
      };
    });
    expect(isEarly).toBe(false);
    server.close();
  });

  test("the capability SocketControl counts the bytes that the peer has not read, also after its reset", async () => {
    const accepted = Promise.withResolvers<Stream>();
    const listener = listenOn(loop, "127.0.0.1", 0, {
      onAccept(stream) {
        stream.handler = quiet;
        stream.pause();
        accepted.resolve(stream);
      },
    });
    const { port } = localEnd(loop, (listener as unknown as { fd: number }).fd);
    const fd = connectTcp(loop, "127.0.0.1", port, undefined);
    if (!fd.ok) throw new Error(fd.error);
    const [opened, atReset] = [Promise.withResolvers(), Promise.withResolvers<unknown>()];
    const stream: Stream = new TcpStream(
      loop,
      fd.value,
      quiet,
      { address: "127.0.0.1", port },
      true,
    );
    stream.handler = {
      ...quiet,
      onOpen: opened.resolve,
      onClose: ({ socket }) => atReset.resolve(socket?.bytesAtReset?.transmitted),
    };
    const [server] = await Promise.all([accepted.promise, opened.promise]);
    expect([stream.agent, stream.tlsControl, stream.multiplexed].filter(Boolean)).toEqual([]);
    expect([stream.socket?.unreadByPeer(), stream.socket?.bytesAtReset]).toEqual([0, undefined]);
    stream.write(new Uint8Array(10), 0, 10);
    // The kernel may deliver on another CPU.
    while (stream.socket?.unreadByPeer() === 0) await Bun.sleep(1);
    expect(stream.socket?.unreadByPeer()).toBe(10);
    server.reset();
    expect(await atReset.promise).toBe(10);
    listener.close();
  });

  test("a refused connection is reported with its errno name", async () => {
    const reason = await new Promise<CloseReason>((resolve) => {
      const fd = connectTcp(loop, "127.0.0.1", 1, undefined);
      if (!fd.ok) throw new Error(fd.error);
      const stream = new TcpStream(loop, fd.value, quiet, { address: "127.0.0.1", port: 1 }, true);
      stream.handler = { ...quiet, onClose: (_s, r) => resolve(r) };
    });
    expect(reason).toEqual({ is: "connect_failed", code: "ECONNREFUSED" });
  });

  test("data sent before a reset is delivered before the reset is reported", async () => {
    const server = createServer((socket) => {
      socket.once("data", () => {
        socket.write("early answer", () => socket.resetAndDestroy());
      });
    });
    await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
    const port = (server.address() as { port: number }).port;
    const fd = connectTcp(loop, "127.0.0.1", port, undefined);
    if (!fd.ok) throw new Error(fd.error);
    let text = "";
    const reason = await new Promise<CloseReason>((resolve) => {
      const stream = new TcpStream(loop, fd.value, quiet, { address: "127.0.0.1", port }, true);
      stream.handler = {
        ...quiet,
        onOpen: () => stream.write(new Uint8Array(10), 0, 10),
        onData: (_s, bytes, start, end) => {
          text += Buffer.from(bytes.slice(start, end)).toString();
        },
        onClose: (_s, r) => resolve(r),
      };
    });
    expect(text).toBe("early answer");
    expect(reason.is).toBe("failed");
    server.close();
  });

  test.each(["once the end was told", "together with it"])(
    "a reset after the peer's half-close is reported without a write (%s)",
    async (when) => {
      const isTogether = when === "together with it";
      const accepted: Socket[] = [];
      const server = createServer({ allowHalfOpen: true }, (socket) => {
        accepted.push(socket);
        socket.end("bye");
        if (isTogether) socket.once("finish", () => socket.resetAndDestroy());
      });
      await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
      const port = (server.address() as { port: number }).port;
      const fd = connectTcp(loop, "127.0.0.1", port, undefined);
      if (!fd.ok) throw new Error(fd.error);
      const reason = await new Promise<CloseReason>((resolve) => {
        const stream = new TcpStream(loop, fd.value, quiet, { address: "127.0.0.1", port }, true);
        stream.handler = {
          ...quiet,
          onEnd: () => {
            if (!isTogether) accepted[0]?.resetAndDestroy();
          },
          onClose: (_s, r) => resolve(r),
        };
      });
      expect(reason.is).toBe("failed");
      server.close();
    },
  );

  test("data and end that arrive together are both delivered", async () => {
    const server = createServer((socket) => socket.end("bye"));
    await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
    const port = (server.address() as { port: number }).port;
    for (let round = 0; round < 50; round++) {
      const fd = connectTcp(loop, "127.0.0.1", port, undefined);
      if (!fd.ok) throw new Error(fd.error);
      let text = "";
      await new Promise<void>((resolve) => {
        const stream = new TcpStream(loop, fd.value, quiet, { address: "127.0.0.1", port }, true);
        stream.handler = {
          ...quiet,
          onData: (_s, bytes, start, end) => {
            text += Buffer.from(bytes.slice(start, end)).toString();
          },
          onEnd: () => {
            stream.close();
            resolve();
          },
        };
      });
      expect(text).toBe("bye");
    }
    server.close();
  });

  /** Returns an accepted stream and its Node client, which does not read yet. */
  async function accepted(): Promise<{ stream: Stream; client: Socket }> {
    let listener: { close(): void } | undefined;
    const stream = new Promise<Stream>((resolve) => {
      listener = listenOn(loop, "127.0.0.1", 0, {
        onAccept: (one) => {
          one.handler = { ...quiet };
          resolve(one);
        },
      });
    });
    const { port } = localEnd(loop, (listener as unknown as { fd: number }).fd);
    const client = connect({ port, host: "127.0.0.1", allowHalfOpen: true });
    client.pause();
    const one = await stream;
    listener?.close();
    return { stream: one, client };
  }

  const PIECE = 1_000;
  /**
   * Writes numbered pieces until the kernel accepts no more. Returns the number of bytes that
   * write() accepted.
   */
  function fill(stream: Stream): number {
    let written = 0;
    for (let piece = 0; ; piece++) {
      const bytes = new Uint8Array(PIECE).fill(piece & 255);
      const count = stream.write(bytes, 0, PIECE);
      written += count;
      if (count < PIECE) return written;
    }
  }

  async function readAll(client: Socket): Promise<Buffer> {
    const got: Buffer[] = [];
    client.on("data", (chunk) => got.push(Buffer.from(chunk)));
    client.resume();
    await new Promise<void>((resolve, reject) => {
      client.once("end", resolve);
      client.once("error", reject);
    });
    return Buffer.concat(got);
  }

  for (const how of ["close", "endWrite"] as const) {
    test(`bytes accepted by write() reach a slow peer whole and in order after ${how}()`, async () => {
      const { stream, client } = await accepted();
      const written = fill(stream);
      expect(written).toBeGreaterThan(PIECE);
      stream[how]();
      // If the thread ended now, the bytes that the kernel has not accepted would be lost.
      expect(loop.lingeringStreams).toBe(how === "close" && usesUring ? 1 : 0);
      const got = await readAll(client);
      expect(loop.lingeringStreams).toBe(0);
      expect(got.length).toBe(written);
      const sent = Buffer.alloc(written);
      for (let at = 0; at < written; at += PIECE)
        sent.subarray(at, at + PIECE).fill((at / PIECE) & 255);
      expect(got.equals(sent)).toBe(true);
      client.destroy();
      stream.close();
    });
  }

  test("a stream paused from another stream's event delivers nothing until it is resumed, then everything", async () => {
    const pairs = await Promise.all(Array.from({ length: 8 }, accepted));
    const delivered = pairs.map(() => "");
    let isFirst = true;
    const resumed = Promise.withResolvers<void>();
    pairs.forEach(({ stream }, i) => {
      stream.handler = {
        ...quiet,
        onData(_s, bytes, start, end) {
          delivered[i] += Buffer.from(bytes.slice(start, end)).toString();
          if (isFirst) {
            isFirst = false;
            for (const other of pairs) if (other.stream !== stream) other.stream.pause();
            loop.wheel.after(50, () => resumed.resolve());
          }
        },
      };
    });
    await Promise.all(
      pairs.map(({ client }, i) => new Promise((resolve) => client.write(`hello ${i}`, resolve))),
    );
    await resumed.promise;
    expect(delivered.filter((text) => text !== "")).toHaveLength(1);
    const rest = pairs.map(
      ({ stream }, i) =>
        new Promise<void>((resolve) => {
          const { handler } = stream;
          stream.handler = {
            ...handler,
            onData: (s, bytes, start, end) => {
              handler.onData(s, bytes, start, end);
              if (delivered[i] === `hello ${i}`) resolve();
            },
          };
          if (delivered[i] !== "") resolve();
        }),
    );
    for (const { stream } of pairs) stream.resume();
    await Promise.all(rest);
    expect(delivered).toEqual(pairs.map((_, i) => `hello ${i}`));
    for (const { stream, client } of pairs) {
      stream.close();
      client.destroy();
    }
  });

  test("200 concurrent connections with small and large messages never mix their bytes", async () => {
    const server = echoServer();
    const talk = async (tag: number): Promise<void> => {
      const socket = connect({ port: server.port, host: "127.0.0.1" });
      for (const bytes of [1, 300, 4_095, 4_096, 4_097, 9_000, 70_000, 5]) {
        socket.write(Buffer.alloc(bytes, tag));
        let left = bytes;
        while (left > 0) {
          const chunk: Buffer | null = socket.read();
          if (chunk === null) {
            await new Promise<void>((resolve, reject) => {
              socket.once("readable", resolve);
              socket.once("close", () => reject(new Error("closed early")));
            });
            continue;
          }
          expect(chunk.every((byte) => byte === tag)).toBe(true);
          left -= chunk.length;
        }
        expect(left).toBe(0);
      }
      socket.destroy();
    };
    await Promise.all(Array.from({ length: 200 }, (_, i) => talk(i + 1)));
    server.close();
  });

  test("the writes of an iteration are flushed before its end callback, which may stop the thread", async () => {
    let hasWritten = false;
    const listener = listenOn(loop, "127.0.0.1", 0, {
      onAccept: (stream) => {
        stream.handler = {
          ...quiet,
          onData(_s, bytes, start, end) {
            stream.write(bytes, start, end);
            stream.close();
            hasWritten = true;
          },
        };
      },
    });
    const { port } = localEnd(loop, (listener as unknown as { fd: number }).fd);
    const fd = connectTcp(loop, "127.0.0.1", port, undefined);
    if (!fd.ok) throw new Error(fd.error);
    const client = new TcpStream(loop, fd.value, quiet, { address: "127.0.0.1", port }, true);
    const arrived = new Promise<number>((resolve) => {
      loop.onIterationEnd = () => {
        if (!hasWritten) return;
        loop.onIterationEnd = () => {};
        resolve(loop.libc.recv(client.fd, loop.at(RECEIVE_AT), 100, 0));
      };
    });
    client.handler = {
      ...quiet,
      onOpen() {
        client.pause();
        client.write(new TextEncoder().encode("hello"), 0, 5);
      },
    };
    expect(await arrived).toBe(5);
    client.close();
    listener.close();
  });

  test("a guarded socket is reset when its process dies, and ends in order when it is closed", async () => {
    const [dies, ends] = [await accepted(), await accepted()];
    for (const { stream } of [dies, ends]) stream.socket?.resetIfAbandoned();
    const outcomes = [dies, ends].map(({ client }) =>
      readAll(client).then(
        () => "in order",
        () => "reset",
      ),
    );
    loop.libc.close((dies.stream as TcpStream).handOff());
    ends.stream.close();
    expect(await Promise.all(outcomes)).toEqual(["reset", "in order"]);
    ends.client.destroy();
  });

  test("a socket whose write has met a reset cannot move", async () => {
    const { stream, client } = await accepted();
    stream.pause();
    await new Promise(
      (resolve) => client.once("connect", resolve).readyState === "open" && resolve(0),
    );
    client.resetAndDestroy();
    stream.write(new Uint8Array(10), 0, 10);
    const canMove = (stream as TcpStream).canMove;
    loop.batch?.run();
    expect(canMove).toBe((stream as TcpStream).canMove);
    stream.reset();
  });

  test("a queued write to a peer that has reset is reported as a failure", async () => {
    const { stream, client } = await accepted();
    const closed = new Promise<CloseReason>((resolve) => {
      stream.handler = { ...quiet, onClose: (_s, reason) => resolve(reason) };
    });
    client.resetAndDestroy();
    const again = (): void => {
      if (!stream.isOpen) return;
      stream.write(new Uint8Array(10), 0, 10);
      setImmediate(again);
    };
    again();
    expect((await closed).is).toBe("failed");
  });
}
