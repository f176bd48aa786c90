// Tests the socket filter on loopback. test/e2e/faults/twin-keepalive.test.ts has the silent peers.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { once } from "node:events";
import { connect } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { bytesOf } from "#agent/base/bytes.ts";
import { IGNORE } from "#agent/base/net/net.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { localEnd } from "#agent/os/loop/socket.ts";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import type { TcpStream } from "./tcp.ts";
import { listenOn } from "./tcp-listener.ts";
import { TcpLiveness } from "./tcp-liveness.ts";

describe.skipIf(isSkipped("muted sockets", NEEDS_PRIVILEGES))("a muted socket", () => {
  const loop = new Loop();
  beforeAll(() => loop.start());
  afterAll(() => loop.stop());

  async function muted(dropsData: boolean) {
    const accepted = Promise.withResolvers<TcpStream>();
    const listener = listenOn(loop, "127.0.0.1", 0, { onAccept: accepted.resolve });
    const program = connect(localEnd(loop, listener.fd).port, "127.0.0.1");
    const [stream] = await Promise.all([accepted.promise, once(program, "connect")]);
    listener.close();
    const events: string[] = [];
    stream.handler = {
      ...IGNORE,
      onData: (_, bytes, start, end) => events.push(`${Buffer.from(bytes.subarray(start, end))}`),
      onEnd: () => events.push("end"),
      onClose: () => events.push("reset"),
    };
    stream.liveness?.mute(true, dropsData);
    const until = (event: string) => eventually(event, () => events.includes(event));
    return { program, stream, events, until };
  }

  const ENDINGS: Record<string, (stream: TcpStream) => unknown> = {
    "the end of the silence": (stream) => stream.liveness?.mute(false, true),
    "a write": (stream) => stream.write(bytesOf("response"), 0, 8),
    "a half-close": (stream) => stream.endWrite(),
    "the restart of a killed agent": (stream) => new TcpLiveness(loop, stream.fd).recover(),
  };
  test.each(Object.entries(ENDINGS))("receives its data only after %s", async (_, end) => {
    const { program, stream, events, until } = await muted(true);
    program.write("request");
    await sleep(100);
    expect(events).toEqual([]);
    end(stream);
    await until("request");
    program.destroy();
    stream.close();
  });

  test("receives data if it only drops probes", async () => {
    const { program, stream, until } = await muted(false);
    program.write("request");
    await until("request");
    program.destroy();
    stream.close();
  });

  test.each([
    ["end", "end"],
    ["reset", "resetAndDestroy"],
  ] as const)("receives its peer's %s", async (event, method) => {
    const { program, stream, until } = await muted(true);
    program[method]();
    await until(event);
    stream.close();
  });
});
