// Tests dead peer detection on Linux before 5.4, whose shorter tcp_info lacks the peer's window.
import { expect, test } from "bun:test";
import { VirtualClock } from "../../../test/support/base/virtual-clock.ts";
import type { Loop } from "../loop/loop.ts";
import { PeerWatch } from "./dead-peer.ts";

/** sizeof(struct tcp_info) in Linux 4.18. */
const OLD_INFO_BYTES = 200;

function watchOnOldKernel(info: { unacked: number; retransmits: number }) {
  const clock = new VirtualClock();
  const buffer = new ArrayBuffer(1 << 20);
  const arena = { words: new Int32Array(buffer), bytes: new Uint8Array(buffer) };
  const seen = { userTimeoutMs: 0, isUnanswered: false, isDead: false };
  const startMs = clock.nowMs();
  const libc = {
    getsockopt(_fd: number, _level: number, _name: number, at: number, lengthAt: number): number {
      arena.bytes.fill(0, at, at + OLD_INFO_BYTES);
      arena.bytes[at + 2] = info.retransmits;
      arena.words[(at + 24) >> 2] = info.unacked;
      arena.words[(at + 56) >> 2] = clock.nowMs() - startMs; // Time since the last acknowledgement.
      arena.words[(at + 144) >> 2] = 1_000; // Bytes not yet sent.
      arena.words[lengthAt >> 2] = OLD_INFO_BYTES;
      return 0;
    },
    setsockopt(_fd: number, _level: number, _name: number, at: number): number {
      seen.userTimeoutMs = arena.words[at >> 2] ?? 0;
      return 0;
    },
  };
  const loop = { arena, libc, wheel: clock, at: (at: number) => at, nowMs: () => clock.nowMs() };
  new PeerWatch(loop as unknown as Loop, 3, {
    onAllAcked: () => undefined,
    onPeerSilent: () => {
      seen.isUnanswered = true;
    },
    onPeerDead: () => {
      seen.isDead = true;
    },
  });
  return { clock, seen };
}

test("on Linux 4.18 a peer whose app does not read keeps its connection", () => {
  const { clock, seen } = watchOnOldKernel({ unacked: 0, retransmits: 0 });
  clock.pass(60_000);
  expect(seen.isUnanswered).toBe(false);
  expect(seen.userTimeoutMs).toBeGreaterThan(60_000);
});

test("on Linux 4.18 a dead peer is noticed within 3 s", () => {
  const { clock, seen } = watchOnOldKernel({ unacked: 1, retransmits: 2 });
  clock.pass(3_000);
  expect(seen.isUnanswered).toBe(true);
});

test("a connection that tolerates loss ends after 30 s of silence", () => {
  const { clock, seen } = watchOnOldKernel({ unacked: 1, retransmits: 2 });
  clock.pass(29_000);
  expect(seen.isDead).toBe(false);
  clock.pass(2_000);
  expect(seen.isDead).toBe(true);
});
