// Tests which calls at a gateway a policy with targetRefs applies to.
import { expect, test } from "bun:test";
import { isInScope } from "./policy-scope.ts";

const listener = { port: 443, hosts: ["*.test", "a.b.test"], others: ["*.b.test"], gateways: [] };

test.each([
  [{ port: 443 }, "a.test", true],
  [{ port: 443 }, "a.b.test", true],
  [{ port: 443 }, "c.b.test", false],
  [{ port: 444 }, "a.test", false],
  [{ port: 443, isUdp: true }, "a.test", false],
] as const)("a listener's policy applies at %j to %s: %p", (port, host, applies) => {
  expect(isInScope({ ports: [], clients: [listener] }, port, host)).toBe(applies);
});
