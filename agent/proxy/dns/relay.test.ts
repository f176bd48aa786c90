// Tests the DNS relay with streams that, like sockets, report no close after both ends.
import { expect, test } from "bun:test";
import { IGNORE, type Stream, type StreamHandler } from "#agent/base/net/net.ts";
import { relayDns } from "./relay.ts";

class Socket implements Stream {
  handler = IGNORE;
  isOpen = true;
  isBlocked = false;
  writtenBytes = 0;
  readonly peerAddress = "";
  readonly peerPort = 0;
  readonly mesh = undefined;

  write(_bytes: Uint8Array, start: number, end: number): number {
    if (this.isBlocked) return 0;
    this.writtenBytes += end - start;
    return end - start;
  }
  pause(): void {}
  resume(): void {}
  endWrite(): void {}
  reset(): void {}
  close(): void {
    this.isOpen = false;
  }
}

test("a DNS relay closes both streams after both ends and the last byte", () => {
  const [down, up] = [new Socket(), new Socket()];
  const dial = (_: unknown, handler: StreamHandler) => Object.assign(up, { handler });
  let isClosed = false;
  relayDns({ dial }, down, { resolver: "192.0.2.1", received: new Uint8Array(20) }, () => {
    isClosed = true;
  });
  down.handler.onEnd(down);
  down.isBlocked = true;
  up.handler.onData(up, new Uint8Array(50), 0, 50);
  down.isBlocked = false;
  down.handler.onWritable(down);
  up.handler.onEnd(up);
  expect([down.writtenBytes, down.isOpen, up.isOpen, isClosed]).toEqual([50, false, false, true]);
});
