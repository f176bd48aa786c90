import { expect, test } from "bun:test";
import { request } from "../../../test/support/policy/policy-calls.ts";
import { clientAddress } from "./client-address.ts";

const behind = (trustedProxies: number | undefined, forwarded?: string) =>
  clientAddress({
    caller: { identity: undefined, address: "10.0.0.9" },
    destination: { port: 80, address: "10.0.0.1", trustedProxies },
    request: request({ headers: forwarded === undefined ? {} : { "x-forwarded-for": forwarded } }),
  });

test("without trusted proxies nobody is believed", () => {
  expect(behind(undefined, "192.0.2.1")).toBe("10.0.0.9");
});

test("each trusted proxy vouches for one entry from the end; what a client wrote before is not looked at", () => {
  expect(behind(1, "192.0.2.1")).toBe("192.0.2.1");
  expect(behind(1, "127.0.0.1, 192.0.2.1")).toBe("192.0.2.1");
  expect(behind(2, "127.0.0.1, 192.0.2.1,10.0.0.8")).toBe("192.0.2.1");
});

test("who came past the proxies is where he connects from", () => {
  expect(behind(1)).toBe("10.0.0.9");
  expect(behind(2, "192.0.2.1")).toBe("10.0.0.9");
});

test("an entry may have a port, and one that is no address says nothing", () => {
  expect(behind(1, "192.0.2.1:4711")).toBe("192.0.2.1");
  expect(behind(1, "[2001:db8::1]:4711")).toBe("2001:db8::1");
  expect(behind(1, "[2001:db8::1]")).toBe("2001:db8::1");
  expect(behind(1, "2001:DB8:0::1")).toBe("2001:db8::1");
  for (const none of ["unknown", "", "192.0.2", "192.0.2.1:", "[::1", "192.0.2.1, ", "_hidden"])
    expect(behind(1, none)).toBe("10.0.0.9");
});
