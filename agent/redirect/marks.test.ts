import { expect, test } from "bun:test";
import { GOSSIP_PORT, isAgentPort } from "#agent/api/schema/constants.ts";
import * as marks from "#agent/os/sys/marks.ts";

const ofListeners = Array.from({ length: GOSSIP_PORT }, (_, port) => port)
  .filter(isAgentPort)
  .map(marks.udpMark);
const named = Object.entries(marks).flatMap(([name, value]) =>
  /_(MARK|BIT)$/.test(name) ? [Number(value)] : [],
);
const all = [...named, ...ofListeners];

test.each([
  ["AWS VPC CNI", 0x80],
  ["Cilium", 0xf00],
  ["portmap", 0x2000],
  ["kube-proxy", 0xc000],
  ["Tailscale", 0xff_0000],
])("no mark has a bit of %s", (_, bits) => {
  expect(all.filter((mark) => (mark & bits) !== 0)).toEqual([]);
});

test("all marks differ, and each mask matches only its own", () => {
  expect(new Set(all).size).toBe(all.length);
  const matching = (mask: number, value: number) => all.filter((mark) => (mark & mask) === value);
  expect(matching(marks.UDP_MASK, marks.UDP_MARK)).toEqual([marks.UDP_MARK, ...ofListeners]);
  expect(matching(marks.PUBLISHED_MASK, marks.PUBLISHED_MARK)).toHaveLength(2);
});
