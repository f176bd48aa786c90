// Tests that known callers last 35 days: across restarts, wrong clocks and floods.

import { expect, test } from "bun:test";
import { type ConnectionAttributes, parseCallRecord } from "#agent/api/messages/call-record.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { CallRecorder } from "#agent/observe/calls/call-recorder.ts";
import { queriedThread } from "#test/support/base/queried-thread.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { from, getting, headOf, recordOf } from "#test/support/replay/records.ts";
import { CallStore } from "./call-store.ts";
import { ThreadRecords } from "./thread-records.ts";

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;

class Host {
  readonly clock = new VirtualClock();
  file: Promise<string | undefined> = Promise.resolve(undefined);
  writtenChars = 0;
  writes = 0;
  clockErrorMs = 0;

  /** An agent that is never used again is as good as killed, once its timers are stopped. */
  start() {
    const { clock } = this;
    const recorder = new CallRecorder(clock);
    const thread = queriedThread(clock, () => recorder.take());
    const records = new ThreadRecords({ clock, threads: () => [thread] });
    const store = new CallStore({
      clock: { nowMs: () => clock.nowMs(), wallMs: () => clock.wallMs() + this.clockErrorMs },
      timers: clock,
      log: SILENT_LOG,
      records,
      files: { read: () => this.file, store: (_, text = "") => this.#write(text) },
    });
    recorder.onNewCall = () => store.storeSoon();
    store.start();
    const call = (connection: ConnectionAttributes, path = "/") =>
      recorder.addRequest(recorder.group(connection), headOf(path));
    const groups = async () => {
      const read = await store.read();
      const record = parseCallRecord(JSON.parse(JSON.stringify(read.ok ? read.value : null)));
      if (record === undefined) throw new Error("the server would reject this record");
      return record.groups;
    };
    const callsOf = async (account: string) =>
      (await groups()).flatMap((one) =>
        one.connection.caller?.endsWith(account) ? one.calls : [],
      );
    return { store, records, call, groups, callsOf };
  }

  async #write(text: string): Promise<boolean> {
    this.file = Promise.resolve(text);
    this.writtenChars += text.length;
    this.writes++;
    return true;
  }

  async pass(ms: number, stepMs = ms): Promise<void> {
    for (let leftMs = ms; leftMs > 0; leftMs -= stepMs) {
      await new Promise(setImmediate);
      this.clock.pass(stepMs);
    }
    await new Promise(setImmediate);
  }
}

const word = (n: number): string => `${n}`.replace(/\d/g, (digit) => "abcdefghij".charAt(+digit));

test("a call lasts 35 days across kills, and an idle agent writes once an hour", async () => {
  const host = new Host();
  let agent = host.start();
  agent.call(from("job"));
  await host.pass(2_000);
  for (const days of [0, 20, 14]) {
    await host.pass(days * DAY_MS, HOUR_MS);
    agent.store.stop();
    agent = host.start();
  }
  const [call] = await agent.callsOf("job");
  expect([call?.count, Math.round((call?.idleMs ?? 0) / DAY_MS)]).toEqual([1, 34]);
  expect(host.writes).toBeLessThanOrEqual(1 + 34 * 24);
  await host.pass(DAY_MS + HOUR_MS, HOUR_MS);
  expect(await agent.groups()).toEqual([]);
});

test.each([
  [3_650 * DAY_MS, DAY_MS],
  [-3_650 * DAY_MS, 0],
])("a clock that is wrong by %d ms at the start ages the record by %d ms", async (errorMs, ms) => {
  const host = new Host();
  const agent = host.start();
  agent.call(from("job"));
  await agent.store.store();
  host.clockErrorMs = errorMs;
  expect(await host.start().callsOf("job")).toMatchObject([{ idleMs: ms }]);
});

test("a damaged file starts an empty record", async () => {
  const host = new Host();
  const agent = host.start();
  agent.call(from("job"));
  await agent.store.store();
  const text = (await host.file) ?? "";
  for (const damaged of ["", text.slice(0, -9), text.replace('"port":8080', '"port":"80"')]) {
    host.file = Promise.resolve(damaged);
    expect(await host.start().groups()).toEqual([]);
  }
});

