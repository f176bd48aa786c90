// Tests the choice of source ports for other hosts' UDP flows.
import { expect, test } from "bun:test";
import { FLOW_PORTS, withFlowPort } from "./flow-ports.ts";

const clock = { nowMs: () => 4.5 };

test("a flow gets each free port of the range once, and then the kernel's choice", () => {
  const used = new Set([61_005, 65_535]);
  const open = (port: number) => (used.has(port) ? "EADDRINUSE" : port);
  while (used.size < FLOW_PORTS.count) {
    const port = withFlowPort(clock, "10.0.0.1", open) as number;
    expect(port).toBeWithin(61_000, 65_536);
    used.add(port);
  }
  expect(withFlowPort(clock, "10.0.0.1", open)).toBe(0);
});

test("an error other than a used port ends the search", () => {
  const ports: number[] = [];
  const open = (port: number) => ports.push(port) && "EMFILE";
  expect([withFlowPort(clock, "10.0.0.2", open), ports.length]).toEqual(["EMFILE", 1]);
});
