// Tests that a selector keeps the order in which a packet enters the chains.
import { expect, test } from "bun:test";
import { tcp, udp } from "./parts.ts";
import type { Chain, ChainName, Match } from "./rules.ts";
import { withSelectors } from "./selectors.ts";

const chain = (name: ChainName, match: Match, more: Partial<Chain> = {}): Chain => ({
  name,
  table: "mangle",
  entry: { hook: "output", matches: [match] },
  rules: [],
  ...more,
});
/** The entered chains in the kernel's order, each with the chains that it calls. */
const entered = (backend: "iptables" | "nft", ...chains: Chain[]): string[] =>
  withSelectors({ backend }, chains)
    .filter(({ entry }) => entry !== undefined)
    .map(({ name, rules }) =>
      [name, ...rules.map(({ verdict }) => (verdict.is === "call" ? verdict.chain : ""))].join(" "),
    )
    .reverse();

test("a selector passes over a chain for TCP, but not over one that datagrams can enter", () => {
  const chains = [
    chain("published_reply", udp),
    chain("app_save_mark", { is: "marked", mark: 8 }),
    chain("dns", udp),
    chain("nfqueue_out", tcp),
    chain("udp_out", udp),
  ];
  expect(entered("iptables", ...chains)).toEqual([
    "if_udp_output udp_out dns",
    "nfqueue_out",
    "app_save_mark",
    "published_reply",
  ]);
});

test("nft's early and late chains share no selector", () => {
  const chains = [chain("dns", udp), chain("udp_out", udp, { isLate: true })];
  expect(entered("nft", ...chains)).toEqual(["udp_out", "dns"]);
  expect(entered("iptables", ...chains)).toEqual(["if_udp_output udp_out dns"]);
});

test("a chain for unmarked packets stays outside the selector for marks", () => {
  const raw = (name: ChainName, mark: number): Chain =>
    chain(name, { is: "marked", mark, mask: 8 }, { table: "raw" });
  expect(
    entered("nft", raw("published_zone", 0), raw("app_zone", 8), raw("connect_probe", 8)),
  ).toEqual(["if_mark_output connect_probe app_zone", "published_zone"]);
});