test("until the disk responds, reads fail and the stored record is not replaced", async () => {
  const host = new Host();
  const first = host.start();
  first.call(from("job"));
  await first.store.pause();
  const [text, disk] = [await host.file, Promise.withResolvers<string | undefined>()];
  host.file = disk.promise;
  const agent = host.start();
  agent.call(from("shop"));
  const read = agent.store.read();
  await host.pass(5_000, 1_000);
  expect([(await read).ok, host.writes]).toEqual([false, 1]);
  disk.resolve(text);
  await host.pass(5_000, 1_000);
  expect(await host.start().groups()).toHaveLength(2);
});

test("an upgrade counts each call once, and the old process writes nothing", async () => {
  const host = new Host();
  const old = host.start();
  old.call(from("job"));
  await old.store.pause();
  const successor = host.start();
  old.call(from("job"));
  old.call(from("late"));
  expect(old.store.take()).toBeUndefined(); // the successor has these calls from the file
  old.store.handOver();
  await old.store.store();
  expect(host.writes).toBe(1);
  successor.store.add(old.store.take() ?? recordOf());
  expect(await successor.callsOf("job")).toMatchObject([{ count: 2 }]);
  expect(await successor.callsOf("late")).toMatchObject([{ count: 1 }]);
});

test("floods evict no other client, a full record learns new calls, and writes stay bounded", async () => {
  const host = new Host();
  const agent = host.start();
  const plaintext = (source: string) => from("", { caller: undefined, source });
  const external = (source: string) => ({ ...plaintext(source), side: "gateway" as const });
  agent.call(from("job"), "/report");
  for (let i = 0; i < 3; i++) agent.call(plaintext("10.9.9.9"), "/legacy");
  for (let i = 0; i < 3; i++) agent.call(external("10.8.8.8"), "/webhook");
  let n = 0;
  for (let round = 0; round < 4; round++) {
    await host.pass(3 * HOUR_MS, HOUR_MS);
    for (let i = 0; i < 1_000; i++, n++) {
      const address = `10.1.${n >> 8}.${n & 255}`;
      agent.call(from("evil"), `/${word(n)}`);
      agent.call(from("", { caller: `spiffe://mesh.test/ns/evil/sa/${word(n)}` }));
      agent.call(plaintext(address), `/${word(n)}`);
      agent.call(external(address), `/${word(n)}`);
    }
  }
  await host.pass(3 * HOUR_MS, HOUR_MS);
  agent.call(from("new"), "/first");
  agent.call(from("evil"), "/latest");
  const known = (await agent.groups()).flatMap(({ connection, calls }) =>
    calls.map(({ request }) => `${connection.source} ${request?.path}`),
  );
  expect(known.length).toBeGreaterThan(4_096);
  for (const one of ["/report", "/first", "/latest"]) expect(known).toContain(`10.0.0.9 ${one}`);
  for (const one of ["10.9.9.9 /legacy", "10.8.8.8 /webhook"]) expect(known).toContain(one);

  await agent.store.store();
  host.writtenChars = 0;
  for (let second = 0; second < 1_000; second += 10) {
    agent.call(from("evil"), `/${word(n++)}`);
    await host.pass(10_000);
  }
  expect(host.writtenChars).toBeGreaterThan(0);
  expect(host.writtenChars).toBeLessThan(2_000 * 1_000);
}, 60_000);

test("a client with ever new addresses has a few groups, which count all its calls", async () => {
  const agent = new Host().start();
  for (let i = 0; i < 20; i++)
    agent.store.add(recordOf(getting(from("job", { source: `10.0.0.${i}` }), "/")));
  const calls = await agent.callsOf("job");
  expect([calls.length, calls.reduce((sum, { count }) => sum + count, 0)]).toEqual([5, 20 * 720]);
});
