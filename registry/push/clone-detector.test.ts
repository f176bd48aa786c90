// Tests how the server decides between two machines that present the same host's certificate.
import { beforeEach, expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import {
  type Candidate,
  CloneDetector,
  type Holder,
  RESERVATION_MS,
  SILENCE_WHEN_LOST_MAX_MS,
  type Verdict,
} from "./clone-detector.ts";

const ORIGINAL = "10.0.0.1";
const COPY = "10.0.0.2";

let clock: VirtualClock;
let clones: CloneDetector;
let holder: Holder | undefined;
let stored: string | undefined;
/** How often the active session was probed, and the silence that the last probe allowed. */
let probes: number;
let timeoutMs: number;
let isSilent: boolean;

beforeEach(() => {
  clock = new VirtualClock();
  stored = ORIGINAL;
  holder = undefined;
  probes = 0;
  isSilent = false;
  clones = new CloneDetector({
    clock,
    log: SILENT_LOG,
    holderOf: () => holder,
    addressOf: () => stored,
    isSilent: () => isSilent,
  });
});

const at = (remoteAddress: string | undefined): Candidate => ({ host: "a", remoteAddress });
function setActive(remoteAddress: string | undefined, isThere = true): void {
  holder = {
    ...at(remoteAddress),
    isAlive: (silenceMaxMs) => {
      probes++;
      timeoutMs = silenceMaxMs;
      return Promise.resolve(isThere);
    },
  };
}
const claim = (remoteAddress: string | undefined): Promise<Verdict> =>
  new Promise((resolve) => clones.claim(at(remoteAddress), resolve));

test("a host without a session becomes active synchronously", () => {
  const verdicts: Verdict[] = [];
  clones.claim(at(ORIGINAL), (verdict) => verdicts.push(verdict));
  expect(verdicts).toEqual(["active"]);
});

test("an agent that lost its connection, moved or was restarted replaces its own silent session", async () => {
  for (const from of [ORIGINAL, COPY, undefined]) {
    setActive(ORIGINAL, false);
    expect(await claim(from)).toBe("active");
  }
  expect(clones.copiesOf("a")).toEqual([]);
});

test("a join learns the address that already uses its name, unless that session is silent", async () => {
  expect(await clones.liveSession("a")).toBeUndefined();
  setActive(ORIGINAL);
  expect(await clones.liveSession("a")).toEqual({ at: ORIGINAL });
  setActive(ORIGINAL, false);
  expect(await clones.liveSession("a")).toBeUndefined();
});

test("a clone is denied while the original responds, which is probed once however often the clone retries", async () => {
  setActive(ORIGINAL);
  expect(await claim(COPY)).toBe("clone");
  const sinceMs = clock.wallMs();
  for (let i = 0; i < 100; i++) {
    clock.pass(1_000);
    expect(await claim(COPY)).toBe("clone");
  }
  expect(probes).toBe(1);
  expect(clones.copiesOf("a")).toEqual([{ address: COPY, sinceMs }]);
});

test("the original's name is reserved while it reboots, and released to the clone after a timeout", async () => {
  setActive(ORIGINAL);
  await claim(COPY);
  holder = undefined;
  clones.vacated({ host: "a", remoteAddress: undefined });
  for (let passedMs = 0; passedMs < RESERVATION_MS - 10_000; passedMs += 10_000) {
    clock.pass(10_000);
    expect(await claim(COPY)).toBe("clone");
  }
  expect(await claim(ORIGINAL)).toBe("active");
  clock.pass(10_000);
  expect(await claim(COPY)).toBe("active");
});

test("if the clone connects first after a server restart, the machine at the stored address displaces it", async () => {
  setActive(COPY);
  expect(await claim(ORIGINAL)).toBe("active");
  setActive(ORIGINAL);
  expect(await claim(COPY)).toBe("clone");
  expect(probes).toBe(1);
});

test("a machine that rejoined with a token for this host is not a clone", async () => {
  setActive(ORIGINAL);
  await claim(COPY);
  holder = undefined;
  clones.vacated({ host: "a", remoteAddress: undefined });
  clones.forget("a");
  expect(await claim(COPY)).toBe("active");
});

test("claims for one host are decided in order, their queue is bounded, and a known clone is denied at once", async () => {
  setActive(ORIGINAL);
  await claim(COPY);
  const pendingProbes: ((isThere: boolean) => void)[] = [];
  holder = {
    ...at(ORIGINAL),
    isAlive: () => new Promise((resolve) => pendingProbes.push(resolve)),
  };
  const verdicts: string[] = [];
  for (const from of ["10.0.0.3", "10.0.0.4", "10.0.0.5", "10.0.0.6", "10.0.0.7", COPY])
    clones.claim(at(from), (verdict) => {
      verdicts.push(`${from} ${verdict}`);
      if (verdict === "active") setActive(from);
    });
  expect(verdicts).toEqual(["10.0.0.7 busy", `${COPY} clone`]);
  while (pendingProbes.length === 0) await Promise.resolve();
  pendingProbes[0]?.(false);
  while (verdicts.length < 6) await Promise.resolve();
  expect(verdicts.slice(2)).toEqual([
    "10.0.0.3 active",
    "10.0.0.4 clone",
    "10.0.0.5 clone",
    "10.0.0.6 clone",
  ]);
});

test("the list of clones is bounded and expires", async () => {
  setActive(ORIGINAL);
  for (let i = 2; i < 100; i++) await claim(`10.0.1.${i}`);
  expect(clones.copiesOf("a").map(({ address }) => address)).toEqual([
    "10.0.1.96",
    "10.0.1.97",
    "10.0.1.98",
    "10.0.1.99",
  ]);
  clock.pass(RESERVATION_MS + 1);
  expect(clones.copiesOf("a")).toEqual([]);
});

test("the probe timeout is shorter for a machine that gossip has lost too", async () => {
  setActive(ORIGINAL, false);
  await claim(COPY);
  const before = timeoutMs;
  isSilent = true;
  await claim(COPY);
  expect([timeoutMs < before, timeoutMs]).toEqual([true, SILENCE_WHEN_LOST_MAX_MS]);
});
