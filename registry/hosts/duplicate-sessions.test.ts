// Tests which of two machines keeps its session if they connect as one host to two servers.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import type { LiveSession } from "#registry/push/mesh-sessions.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { DuplicateSessions } from "./duplicate-sessions.ts";

const [STORED, NAT, OTHER] = ["10.0.0.1", "203.0.113.7", "10.0.0.2"];
const session = (remoteAddress: string, sinceMs: number, ...ownAddresses: string[]) => ({
  remoteAddress,
  sinceMs,
  ownAddresses,
});

/** The hosts that a server rejects in some rounds. `here` yields the result of each ping. */
async function rejected(
  here: () => LiveSession | undefined,
  elsewhere: readonly LiveSession[],
  { hosts = ["vm1"], rounds = 1 } = {},
): Promise<string[]> {
  const found = new Set<string>();
  const duplicates = new DuplicateSessions({
    timers: new VirtualClock(),
    log: SILENT_LOG,
    connectedHosts: () => hosts,
    addressOf: () => STORED,
    refuse: ({ host }) => found.add(host),
    meshSessions: {
      listedElsewhere: async () => new Set(hosts),
      liveHere: async () => here(),
      liveElsewhere: async () => ({ sessions: elsewhere, isComplete: true }),
    },
  });
  for (let i = 0; i < rounds; i++) await duplicates.check();
  return [...found];
}

test.each([
  ["connects from the stored address", session(STORED, 9), session(OTHER, 1, STORED)],
  ["has the stored address", session(NAT, 9, STORED), session(OTHER, 1, OTHER)],
  ["connected first from one NAT address", session(NAT, 1), session(NAT, 9)],
])("only the clone loses its session if the original %s", async (_, original, clone) => {
  expect(await rejected(() => clone, [original])).toEqual(["vm1"]);
  expect(await rejected(() => original, [clone])).toEqual([]);
});

test("an agent that changes its server is not its own clone", async () => {
  expect(await rejected(() => session(OTHER, 9), [])).toEqual([]);
  for (const after of [undefined, session(OTHER, 12)]) {
    const pings = [session(OTHER, 9), after];
    expect(await rejected(() => pings.shift(), [session(STORED, 10)])).toEqual([]);
  }
});

test("a round checks a bounded number of hosts, and later rounds check the others", async () => {
  const hosts = Array.from({ length: 40 }, (_, i) => `vm${i}`);
  const after = (rounds: number) =>
    rejected(() => session(OTHER, 9), [session(STORED, 1)], { hosts, rounds });
  expect([(await after(1)).length, (await after(3)).length]).toEqual([16, 40]);
});
