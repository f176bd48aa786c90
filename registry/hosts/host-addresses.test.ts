// Tests how the server updates a host's stored address from its sessions, with rate limits and
// clone detection.
import { beforeEach, expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { RESERVATION_MS } from "#registry/push/clone-detector.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import {
  type ActiveSession,
  CHECK_EVERY_MS,
  HostAddresses,
  MOVES,
  POOLED_MS,
  RETURN_MS,
  SETTLED_MS,
} from "./host-addresses.ts";

const [A, B] = ["10.0.0.1", "10.0.0.2"] as const;
const sessionFrom = (remoteAddress?: string) => ({ remoteAddress, ownAddresses: [], sinceMs: 0 });

let clock: VirtualClock;
let addresses: HostAddresses;
let active: ActiveSession | undefined;
let stored: { addresses: readonly string[]; areAddressesPinned: boolean };
let versions: string[];
let isElsewhere: boolean;
let isSilent: boolean;
/** Which of the active session, a session at another server, and that server respond. */
let responds: { active: boolean; original: boolean; server: boolean };
/** If set, the store rejects the next address change with this error and writes nothing. */
let storeError: Error | undefined;

beforeEach(() => {
  clock = new VirtualClock();
  active = undefined;
  stored = { addresses: [A], areAddressesPinned: false };
  [versions, storeError] = [[], undefined];
  [isElsewhere, isSilent] = [false, false];
  responds = { active: true, original: false, server: true };
  addresses = new HostAddresses({
    meshSessions: {
      liveHere: async () => (responds.active ? sessionFrom(active?.remoteAddress) : undefined),
      liveElsewhere: async () => ({
        sessions: responds.original ? [sessionFrom(A)] : [],
        isComplete: responds.server,
      }),
    },
    clock,
    timers: clock,
    log: SILENT_LOG,
    activeSessions: () => (active === undefined ? [] : [active]),
    recordOf: () => stored,
    move: (_, address) => {
      const refusal = storeError;
      storeError = undefined;
      if (refusal !== undefined) return Promise.reject(refusal);
      stored = { ...stored, addresses: [address] };
      versions.push(address);
      return Promise.resolve();
    },
    isElsewhere: () => Promise.resolve(isElsewhere),
    isSilent: () => isSilent,
  });
  addresses.start();
});

async function pass(ms: number): Promise<void> {
  for (let passed = 0; passed < ms; passed += CHECK_EVERY_MS / 2) {
    clock.pass(CHECK_EVERY_MS / 2);
    for (let i = 0; i < 20; i++) await Promise.resolve();
  }
}
async function connect(
  remoteAddress: string | undefined,
  ownAddresses: readonly string[] = [],
): Promise<void> {
  active = { host: "a", remoteAddress, ownAddresses };
  await addresses.reconcile(active);
}

test("a host's new address is stored at once, several times in a row", async () => {
  await pass(RETURN_MS);
  for (const address of [B, A, "10.0.0.3", B]) {
    await connect(address);
    expect(stored.addresses).toEqual([address]);
  }
  expect(addresses.flappingAddress("a")).toBeUndefined();
});

test("a flapping host keeps its old address and is reported, until its address settles", async () => {
  await pass(RETURN_MS);
  const begunMs = clock.wallMs();
  for (let i = 0; i < 300; i++) {
    await connect(i % 2 === 0 ? B : A);
    await pass(1_000);
  }
  expect(versions.length).toBe(MOVES.burst);
  expect(addresses.flappingAddress("a")?.sinceMs).toBeLessThan(begunMs + 10_000);
  expect(addresses.flappingAddress("a")?.address).not.toBe(stored.addresses[0]);
  await connect("10.0.0.9");
  await pass(SETTLED_MS - 2_000);
  expect(stored.addresses).not.toEqual(["10.0.0.9"]);
  await pass(4_000);
  expect(stored.addresses).toEqual(["10.0.0.9"]);
  expect(addresses.flappingAddress("a")).toBeUndefined();
});

