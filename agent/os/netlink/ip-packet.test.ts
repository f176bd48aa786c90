// Tests the parser of queued packets.
import { expect, test } from "bun:test";
import { readIpPacket } from "./ip-packet.ts";

/** From port 40000 to port 80, up to the flags of a SYN. */
const TCP = "9c40 0050 00000001 00000000 a0 02";
const IPV4 = "4500003c 00004000 4006 0000 0a000001 0a000002";
const IPV4_WITH_OPTIONS = "4600003c 00004000 4006 0000 0a000001 0a000002 01010101";
const IPV6 = `60000000 0028 06 40 fd00${"0".repeat(27)}1 fd00${"0".repeat(27)}2`;

test.each([
  [IPV4, "10.0.0.1", "10.0.0.2"],
  [IPV4_WITH_OPTIONS, "10.0.0.1", "10.0.0.2"],
  [IPV6, "fd00::1", "fd00::2"],
])("a SYN behind the header %s is parsed only if it is whole", (header, from, to) => {
  const bytes = Buffer.from(`ffffff ${header} ${TCP}`.replaceAll(" ", ""), "hex");
  expect(readIpPacket(bytes, 3, bytes.length)).toEqual({
    from: { address: from, port: 40_000 },
    to: { address: to, port: 80 },
    isFirst: true,
  });
  for (let end = 3; end < bytes.length; end++) expect(readIpPacket(bytes, 3, end)).toBeUndefined();
});
