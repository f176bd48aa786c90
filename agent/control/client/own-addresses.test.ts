// Tests how the agent reports its host's addresses to the server.
import { expect, test } from "bun:test";
import { VirtualClock } from "../../../test/support/base/virtual-clock.ts";
import { ADDRESSES_MAX } from "../../api/session/session.ts";
import { SILENT_LOG } from "../../base/log.ts";
import { err, ok } from "../../base/result.ts";
import { OwnAddresses, POLL_INTERVAL_MS } from "./own-addresses.ts";

test("the agent calls the server once from each address, and retries while the server is unreachable", async () => {
  const clock = new VirtualClock();
  const all = ["10.0.0.1", "fd00::1"];
  const calls: string[] = [];
  let isUnreachable = true;
  const own = new OwnAddresses({
    timers: clock,
    log: SILENT_LOG,
    hostAddresses: () => all,
    portConflicts: () => [],
    clientFrom: (address) => ({
      post: async () => {
        calls.push(address);
        return isUnreachable ? err({ is: "unreachable", reason: "away" } as const) : ok({});
      },
    }),
  });
  const poll = async (): Promise<string[]> => {
    clock.pass(POLL_INTERVAL_MS);
    for (let i = 0; i < 30; i++) await Promise.resolve();
    return calls.splice(0);
  };
  own.start();
  expect([await poll(), await poll()]).toEqual([all, all]);
  isUnreachable = false;
  expect([await poll(), await poll()]).toEqual([all, []]);
});

test("a host with too many addresses reports only the first ones", async () => {
  const clock = new VirtualClock();
  const all = Array.from({ length: ADDRESSES_MAX + 1 }, (_, i) => `10.0.0.${i + 1}`);
  const bodies: unknown[] = [];
  const post = async (_path: string, body: unknown) => ok(bodies.push(body));
  new OwnAddresses({
    timers: clock,
    log: SILENT_LOG,
    hostAddresses: () => all,
    portConflicts: () => [],
    clientFrom: () => ({ post }),
  }).start();
  clock.pass(POLL_INTERVAL_MS);
  expect(bodies[0]).toEqual({ addresses: all.slice(0, -1), portConflicts: [] });
});
