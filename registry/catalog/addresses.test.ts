// Tests which addresses can be endpoints for other hosts.
import { expect, test } from "bun:test";
import { advertisableAddress } from "./addresses.ts";

test("loopback, unspecified, link-local, multicast, virtual and malformed addresses are excluded", () => {
  for (const text of [
    "127.0.0.1",
    "127.9.9.9",
    "::1",
    "::ffff:127.0.0.1",
    "0.0.0.0",
    "::",
    "169.254.1.1",
    "fe80::1",
    "fe80::1%eth0",
    "224.0.0.1",
    "240.240.0.1",
    "2001:2::5",
    "web.example.com",
    "10.1",
    "",
  ])
    expect([text, advertisableAddress(text)]).toEqual([text, undefined]);
});

test("an address is converted to its canonical form", () => {
  expect(advertisableAddress("10.0.0.1")).toBe("10.0.0.1");
  expect(advertisableAddress("FD00:0:0::0001")).toBe("fd00::1");
  expect(advertisableAddress("::ffff:10.0.0.1")).toBe("10.0.0.1");
});
