// Tests the limits of parked relays. Their life cycle is tested in
// agent/proxy/handover/relay-mover.test.ts.
import { expect, test } from "bun:test";
import { NO_BYTES } from "#agent/base/bytes.ts";
import type { MovedRelay } from "#agent/contracts/mesh/relay-state.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { PARKED_BYTES_MAX, ParkedRelays } from "./parked-relays.ts";

function parking() {
  const clock = new VirtualClock();
  const dropped: string[] = [];
  const parked = new ParkedRelays(
    { relaysMax: 65_536 },
    {
      timers: clock,
      clock,
      probe() {},
      slots: { add: () => 0 },
      adopt: () => false,
      isStopping: () => false,
      checkpoint: () => undefined,
      release: () => ({ cancel() {} }),
      drop: ({ down }) => void dropped.push(down.end.peerAddress),
    },
  );
  const park = (peerAddress: string, length: number): void => {
    const end = { is: "socket", fd: -1, peerAddress, peerPort: 1 } as const;
    const up = { end, unsent: NO_BYTES, unread: NO_BYTES, sentBytes: 0 };
    const down = { ...up, unread: { length } as Uint8Array };
    parked.add({ down, up, ageMs: 0, idleMs: 0, facts: {} } satisfies MovedRelay);
  };
  return { clock, parked, park, dropped };
}

test("the wait of a stored relay begins when a slowly starting agent serves", () => {
  const { clock, parked, park, dropped } = parking();
  park("client", 0);
  clock.pass(90_000);
  parked.serve();
  clock.pass(19_000);
  expect(dropped).toEqual([]);
  clock.pass(2_000);
  expect(dropped).toEqual(["client"]);
});

test("a host that has filled the memory loses a relay to make space for another host's", () => {
  const { park, dropped } = parking();
  for (let at = 0; at < 8; at++) park("hostile", PARKED_BYTES_MAX / 8);
  park("honest", 10 << 20);
  expect(dropped).toEqual(["hostile"]);
  park("hostile", PARKED_BYTES_MAX / 8);
  expect(dropped).toEqual(["hostile", "hostile"]);
});

test("relays with few bytes are bounded too", () => {
  const { parked, park } = parking();
  for (let at = 0; at < 5_000; at++) park("hostile", 131_072);
  expect(parked.size * 131_072).toBe(2 * PARKED_BYTES_MAX);
});
