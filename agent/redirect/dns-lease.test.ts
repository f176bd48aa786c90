// Tests which netlink messages the DNS lease sends, and when. test/netns/dns.test.ts tests their
// effect in the kernel.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { DnsLease } from "./dns-lease.ts";

const NEW_ELEMENTS = 0xa0c;
const DELETE_ELEMENTS = 0xa0e;

function world(resolvers: readonly string[], refusal = 0) {
  const batches: number[][] = [];
  const warned: unknown[] = [];
  const pending = new Set<() => void>();
  const standby = { isArmed: false };
  const lease = new DnsLease(
    { backend: "nft", resolvers, isSupervised: false },
    {
      kernel: {
        send(messages) {
          batches.push(typesIn(messages));
          return refusal;
        },
      },
      sendToGuard() {},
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

/** Returns the message types of a batch, without its begin and end messages. */
function typesIn(messages: Uint8Array): number[] {
  const view = new DataView(messages.buffer, messages.byteOffset, messages.length);
  const types: number[] = [];
  for (let at = 0; at < messages.length; at += view.getUint32(at, true))
    types.push(view.getUint16(at + 4, true));
  return types.slice(1, -1);
}

const RENEWED = [NEW_ELEMENTS, DELETE_ELEMENTS, NEW_ELEMENTS];

test("each renewal restarts the element's timeout, and stopping the lease deletes it", () => {
  const { lease, batches, pending, pass } = world(["10.0.0.53"]);
  lease.start();
  pass();
  expect(batches.splice(0)).toEqual([RENEWED, RENEWED]);
  lease.stop();
  expect(batches).toEqual([[NEW_ELEMENTS, DELETE_ELEMENTS]]);
  expect(pending.size).toBe(0);
});

test("the lease is renewed at once after the rules are recreated, with a single timer", () => {
  const { lease, batches, pending } = world(["10.0.0.53"]);
  lease.start();
  lease.renewNow();
  expect(batches).toEqual([RENEWED, RENEWED]);
  expect(pending.size).toBe(1);
  lease.release();
  lease.renewNow();
  expect(batches).toHaveLength(2);
});

test("each address family has its own set, and a host without resolvers has no lease", () => {
  const { lease, batches, pending } = world(["10.0.0.53", "fd00::53", "10.0.0.54"]);
  lease.start();
  expect(batches.splice(0)).toEqual([[...RENEWED, ...RENEWED]]);
  lease.use([]);
  expect(batches).toEqual([]);
  expect(pending.size).toBe(0);
});

test("a successor renews the lease with a single timer, and a released lease stays inactive", () => {
  const { lease, batches, pending } = world(["10.0.0.53"]);
  lease.takeOver();
  lease.start();
  expect(batches).toEqual([RENEWED, RENEWED]);
  expect(pending.size).toBe(1);
  lease.release();
  lease.use(["10.0.0.54"]); // While the process drains.
  lease.start();
  expect(batches).toHaveLength(2);
  expect(pending.size).toBe(0);
});

test("a failed renewal is retried, and logged only once the rules should exist", () => {
  const { lease, batches, warned, pass } = world(["10.0.0.53"], 2);
  lease.takeOver(); // The rules may not exist yet.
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
