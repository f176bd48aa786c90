// Tests deriving the client address from x-forwarded-for and trusted proxies.
import { expect, test } from "bun:test";
import { request } from "#test/support/policy/policy-calls.ts";
import { clientAddress } from "./client-address.ts";

const behind = (trustedProxies: number | undefined, forwarded?: string) =>
  clientAddress({
    caller: { identity: undefined, address: "10.0.0.9" },
    destination: { port: 80, address: "10.0.0.1", trustedProxies },
    request: request({ headers: forwarded === undefined ? {} : { "x-forwarded-for": forwarded } }),
  });

test("x-forwarded-for is ignored without trusted proxies", () => {
  expect(behind(undefined, "192.0.2.1")).toBe("10.0.0.9");
});

test("each trusted proxy accounts for one entry from the end, and earlier entries are ignored", () => {
  expect(behind(1, "192.0.2.1")).toBe("192.0.2.1");
  expect(behind(1, "127.0.0.1, 192.0.2.1")).toBe("192.0.2.1");
  expect(behind(2, "127.0.0.1, 192.0.2.1,10.0.0.8")).toBe("192.0.2.1");
});

test("a client that bypassed the proxies has its connection's address", () => {
  expect(behind(1)).toBe("10.0.0.9");
  expect(behind(2, "192.0.2.1")).toBe("10.0.0.9");
});

test("an entry may have a port, and an invalid entry is ignored", () => {
  expect(behind(1, "192.0.2.1:4711")).toBe("192.0.2.1");
  expect(behind(1, "[2001:db8::1]:4711")).toBe("2001:db8::1");
  expect(behind(1, "[2001:db8::1]")).toBe("2001:db8::1");
  expect(behind(1, "2001:DB8:0::1")).toBe("2001:db8::1");
  for (const none of ["unknown", "", "192.0.2", "192.0.2.1:", "[::1", "192.0.2.1, ", "_hidden"])
    expect(behind(1, none)).toBe("10.0.0.9");
});
