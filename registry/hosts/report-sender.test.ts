// Tests how the server decides whether a report comes from a host or from a clone with its
// certificate.
import { beforeEach, expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import {
  type Candidate,
  CloneDetector,
  type Holder,
  RESERVATION_MS,
} from "#registry/push/clone-detector.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { RETURN_MS } from "./host-addresses.ts";
import { CLONE_APPEARS_MS, senderOfReport } from "./report-sender.ts";

const BRIDGE = "172.17.0.1";
const ORIGINAL = ["10.0.0.1", "fd00::1", BRIDGE] as const;
const COPY = ["10.0.0.2", "fd00::2", BRIDGE] as const;
const PUBLIC = "192.0.2.1";

let clock: VirtualClock;
let clones: CloneDetector;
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
  clones = new CloneDetector({ clock, log: SILENT_LOG, holderOf: () => holder, addressOf });
});

const from = (remoteAddress: string, ownAddresses?: readonly string[]): Candidate => ({
  host: "a",
  remoteAddress,
  ownAddresses,
});
function setActive(sender: Candidate): void {
  holder = { ...sender, isAlive: () => Promise.resolve(true) };
}
const claim = (sender: Candidate) => new Promise((resolve) => clones.claim(sender, resolve));
/** The clock does not advance by itself, so a test hangs if this waits. */
const senderOf = (sender: Candidate) =>
  senderOfReport(record, sender, {
    cloneDetector: clones,
    clock,
    timers: clock,
    startedMs,
    isElsewhere: async () => isElsewhere,
  });

test("the host reports at once from any of its addresses, also from a new one", async () => {
  setActive(from(ORIGINAL[0], ORIGINAL));
  expect(await senderOf(from(ORIGINAL[0]))).toBe("host");
  expect(await senderOf(from(ORIGINAL[1]))).toBe("host");
  expect(await senderOf(from("10.0.9.9", [...ORIGINAL, "10.0.9.9"]))).toBe("host");
});

test.each([false, true])(
  "a clone's report is unproven until its session exposes it (pinned address: %p)",
  async (areAddressesPinned) => {
    record = { ...record, areAddressesPinned };
    setActive(from(ORIGINAL[0], ORIGINAL));
    expect(await senderOf(from(COPY[0], COPY))).toBe("unproven");
    expect(await senderOf(from(COPY[1]))).toBe("unproven");
  },
);

test("a clone detected over IPv6 is a clone over IPv4 too, also while the original restarts", async () => {
  setActive(from(ORIGINAL[0], ORIGINAL));
  expect(await claim(from(COPY[1], COPY))).toBe("clone");
  expect(await senderOf(from(COPY[0], COPY))).toBe("clone");
  holder = undefined;
  clones.vacated({ host: "a", remoteAddress: undefined });
  expect(await claim(from(COPY[1], COPY))).toBe("clone");
  expect(await senderOf(from(COPY[0], COPY))).toBe("clone");
});

test("a clone cannot lock the original out by listing the original's addresses", async () => {
  setActive(from(ORIGINAL[0], ORIGINAL));
  expect(await claim(from(COPY[0], [...COPY, ...ORIGINAL]))).toBe("clone");
  holder = undefined;
  clones.vacated({ host: "a", remoteAddress: undefined });
  for (const address of ORIGINAL) expect(await claim(from(address, ORIGINAL))).toBe("active");
});

test("a clone cannot report through another server, with or without a session there", async () => {
  isElsewhere = true;
  expect(await senderOf(from(COPY[0], COPY))).toBe("unproven");
  expect(await senderOf(from(ORIGINAL[1], ORIGINAL))).toBe("host");
  setActive(from(COPY[0], COPY));
  expect(await senderOf(from(COPY[0], COPY))).toBe("unproven");
});

test("a host that moved can report once its new session is established", async () => {
  const moved = from("10.0.0.7", ["10.0.0.7"]);
  setActive(from(ORIGINAL[0], ORIGINAL));
  expect(await senderOf(moved)).toBe("unproven");
  setActive(moved);
  expect(await senderOf(moved)).toBe("host");
});

