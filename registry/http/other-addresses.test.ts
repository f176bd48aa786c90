// Tests how the server learns a host's secondary addresses.
import { expect, test } from "bun:test";
import { otherAddresses } from "./other-addresses.ts";

const host = { addresses: ["10.0.0.1", "fd00::1"], areAddressesPinned: false };
const from = (remoteAddress: string | undefined, own: readonly string[], isHere = false) =>
  otherAddresses(host, ["10.0.0.1", "fd00::1", ...own], { remoteAddress, isHere });

test("an address that a host connects from is added if the host also lists it as its own", () => {
  expect(from("10.0.9.1", ["10.0.9.1"])).toEqual(["fd00::1", "10.0.9.1"]);
  expect(from("10.0.0.1", ["10.0.9.1"])).toEqual(["fd00::1"]);
  // An address after NAT belongs to a router, and other hosts share it.
  expect(from("192.0.2.1", ["10.0.9.1"])).toEqual(["fd00::1"]);
  // On the server's own machine every local address works, including those of container bridges.
  expect(from("172.17.0.1", ["172.17.0.1"], true)).toEqual(["fd00::1"]);
  for (const useless of ["127.0.0.2", "fe80::1", "240.240.0.1", "::ffff:10.0.9.1"])
    expect(from(useless, [useless])).toEqual(["fd00::1"]);
});

test("an address that the host no longer has is dropped, unless an operator pinned it", () => {
  const now = { remoteAddress: "10.0.0.1", isHere: false };
  expect(otherAddresses(host, ["10.0.0.1"], now)).toEqual([]);
  expect(otherAddresses({ ...host, areAddressesPinned: true }, ["10.0.0.1"], now)).toEqual([
    "fd00::1",
  ]);
});

test("a host has at most seven secondary addresses", () => {
  const addresses = Array.from({ length: 8 }, (_, i) => `10.0.0.${i}`);
  const own = [...addresses, "10.0.9.1"];
  const now = { remoteAddress: "10.0.9.1", isHere: false };
  expect(otherAddresses({ ...host, addresses }, own, now)).toEqual(addresses.slice(1));
});
