// Tests which resolved addresses the agent refuses to dial.
import { expect, test } from "bun:test";
import { unusableAddress } from "./unusable-address.ts";

test("addresses of other hosts are usable", () => {
  for (const address of ["10.0.0.2", "169.254.169.254", "192.0.2.1", "2001:db8::2", "fd00::1"])
    expect([address, unusableAddress(address)]).toEqual([address, undefined]);
});

test("loopback, virtual and invalid addresses are unusable, each with its reason", () => {
  const not = {
    loopback: ["127.0.0.1", "127.9.9.9"],
    "loopback, or IPv4 within IPv6": [
      "::1",
      "::",
      "::ffff:127.0.0.1",
      "::10.0.0.1",
      "0:0:0:0:0:0:0:1",
    ],
    "no host": ["0.0.0.0"],
    multicast: ["224.0.0.1", "239.1.2.3", "ff02::1"],
    "reserved, or a virtual address of a mesh": ["240.240.0.7", "255.255.255.255"],
    "a virtual address of a mesh": ["2001:2::7", "2001:0002:0:0::7"],
    "link-local, without its interface": ["fe80::1", "febf::1"],
    "no address": ["", "db.example", "10.1", "fe80::1%eth0"],
  };
  for (const [reason, addresses] of Object.entries(not))
    for (const address of addresses)
      expect([address, unusableAddress(address)]).toEqual([address, reason]);
});