test("behind NAT, a report from another address waits in case a clone opens a session", async () => {
  record = { addresses: [PUBLIC], areAddressesPinned: false };
  setActive(from(PUBLIC, ORIGINAL));
  expect(await senderOf(from(ORIGINAL[1], ORIGINAL))).toBe("host");
  const [pooled, copy] = [senderOf(from("192.0.2.2", ORIGINAL)), senderOf(from("192.0.2.3", COPY))];
  await claim(from("192.0.2.3", COPY));
  clock.pass(CLONE_APPEARS_MS);
  expect([await pooled, await copy]).toEqual(["host", "clone"]);
});

test("behind NAT, a clone's report is unproven before the clone opens a session", async () => {
  record = { addresses: [PUBLIC], areAddressesPinned: false };
  setActive({ ...from(PUBLIC, ORIGINAL), processId: "original" });
  for (const address of [PUBLIC, "192.0.2.2"])
    expect(await senderOf({ ...from(address, ORIGINAL), processId: "clone" })).toBe("unproven");
  expect(await senderOf({ ...from(PUBLIC, ORIGINAL), processId: "original" })).toBe("host");
});

test("a clone behind the original's NAT address does not lock the restarted original out", async () => {
  record = { ...record, areAddressesPinned: true };
  setActive(from(PUBLIC, ORIGINAL));
  expect(await claim(from(PUBLIC, COPY))).toBe("clone");
  holder = undefined;
  clones.vacated({ host: "a", remoteAddress: undefined });
  expect(await claim(from(PUBLIC, ORIGINAL))).toBe("active");
});

test("a host with a pinned address can report through a load balancer to a server without its session", async () => {
  record = { ...record, areAddressesPinned: true };
  isElsewhere = true;
  expect(await senderOf(from(PUBLIC, ORIGINAL))).toBe("host");
  expect(await senderOf(from(PUBLIC, COPY))).toBe("unproven");
});

test("a clone of a host with a pinned address cannot report through its session at another server", async () => {
  record = { ...record, areAddressesPinned: true };
  isElsewhere = true;
  setActive(from(COPY[0], COPY));
  expect(await senderOf(from(COPY[0], COPY))).toBe("unproven");
});

test("a host that does not own its pinned address can report through its session", async () => {
  record = { addresses: [PUBLIC], areAddressesPinned: true };
  setActive(from(ORIGINAL[0], ORIGINAL));
  expect(await senderOf(from(ORIGINAL[0], ORIGINAL))).toBe("host");
});

test("after a server restart, a clone cannot report until the original has had time to return", async () => {
  startedMs = clock.nowMs();
  expect(await senderOf(from(COPY[0], COPY))).toBe("unproven");
  setActive(from(COPY[0], COPY));
  expect(await senderOf(from(COPY[0], COPY))).toBe("unproven");
  expect(await senderOf(from(ORIGINAL[1], ORIGINAL))).toBe("host");
  clock.pass(RETURN_MS);
  expect(await senderOf(from(COPY[0], COPY))).toBe("host"); // The server now assumes that the host has moved.
});

test("a clone with the original's addresses behind NAT is detected once it opens a session", async () => {
  setActive(from(ORIGINAL[0], ORIGINAL));
  const copy = senderOf(from(PUBLIC, ORIGINAL));
  await claim(from(PUBLIC, ORIGINAL));
  clock.pass(CLONE_APPEARS_MS);
  expect(await copy).toBe("clone");
});

test("the original can use the addresses of a clone that is long gone", async () => {
  setActive(from(ORIGINAL[0], ORIGINAL));
  await claim(from(COPY[1], COPY));
  clock.pass(RESERVATION_MS + 1);
  for (const address of COPY)
    expect(await senderOf(from(address, [...ORIGINAL, address]))).toBe("host");
});
