// Tests streams multiplexed over pooled mesh connections: isolation, flow control, failures and
// abuse.

import { expect, test } from "bun:test";
import fc from "fast-check";
import type { CloseReason, Stream } from "#agent/base/net/net.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import { openFrame } from "#test/support/network/mux-frames.ts";
import { CONFIG, echo, quiet, streamWorld, TARGET, talk } from "#test/support/network/mux-pair.ts";
import { FRAME, FRAME_HEADER_BYTES, WINDOW_BYTES, writeFrameHeader } from "./frame.ts";
import { OUTAGE_WAIT_MS } from "./pool.ts";

test("many concurrent streams are echoed whole and unmixed over a few connections", () => {
  fc.assert(
    fc.property(fc.nat(), (seed) => {
      const w = streamWorld(seed);
      w.serve(echo);
      const talks = Array.from({ length: 60 }, (_, i) =>
        talk(w, i + 1, Math.floor(w.random.unit() * (i % 10 === 0 ? 900_000 : 5_000)) + 1),
      );
      const sizes = talks.map(({ outcome }) => outcome);
      w.clock.pass(60_000);
      expect(sizes.filter((one) => !one.isOver || one.foreign > 0 || one.reason)).toEqual([]);
      expect(sizes.every((one) => one.got > 0)).toBe(true);
      expect(w.sessions.length).toBeLessThanOrEqual(4);
    }),
    { numRuns: isFullTier ? 60 : 6, examples: [[2147483645]] },
  );
});

test("buffers of reset streams are reused without mixing bytes", () => {
  const w = streamWorld(17);
  w.serve(echo);
  const talks = Array.from({ length: 40 }, (_, i) => talk(w, i + 1, 300_000));
  const isLeaving = (i: number): boolean => i % 3 === 0;
  talks.forEach(({ stream }, i) => {
    if (!isLeaving(i)) return;
    w.clock.after(5 + Math.floor(w.random.unit() * 200), () => stream.pause());
    w.clock.after(220 + Math.floor(w.random.unit() * 200), () => stream.reset());
  });
  w.clock.pass(60_000);
  const outcomes = talks.map(({ outcome }) => outcome);
  expect(outcomes.filter((one) => one.foreign > 0)).toEqual([]);
  const staying = outcomes.filter((_, i) => !isLeaving(i));
  expect(staying.filter((one) => one.got !== 300_000 || one.reason)).toEqual([]);
});

test("a stream has its connection's authenticated peer and its own inner protocol", () => {
  const w = streamWorld(1);
  const seen: unknown[] = [];
  w.serve((stream) => seen.push(stream.mesh));
  const stream = w.client.dial(TARGET, quiet);
  w.clock.pass(100);
  expect(stream.mesh).toEqual({
    identity: "spiffe://mesh/b",
    serverName: "9080.reviews",
    alpn: "inner",
  });
  expect(seen).toEqual([
    {
      identity: "spiffe://mesh/a",
      as: "spiffe://mesh/b",
      serverName: "9080.reviews",
      alpn: "inner",
      at: TARGET.address,
    },
  ]);
});

test("dials with another ALPN are not multiplexed", () => {
  const w = streamWorld(1);
  const opened: string[] = [];
  const handler = { ...quiet, onOpen: (s: Stream) => opened.push(s.mesh?.alpn ?? "") };
  w.client.dial({ ...TARGET, alpn: "opaque" }, handler);
  w.clock.pass(100);
  expect(opened).toEqual(["opaque"]);
  expect(w.others).toHaveLength(1);
});

test("another identity, target or set of peers never shares a connection", () => {
  const w = streamWorld(1);
  w.client.dial(TARGET, quiet);
  w.client.dial({ ...TARGET, as: "spiffe://mesh/c" }, quiet);
  w.client.dial({ ...TARGET, serverName: "9080.ratings" }, quiet);
  w.client.dial({ ...TARGET, peers: ["spiffe://mesh/b", "spiffe://mesh/z"] }, quiet);
  w.client.dial(TARGET, quiet);
  w.clock.pass(100);
  expect(w.sessions).toHaveLength(4);
});

test("an unread stream stops its sender at the window, and delays no other stream", () => {
  const w = streamWorld(3);
  let isFirst = true;
  w.serve((stream) => {
    if (isFirst) stream.pause();
    else echo(stream);
    isFirst = false;
  });
  const slow = talk(w, 1, 2_000_000);
  w.clock.pass(500);
  const other = talk(w, 2, 300_000);
  w.clock.pass(5_000);
  expect([slow.outcome.got, slow.outcome.isOver]).toEqual([0, false]);
  expect([other.outcome.got, other.outcome.isOver]).toEqual([300_000, true]);
  expect(slow.stream.write(new Uint8Array(1), 0, 1)).toBe(0);
  expect(WINDOW_BYTES).toBeLessThan(2_000_000);
});

