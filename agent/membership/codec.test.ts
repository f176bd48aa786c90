// Tests the wire format of gossip packets.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { STATUSES } from "./claim.ts";
import {
  claimBytes,
  decodePacket,
  encodePacket,
  type GossipPacket,
  isMemberName,
  type Message,
  NAME_BYTES_MAX,
  packetBytes,
} from "./codec.ts";

const letters = "abcXYZ019._-";
const name = fc
  .array(fc.constantFrom(...letters), { minLength: 1, maxLength: NAME_BYTES_MAX })
  .map((all) => all.join(""));
const nonce = fc.integer({ min: 0, max: 2 ** 48 - 1 });
const claim = fc.record({
  name,
  status: fc.constantFrom(...STATUSES),
  incarnation: fc.integer({ min: 0, max: 2 ** 32 - 1 }),
  by: name,
});
const message: fc.Arbitrary<Message> = fc.oneof(
  fc.record({
    is: fc.constantFrom("ping" as const, "ping_req" as const, "relayed" as const),
    nonce,
    from: name,
    to: name,
  }),
  fc.record({ is: fc.constant("no_response" as const), nonce, from: name, to: name }),
  fc.record({
    is: fc.constant("ack" as const),
    nonce,
    from: name,
    isLeaving: fc.boolean(),
    wallSeconds: fc.integer({ min: 0, max: 2 ** 32 - 1 }),
  }),
  fc.record({ is: fc.constantFrom("gossip" as const, "exchange" as const), from: name }),
);
const packet: fc.Arbitrary<GossipPacket> = fc.record({
  message,
  claims: fc.array(claim, { maxLength: 20 }),
});

test("a packet round-trips and has the predicted size", () => {
  fc.assert(
    fc.property(packet, (given) => {
      const bytes = encodePacket(given);
      const sizes = given.claims.map(claimBytes);
      expect(bytes.length).toBe(sizes.reduce((a, b) => a + b, packetBytes(given.message)));
      expect(decodePacket(bytes)).toEqual(given);
    }),
  );
});

test("a truncated packet or one with trailing bytes is rejected", () => {
  fc.assert(
    fc.property(packet, (given) => {
      const bytes = encodePacket(given);
      for (let end = 0; end < bytes.length; end++)
        expect(decodePacket(bytes.subarray(0, end))).toBeUndefined();
      expect(decodePacket(Uint8Array.of(...bytes, 0))).toBeUndefined();
    }),
    { numRuns: 30 },
  );
});

test("garbage never throws, and any packet parsed from it encodes to the same bytes", () => {
  fc.assert(
    fc.property(fc.uint8Array({ maxLength: 200 }), (bytes) => {
      const read = decodePacket(bytes);
      if (read !== undefined) expect(encodePacket(read)).toEqual(bytes);
    }),
    { numRuns: 2_000 },
  );
});

test("a flipped bit gives another packet or none, never an exception", () => {
  fc.assert(
    fc.property(packet, fc.nat(), (given, at) => {
      const bytes = encodePacket(given);
      const bit = at % (bytes.length * 8);
      bytes[bit >> 3] = (bytes[bit >> 3] as number) ^ (1 << (bit & 7));
      expect(decodePacket(bytes)).not.toEqual(given);
    }),
  );
});

test("member names have at most 128 letters, digits, dots, dashes and underscores", () => {
  expect(isMemberName("vm-1.rack_2")).toBe(true);
  for (const bad of ["", "a b", "a/b", "ä", "a\n", "x".repeat(129)])
    expect(isMemberName(bad)).toBe(false);
});
