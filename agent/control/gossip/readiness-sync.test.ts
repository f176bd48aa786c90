// Tests the exchange of probe results between hosts.
import { expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { Roster } from "#agent/membership/roster.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { ReadinessOverrides } from "./readiness-overrides.ts";
import { ReadinessSync } from "./readiness-sync.ts";

const KEY = "b default/web";
const versionWith = (flags: object) =>
  ({
    endpoints: [{ host: "b", namespace: "default", workload: "web", ...flags }],
  }) as unknown as Snapshot;
const UNREADY = versionWith({ isProbed: true, isUnready: true });
const READY = versionWith({ isProbed: true });

/** Host b runs the app. */
function poolOf(version: Snapshot, others = 0) {
  const clock = new VirtualClock();
  const state = { hasServer: false, isUnreported: false, isReady: true, isCut: false, sent: 0 };
  const names = ["a", "b", ...Array.from({ length: others }, (_, i) => `h${i}`)];
  const roster = Roster.of(names.map((name) => ({ name, address: name, port: 1 })));
  const syncs = new Map<string, ReadinessSync>();
  const start = (name: string) => {
    let stored: string | undefined;
    const store = async (_: string, text: string | undefined) => {
      stored = text;
      return true;
    };
    const deps = { log: SILENT_LOG, files: { read: async () => stored, store } };
    const overrides = new ReadinessOverrides(deps);
    overrides.useSnapshot(version);
    const published: object[] = [];
    const send = ({ address }: { address: string }, text: string): void => {
      state.sent++;
      if (!state.isCut) syncs.get(address)?.receive(text, name);
    };
    const sync = new ReadinessSync(name, send, {
      ...deps,
      clock,
      timers: clock,
      random: new SeededRandom(1),
      overrides,
      roster: () => roster,
      hasServer: () => state.hasServer,
      ownReadiness: () => (name === "b" ? { ...state, resultOf: () => state.isReady } : undefined),
      onReadiness: () => void published.push(overrides.all),
    });
    syncs.set(name, sync);
    sync.start();
    const forge = (text: string) => sync.receive(text, "hostile");
    return { deps, overrides, published, forge, sync };
  };
  const pass = async (seconds: number) => {
    for (let i = 0; i < seconds * 10; i++) {
      clock.pass(100);
      for (let j = 0; j < 10; j++) await Promise.resolve();
    }
  };
  return { a: start("a"), b: start("b"), state, pass };
}

test.each([true, false])("without a server, all hosts learn the result %p", async (isReady) => {
  const { a, b, state, pass } = poolOf(isReady ? UNREADY : READY);
  state.isReady = isReady;
  await pass(3);
  state.isReady = !isReady;
  await pass(3);
  for (const { published } of [a, b]) expect(published).toEqual([{ [KEY]: isReady }, {}]);
});

test("a connected client queries only from a hint until a version agrees", async () => {
  const { a, state, pass } = poolOf(UNREADY);
  state.hasServer = true;
  await pass(3);
  expect(state.sent).toBe(0);
  state.isUnreported = true;
  await pass(2);
  a.overrides.useSnapshot(UNREADY);
  expect(a.overrides.all).toEqual({ [KEY]: true });
  Object.assign(state, { isUnreported: false, sent: 0 });
  a.overrides.useSnapshot(READY);
  await pass(3);
  expect([a.overrides.all, state.sent]).toEqual([{}, 0]);
});

test("a silent host's last result applies until the client has a server", async () => {
  const { a, state, pass } = poolOf(UNREADY);
  await pass(2);
  state.isCut = true;
  await pass(30);
  expect(a.published).toEqual([{ [KEY]: true }]);
  state.hasServer = true;
  await pass(2);
  expect(a.published).toEqual([{ [KEY]: true }, {}]);
});

test("a member cannot reply for another host, and its hints cause few queries", async () => {
  const { a, state, pass } = poolOf(READY);
  state.isCut = true;
  await pass(2);
  state.sent = 0;
  for (const nonce of ["", "undefined", crypto.randomUUID()]) a.forge(`reply ${KEY} ${nonce} 0`);
  for (let i = 0; i < 50; i++) a.forge("hint b");
  expect([a.published, state.sent]).toEqual([[], 4]);
});

test("a client in a large pool queries an endpoint less often", async () => {
  const { a, state, pass } = poolOf(UNREADY, 638);
  await pass(11);
  expect(a.overrides.all).toEqual({ [KEY]: true });
  expect(state.sent).toBeLessThanOrEqual(4);
});

test("an override survives a restart, but not a drain", async () => {
  const { a, pass } = poolOf(UNREADY);
  await pass(3);
  const restarted = new ReadinessOverrides(a.deps);
  await restarted.load();
  restarted.useSnapshot(UNREADY);
  expect(restarted.all).toEqual({ [KEY]: true });
  restarted.useSnapshot(versionWith({ isUnready: true }));
  expect(restarted.all).toEqual({});
});

test("an announcement reaches a connected client before any round", () => {
  const { a, b, state } = poolOf(UNREADY);
  state.hasServer = true;
  b.sync.announce();
  expect(a.published).toEqual([{ [KEY]: true }]);
});
