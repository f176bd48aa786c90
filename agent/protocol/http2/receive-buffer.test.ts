// Tests the order of a tunnel's last events.
import { expect, test } from "bun:test";
import { WINDOWS } from "./flow-control/window-sizes.ts";
import { FrameBuffers } from "./frames/frame-buffers.ts";
import { ReceiveBuffer } from "./receive-buffer.ts";

test("a tunnel that pauses on its last queued bytes gets no end or close until it resumes", () => {
  const events: string[] = [];
  const handler = { onData: () => input.pause(), onEnd: () => events.push("end") };
  const vconn = { isOpen: true, tunnel: "open", handler, die: () => events.push("close") };
  const wire = {
    deps: { stage: { bytes: new Uint8Array(100), start: 0 }, frameBuffers: new FrameBuffers() },
    receiveWindow: { queued() {}, initial: WINDOWS, baseBytes: WINDOWS.stream },
    pieceBytesMax: 100,
    soon: (task: () => void) => task(),
  };
  const input: ReceiveBuffer = new ReceiveBuffer(vconn as never, wire as never);
  input.pause();
  input.deliver(new Uint8Array(10), 0, 10, "text");
  input.end();
  input.deferClose({ is: "ended" });
  input.resume();
  expect(events).toEqual([]);
  input.resume();
  expect(events).toEqual(["end", "close"]);
});