test("a host that moves each minute for an hour makes no more versions than its rate limit allows", async () => {
  await pass(RETURN_MS);
  for (let minute = 0; minute < 60; minute++) {
    await connect(`10.0.1.${minute}`);
    await pass(60_000);
  }
  expect(versions.length).toBeLessThanOrEqual(MOVES.burst + 3_600_000 / MOVES.refillMs);
});

test("a pinned address and a loopback session change nothing; a host without an address gets its first", async () => {
  stored = { addresses: [A], areAddressesPinned: true };
  await connect(B);
  stored = { addresses: [A], areAddressesPinned: false };
  await connect(undefined);
  await pass(60_000);
  expect(versions).toEqual([]);
  stored = { addresses: [], areAddressesPinned: false };
  await connect(B);
  expect(versions).toEqual([B]);
});

test("a failed or overwritten address update is repaired without a new session", async () => {
  await pass(RETURN_MS);
  storeError = new Error("no leader");
  await connect(B);
  expect(stored.addresses).toEqual([A]);
  await pass(CHECK_EVERY_MS);
  expect(stored.addresses).toEqual([B]);
  // Simulates an earlier server version, which stored another machine's address before denying its
  // session.
  stored = { addresses: ["10.0.0.66"], areAddressesPinned: false };
  await pass(CHECK_EVERY_MS);
  expect(stored.addresses).toEqual([B]);
});

test("after a server start, a host gets time to return from its old address, unless gossip finds that address silent", async () => {
  await connect(B);
  await pass(RETURN_MS - 2_000);
  expect(versions).toEqual([]);
  isSilent = true;
  await pass(CHECK_EVERY_MS);
  expect(versions).toEqual([B]);
});

test("the address of a clone that connects to another server is never stored", async () => {
  await pass(RETURN_MS);
  isElsewhere = true;
  await connect(B);
  await pass(60_000);
  expect(versions).toEqual([]);
});

test.each([
  ["its original responds at another server", { original: true }],
  ["the original's server does not respond", { server: false }],
  ["it has lost power", { active: false }],
])("silence in gossip does not move a host to its clone if %s", async (_, change) => {
  await pass(RETURN_MS);
  [isElsewhere, isSilent] = [true, true];
  Object.assign(responds, change);
  await connect(B);
  await pass(60_000);
  expect(versions).toEqual([]);
});

test("a clone at another server does not take the address while its original restarts", async () => {
  await pass(RETURN_MS);
  [isElsewhere, responds.original] = [true, true];
  await connect(B);
  [isElsewhere, responds.original, isSilent] = [false, false, true];
  await pass(RESERVATION_MS - CHECK_EVERY_MS);
  expect(versions).toEqual([]);
  await pass(2 * CHECK_EVERY_MS);
  expect(versions).toEqual([B]);
});

test("a host that moved from another server gets its new address once that server drops the old session", async () => {
  await pass(RETURN_MS);
  isElsewhere = true;
  await connect(B);
  await pass(20_000);
  isElsewhere = false;
  await pass(CHECK_EVERY_MS);
  expect(versions).toEqual([B]);
});

test("an agent that restarts and connects from another of its addresses has not moved, despite stale gossip", async () => {
  await pass(RETURN_MS);
  isSilent = true;
  await connect(B, [A, B]);
  await pass(POOLED_MS - CHECK_EVERY_MS);
  isSilent = false;
  await pass(60_000);
  expect(versions).toEqual([]);
});

test("a host that connects from another of its addresses has not moved, unless the stored one is silent", async () => {
  await pass(RETURN_MS);
  for (let i = 0; i < 20; i++)
    await connect(i % 2 === 0 ? "2001:db8::1" : B, [A, B, "2001:db8::1"]);
  await pass(60_000);
  expect(versions).toEqual([]);
  isSilent = true;
  await pass(CHECK_EVERY_MS);
  expect(versions).toEqual([B]);
});