test("a reset reaches the other end, and a close during a response stops the sender", () => {
  const w = streamWorld(4);
  const reasons: CloseReason[] = [];
  w.serve((stream) => {
    stream.handler = { ...quiet, onClose: (_s, reason) => reasons.push(reason) };
  });
  const first = w.client.dial(TARGET, quiet);
  w.clock.pass(100);
  first.reset();
  w.clock.pass(100);
  expect(reasons).toEqual([{ is: "failed", code: "ECONNRESET" }]);
  w.serve((stream) => {
    const go = (): void => {
      while (stream.write(new Uint8Array(5_000), 0, 5_000) === 5_000);
    };
    stream.handler = { ...quiet, onWritable: go, onClose: (_s, reason) => reasons.push(reason) };
    go();
  });
  const second = w.client.dial(TARGET, quiet);
  w.clock.pass(20);
  second.close();
  w.clock.pass(1_000);
  expect(reasons).toHaveLength(2);
});

test("a connection that the peer's process closes fails all its streams, and unopened ones as connect failures", () => {
  const w = streamWorld(5);
  w.server.unlisten(15008);
  const { outcome } = talk(w, 1, 10);
  w.clock.pass(100);
  expect(outcome.reason).toEqual({ is: "connect_failed", code: "ECONNREFUSED" });
  const v = streamWorld(6);
  v.serve(() => {});
  const talks = [1, 2, 3].map((tag) => talk(v, tag, 10));
  v.clock.pass(100);
  v.sessions[0]?.close();
  v.clock.pass(100);
  expect(talks.map((one) => one.outcome.reason?.is)).toEqual(["failed", "failed", "failed"]);
  expect(talks.map((one) => one.stream.agent?.isSessionGone)).toEqual([true, true, true]);
});

test("a stream reset by its peer reports that its connection is still alive", () => {
  const w = streamWorld(13);
  w.serve((stream) => stream.reset());
  const { outcome, stream } = talk(w, 1, 10);
  w.clock.pass(100);
  expect(outcome.reason?.is).toBe("failed");
  expect(stream.agent?.isSessionGone).toBe(false);
  expect(w.sessions.map((one) => one.isOpen)).toEqual([true]);
});

test("9112 9.8: open streams fail when their connection ends, however it ends", () => {
  const ways: ((session: Stream) => void)[] = [
    (session) => session.endWrite(),
    (session) => session.close(),
    (session) => session.handler.onClose(session, { is: "ended" }),
  ];
  for (const end of ways) {
    const w = streamWorld(9);
    const closeReason: string[] = [];
    w.serve((stream) => {
      stream.handler = { ...quiet, onClose: (_s, reason) => closeReason.push(reason.is) };
    });
    const { outcome } = talk(w, 1, 10);
    w.clock.pass(100);
    for (const session of w.sessions) end(session);
    w.clock.pass(100);
    closeReason.push(outcome.reason?.is ?? "nothing");
    expect(closeReason).not.toContain("ended");
    expect(closeReason).toContain("failed");
  }
});

test("a redial from a dying stream's close callback gets another connection", () => {
  const { clock, client, sessions: carriers, serve } = streamWorld(41);
  serve(echo);
  let tries = 0;
  const responses: string[] = [];
  const talk = (): void => {
    tries++;
    client.dial(TARGET, {
      ...quiet,
      onOpen: (stream) => {
        const bytes = new TextEncoder().encode(`try ${tries}`);
        stream.write(bytes, 0, bytes.length);
      },
      onData: (_s, bytes, start, end) =>
        responses.push(new TextDecoder().decode(bytes.slice(start, end))),
      onClose: talk,
    });
  };
  talk();
  talk();
  clock.pass(100);
  responses.length = 0;
  carriers[0]?.close();
  clock.pass(1_000);
  expect(tries).toBe(4);
  expect(responses.join("")).toBe("try 4try 4");
  expect(carriers.length).toBe(2);
});

test("garbage at any split resets the connection and never throws", () => {
  const piece = fc.uint8Array({ minLength: 1, maxLength: 40 });
  fc.assert(
    fc.property(fc.nat(), fc.array(piece, { maxLength: 40 }), (seed, pieces) => {
      const w = streamWorld(seed);
      w.serve(echo);
      let closeReason: CloseReason | undefined;
      const raw = w.server.dial(
        { ...TARGET, alpn: "carrier" },
        {
          ...quiet,
          onClose(_s, reason) {
            closeReason = reason;
          },
        },
      );
      w.clock.pass(50);
      const opening = openFrame(1, "http");
      // Longer than any payload, so that it is read as a header regardless of the bytes before it.
      const noFrame = new Uint8Array(70_000).fill(255);
      for (const bytes of [opening, ...pieces, noFrame]) {
        for (let at = 0; at < bytes.length && closeReason === undefined; w.clock.pass(5))
          at += raw.write(bytes, at, bytes.length);
      }
      w.clock.pass(50);
      expect(closeReason?.is).toBe("failed");
    }),
    { numRuns: 200 },
  );
});

