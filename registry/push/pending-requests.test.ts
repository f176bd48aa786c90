// Tests the tracking of the server's pending requests to an agent.
import { expect, test } from "bun:test";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { PendingRequests } from "./pending-requests.ts";

test("a late reply counts as solicited, and a repeated one does not", async () => {
  const clock = new VirtualClock();
  const requests = new PendingRequests<string>(clock);
  const pending = requests.request(() => undefined);
  clock.pass(10_000);
  expect((await pending).ok).toBe(false);
  for (let i = 0; i < 3; i++) requests.onReply({ requestId: 1, result: "late" });
  expect(requests.replyCount).toBe(1);
});
