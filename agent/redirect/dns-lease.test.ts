// When a lease tells the kernel what; that the kernel does it is test/netns/dns.test.ts.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "../base/log.ts";
import { DnsLease } from "./dns-lease.ts";

const NEW_ELEMENTS = 0xa0c;
const DELETE_ELEMENTS = 0xa0e;

function world(resolvers: readonly string[], refusal = 0) {
  const batches: number[][] = [];
  const warned: unknown[] = [];
  const pending = new Set<() => void>();
  const standby = { isArmed: false };
  const lease = new DnsLease(
    { backend: "nft", resolvers },
    {
      kernel: {
        send(messages) {
          batches.push(typesIn(messages));
          return refusal;
        },
      },
      standby: {
        arm: () => void Object.assign(standby, { isArmed: true }),
        disarm: () => void Object.assign(standby, { isArmed: false }),
      },
      timers: {
        after(_ms, run) {
          pending.add(run);
          return { cancel: () => void pending.delete(run) };
        },
      },
      log: { ...SILENT_LOG, warn: (_message, fields) => void warned.push(fields) },
    },
  );
  const pass = (): void => {
    const due = [...pending];
    pending.clear();
    for (const run of due) run();
  };
  return { lease, batches, warned, pending, pass, standby };
}

/** Without a batch's first and last message. */
function typesIn(messages: Uint8Array): number[] {
  const view = new DataView(messages.buffer, messages.byteOffset, messages.length);
  const types: number[] = [];
  for (let at = 0; at < messages.length; at += view.getUint32(at, true))
    types.push(view.getUint16(at + 4, true));
  return types.slice(1, -1);
}

const RENEWED = [NEW_ELEMENTS, DELETE_ELEMENTS, NEW_ELEMENTS];

test("an element's time begins anew with each renewal, and it goes when the lease stops", () => {
  const { lease, batches, pending, pass } = world(["10.0.0.53"]);
  lease.start();
  pass();
  expect(batches.splice(0)).toEqual([RENEWED, RENEWED]);
  lease.stop();
  expect(batches).toEqual([[NEW_ELEMENTS, DELETE_ELEMENTS]]);
  expect(pending.size).toBe(0);
});

test("it is renewed at once where rules were made anew, by the same one timer", () => {
  const { lease, batches, pending } = world(["10.0.0.53"]);
  lease.start();
  lease.renewNow();
  expect(batches).toEqual([RENEWED, RENEWED]);
  expect(pending.size).toBe(1);
  lease.release();
  lease.renewNow();
  expect(batches).toHaveLength(2);
});

test("each family has a set of its own, and a host without resolvers none", () => {
  const { lease, batches, pending } = world(["10.0.0.53", "fd00::53", "10.0.0.54"]);
  lease.start();
  expect(batches.splice(0)).toEqual([[...RENEWED, ...RENEWED]]);
  lease.use([]);
  expect(batches).toEqual([]);
  expect(pending.size).toBe(0);
});

test("a successor renews what its predecessor released, and one timer does it however often it starts", () => {
  const { lease, batches, pending } = world(["10.0.0.53"]);
  lease.takeOver();
  lease.start();
  expect(batches).toEqual([RENEWED, RENEWED]);
  expect(pending.size).toBe(1);
  lease.release();
  lease.use(["10.0.0.54"]); // while it drains
  lease.start();
  expect(batches).toHaveLength(2);
  expect(pending.size).toBe(0);
});

test("a refusal is told once the rules should be there, and tried again", () => {
  const { lease, batches, warned, pass } = world(["10.0.0.53"], 2);
  lease.takeOver(); // the rules may not be there yet
  expect(warned).toEqual([]);
  lease.start();
  pass();
  expect(batches).toHaveLength(3);
  expect(warned).toEqual([{ error: "ENOENT" }]);
});

test("the standby renews only a lease that the main thread would renew", () => {
  const { lease, standby } = world(["10.0.0.53"]);
  const after = (step: () => void): boolean => {
    step();
    return standby.isArmed;
  };
  expect(after(() => lease.start())).toBe(true);
  expect(after(() => lease.use([]))).toBe(false);
  expect(after(() => lease.use(["10.0.0.54"]))).toBe(true);
  expect(after(() => lease.release())).toBe(false);
  expect(after(() => lease.renewNow())).toBe(false);
});
