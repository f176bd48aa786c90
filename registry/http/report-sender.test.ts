import { beforeEach, expect, test } from "bun:test";
import { SILENT_LOG } from "../../agent/base/log.ts";
import { VirtualClock } from "../../test/support/base/virtual-clock.ts";
import { RETURN_MS } from "../controllers/host-addresses.ts";
import { type Claimant, type Holder, SEAT_KEPT_MS, Seats } from "../push/clone-detector.ts";
import { COPY_SHOWS_MS, senderOfReport } from "./report-sender.ts";

const BRIDGE = "172.17.0.1";
const ORIGINAL = ["10.0.0.1", "fd00::1", BRIDGE] as const;
const COPY = ["10.0.0.2", "fd00::2", BRIDGE] as const;
const PUBLIC = "192.0.2.1";

let clock: VirtualClock;
let seats: Seats;
let holder: Holder | undefined;
let record: { addresses: readonly string[]; areAddressesPinned: boolean };
let isElsewhere: boolean;
let startedMs: number;

beforeEach(() => {
  clock = new VirtualClock();
  record = { addresses: [ORIGINAL[0]], areAddressesPinned: false };
  holder = undefined;
  isElsewhere = false;
  startedMs = clock.nowMs() - RETURN_MS;
  const addressOf = () => record.addresses[0];
  seats = new Seats({ clock, log: SILENT_LOG, holderOf: () => holder, addressOf });
});

const from = (remoteAddress: string, ownAddresses?: readonly string[]): Claimant => ({
  host: "a",
  remoteAddress,
  ownAddresses,
});
function sit(who: Claimant): void {
  holder = { ...who, answers: () => Promise.resolve(true) };
}
const claim = (who: Claimant) => new Promise((resolve) => seats.claim(who, resolve));
/** The clock stands still, so a test hangs if this waits. */
const judge = (who: Claimant) =>
  senderOfReport(record, who, {
    ...{ seats, clock, timers: clock, startedMs },
    isElsewhere: async () => isElsewhere,
  });

test("the host reports at once from any of its addresses, also from a new one", async () => {
  sit(from(ORIGINAL[0], ORIGINAL));
  expect(await judge(from(ORIGINAL[0]))).toBe("host");
  expect(await judge(from(ORIGINAL[1]))).toBe("host"); // An older agent lists no addresses.
  expect(await judge(from("10.0.9.9", [...ORIGINAL, "10.0.9.9"]))).toBe("host");
});

test.each([false, true])(
  "a copy's report does not count before its session has exposed it (stated address: %p)",
  async (areAddressesPinned) => {
    record = { ...record, areAddressesPinned };
    sit(from(ORIGINAL[0], ORIGINAL));
    expect(await judge(from(COPY[0], COPY))).toBe("unproven");
    expect(await judge(from(COPY[1]))).toBe("unproven");
  },
);

test("a copy that was refused over IPv6 is a copy over IPv4 too, also while the original restarts", async () => {
  sit(from(ORIGINAL[0], ORIGINAL));
  expect(await claim(from(COPY[1], COPY))).toBe("copy");
  expect(await judge(from(COPY[0], COPY))).toBe("copy");
  holder = undefined;
  seats.vacated("a");
  expect(await claim(from(COPY[1], COPY))).toBe("copy");
  expect(await judge(from(COPY[0], COPY))).toBe("copy");
});

test("a copy cannot lock the original out by listing the original's addresses", async () => {
  sit(from(ORIGINAL[0], ORIGINAL));
  expect(await claim(from(COPY[0], [...COPY, ...ORIGINAL]))).toBe("copy");
  holder = undefined;
  seats.vacated("a");
  for (const address of ORIGINAL) expect(await claim(from(address, ORIGINAL))).toBe("seated");
});

test("a copy does not report through another server, with or without a session there", async () => {
  isElsewhere = true;
  expect(await judge(from(COPY[0], COPY))).toBe("unproven");
  expect(await judge(from(ORIGINAL[1], ORIGINAL))).toBe("host");
  sit(from(COPY[0], COPY));
  expect(await judge(from(COPY[0], COPY))).toBe("unproven");
});

test("a host that moved reports once its new session stands", async () => {
  const moved = from("10.0.0.7", ["10.0.0.7"]);
  sit(from(ORIGINAL[0], ORIGINAL));
  expect(await judge(moved)).toBe("unproven");
  sit(moved);
  expect(await judge(moved)).toBe("host");
});

test("behind address translation, a report from another address waits for a copy's session", async () => {
  record = { addresses: [PUBLIC], areAddressesPinned: false };
  sit(from(PUBLIC, ORIGINAL));
  expect(await judge(from(ORIGINAL[1], ORIGINAL))).toBe("host");
  const [pooled, copy] = [judge(from("192.0.2.2", ORIGINAL)), judge(from("192.0.2.3", COPY))];
  await claim(from("192.0.2.3", COPY));
  clock.pass(COPY_SHOWS_MS);
  expect([await pooled, await copy]).toEqual(["host", "copy"]);
});

test("an older agent with its session over IPv6 reports over translated IPv4", async () => {
  record = { ...record, addresses: [ORIGINAL[1]] };
  sit(from(ORIGINAL[1], ORIGINAL));
  const [own, copy] = [judge(from(PUBLIC)), judge(from(COPY[0]))];
  await claim(from(COPY[1], COPY));
  clock.pass(COPY_SHOWS_MS);
  expect([await own, await copy]).toEqual(["host", "copy"]);
});

test("a host with a stated address reports through a load balancer to a server without its session", async () => {
  record = { ...record, areAddressesPinned: true };
  isElsewhere = true;
  expect(await judge(from(PUBLIC, ORIGINAL))).toBe("host");
  expect(await judge(from(PUBLIC, COPY))).toBe("unproven");
});

test("a copy of a host with a stated address does not report through its session at another server", async () => {
  record = { ...record, areAddressesPinned: true };
  isElsewhere = true;
  sit(from(COPY[0], COPY));
  expect(await judge(from(COPY[0], COPY))).toBe("unproven");
});

test("a host that does not have its stated address reports through its session", async () => {
  record = { addresses: [PUBLIC], areAddressesPinned: true };
  sit(from(ORIGINAL[0], ORIGINAL));
  expect(await judge(from(ORIGINAL[0], ORIGINAL))).toBe("host");
});

test("after a restart of the server, a copy does not report before the original is back", async () => {
  startedMs = clock.nowMs();
  expect(await judge(from(COPY[0], COPY))).toBe("unproven");
  sit(from(COPY[0], COPY));
  expect(await judge(from(COPY[0], COPY))).toBe("unproven");
  expect(await judge(from(ORIGINAL[1], ORIGINAL))).toBe("host");
  clock.pass(RETURN_MS);
  expect(await judge(from(COPY[0], COPY))).toBe("host"); // It has moved, as far as the server can tell.
});

test("a copy that keeps the original's addresses behind address translation waits for its session", async () => {
  sit(from(ORIGINAL[0], ORIGINAL));
  const copy = judge(from(PUBLIC, ORIGINAL));
  await claim(from(PUBLIC, ORIGINAL));
  clock.pass(COPY_SHOWS_MS);
  expect(await copy).toBe("copy");
});

test("the original can use the addresses of a copy that is long gone", async () => {
  sit(from(ORIGINAL[0], ORIGINAL));
  await claim(from(COPY[1], COPY));
  clock.pass(SEAT_KEPT_MS + 1);
  for (const address of COPY)
    expect(await judge(from(address, [...ORIGINAL, address]))).toBe("host");
});