test("a peer that provokes replies without reading them is disconnected before they pile up", () => {
  const w = streamWorld(11, false);
  w.serve((stream) => stream.close());
  let closeReason: CloseReason | undefined;
  const raw = w.server.dial(
    { ...TARGET, alpn: "carrier" },
    {
      ...quiet,
      onClose(_s, reason) {
        closeReason = reason;
      },
    },
  );
  w.clock.pass(50);
  raw.pause();
  const sendAll = (bytes: Uint8Array): void => {
    for (let at = 0; at < bytes.length && closeReason === undefined; w.clock.pass(5))
      at += raw.write(bytes, at, bytes.length);
  };
  sendAll(openFrame(1, "http"));
  const one = [0, 0, 0, 11, 0, 0, 0, 1]; // A ping for a closed stream.
  const many = Uint8Array.from({ length: 9_000 }, (_, i) => one[i % 8] ?? 0);
  for (let round = 0; round < 100 && closeReason === undefined; round++) sendAll(many);
  expect(closeReason?.is).toBe("failed");
});

test("a host with many connections without streams loses its oldest, and blocks no other host", () => {
  const w = streamWorld(1, false, 8);
  w.serve(echo);
  const before = talk(w, 1, 1_000);
  w.clock.pass(1_000);
  const greedy = w.fabric.host("10.0.0.7");
  const closed: number[] = [];
  for (let i = 0; i < 20; i++) {
    const handler = { ...quiet, onClose: () => void closed.push(i) };
    greedy.dial({ ...TARGET, alpn: CONFIG.sessionAlpn }, handler);
    w.clock.pass(10);
  }
  expect(closed).toEqual(Array.from({ length: 13 }, (_, i) => i));
  const after = talk(w, 2, 1_000);
  w.client.dial({ ...TARGET, serverName: "9080.ratings" }, quiet); // Uses a separate connection.
  w.clock.pass(1_000);
  expect([before.outcome.got, after.outcome.got]).toEqual([1_000, 1_000]);
  expect(closed).toHaveLength(14);
  expect(new Set(w.events)).toEqual(new Set(["refused 10.0.0.7"]));
});

test("single-byte frames to an unread stream are copied only a few times", () => {
  const w = streamWorld(5, false);
  let delivered = 0;
  const streams: Stream[] = [];
  w.serve((stream) => {
    streams.push(stream);
    stream.pause();
    stream.handler = {
      ...quiet,
      onData(_s, bytes, start, end) {
        for (let i = start; i < end; i++)
          if (bytes[i] === delivered++ % 251) continue;
          else throw new Error(`byte ${delivered - 1} is another`);
      },
    };
  });
  const frameBytes = FRAME_HEADER_BYTES + 1;
  const opening = openFrame(1, "http");
  const frames = new Uint8Array(opening.length + frameBytes * WINDOW_BYTES);
  frames.set(opening);
  for (let i = 0; i < WINDOW_BYTES; i++) {
    const at = opening.length + i * frameBytes;
    writeFrameHeader(frames, at, { length: 1, kind: FRAME.data, stream: 1 });
    frames[at + FRAME_HEADER_BYTES] = i % 251;
  }
  let sent = 0;
  const send = (stream: Stream): void => {
    let written = 1;
    while (sent < frames.length && written > 0) {
      written = stream.write(frames, sent, Math.min(frames.length, sent + 16_384));
      sent += written;
    }
  };
  const copied = bytesCopied(() => {
    const dialled = { ...TARGET, alpn: CONFIG.sessionAlpn };
    w.network.dial(dialled, { ...quiet, onOpen: send, onWritable: send });
    w.clock.pass(5_000);
  });
  expect(sent).toBe(frames.length);
  expect(copied).toBeLessThan(10 * frames.length);
  streams[0]?.resume();
  w.clock.pass(10);
  expect(delivered).toBe(WINDOW_BYTES);
});

/** Counts the bytes copied by TypedArray.set, which all code that joins bytes uses. */
function bytesCopied(run: () => void): number {
  const { set } = Uint8Array.prototype;
  let copied = 0;
  Uint8Array.prototype.set = function (this: Uint8Array, from: ArrayLike<number>, at?: number) {
    copied += from.length;
    set.call(this, from, at);
  };
  try {
    run();
  } finally {
    Reflect.deleteProperty(Uint8Array.prototype, "set");
  }
  return copied;
}

test("a replaced process listens for 20 s after a reset, although its probes of the client fail", () => {
  const w = streamWorld(1);
  w.client.dial(TARGET, quiet);
  w.clock.pass(100);
  w.accepting.drain(OUTAGE_WAIT_MS);
  const needsListenerAfter = (ms: number): boolean => {
    w.clock.pass(ms);
    return w.accepting.needsListener;
  };
  expect(needsListenerAfter(100)).toBe(false);
  w.fabric.silent.add("10.0.0.1:15008");
  w.dialled[0]?.reset();
  expect([100, 19_000, 2_000].map(needsListenerAfter)).toEqual([true, true, false]);
  w.fabric.silent.clear();
  expect(needsListenerAfter(3_000)).toBe(true);
});
