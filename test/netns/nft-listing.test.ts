// Tests the parser of nft's listings against the real nft.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { type ListedTable, parseListing } from "#agent/io/nft-listing.ts";
import { readTable } from "#agent/redirect/backends/nft-kernel.ts";
import { canRun, eventually, Lab } from "./support/lab.ts";

const PORTS = Array.from({ length: 40 }, (_, nth) => `${nth + 1}`);
const table = (name: string, flags: string): string =>
  [
    `table inet ${name} { ${flags}`,
    `set ports { type inet_service; elements = { ${PORTS.join(", ")} }; };`,
    'set bridges { type ifname; elements = { "bridge", "a,b}" }; };',
    "set none { type ipv4_addr; };",
    "set seen { type ipv6_addr . inet_proto . inet_service; flags timeout; counter;",
    "elements = { fd00::1 . udp . 53 counter packets 7 bytes 9 timeout 1h, ::2 . tcp . 80 }; };",
    "map ways { type inet_service : verdict; elements = { 1 : drop }; };",
    "counter refused { };",
    'chain plain { comment "of the chain"; };',
    "chain out { type filter hook output priority -150; policy accept;",
    'tcp dport 1 jump { tcp sport 2 accept; tcp sport 3 drop; } comment "ironmesh:0000000a why";',
    "ip saddr . tcp dport { 10.0.0.1 . 1, 10.0.0.2 . 2, 10.0.0.3 . 3 } jump plain;",
    'tcp dport 2 counter comment "ironmesh:0000000b }"; }; }',
  ].join(" ");

describe.skipIf(!canRun("nft's listings"))("nft's listings", () => {
  let lab: Lab;
  let text: string;
  let listed: ListedTable | undefined;
  beforeAll(async () => {
    lab = await Lab.up();
    expect((await lab.runner.run(["nft", table("mine", "")])).stderr).toBe("");
    text = (await lab.runner.run(["nft", "-y", "list", "ruleset"])).stdout;
    const parsed = parseListing(text);
    listed = parsed.ok ? parsed.value[0] : undefined;
  });
  afterAll(() => lab.down());

  test("set elements are parsed without quotes, timeouts and line breaks", () => {
    const keys = (set: string) => listed?.sets.get(set)?.map(({ key }) => key.join());
    expect(keys("ports")).toEqual(PORTS);
    expect(keys("bridges")?.sort()).toEqual(["a,b}", "bridge"]);
    expect(keys("none")).toEqual([]);
    expect(listed?.sets.get("seen")?.toSorted((a, b) => a.packets - b.packets)).toEqual([
      { key: ["::2", "tcp", "80"], packets: 0 },
      { key: ["fd00::1", "udp", "53"], packets: 7 },
    ]);
  });

  test("a multi-line rule counts as one rule, and a chain's comment is not a rule", async () => {
    const base = { type: "filter", hook: "output", priority: -150, policy: "accept" };
    expect(listed?.chains.map((chain) => chain.base)).toEqual([undefined, base]);
    const view = await readTable(lab.runner, "inet mine");
    expect(view.ok && [...(view.value?.chains ?? [])]).toEqual([
      ["plain", []],
      ["out", ["0000000a", "foreign", "0000000b"]],
    ]);
  });

  test("a listing that is truncated anywhere inside a table is rejected", () => {
    for (let end = "table ".length; end < text.lastIndexOf("}"); end++)
      expect(parseListing(text.slice(0, end)).ok).toBe(false);
  });

  test("a comment with a line break and a brace does not end its table", async () => {
    const rules = 'accept comment "one\n}\ntwo"; drop comment "ironmesh:0000000c why";';
    const created = await lab.runner.run(["nft", `table inet lines { chain c { ${rules} }; }`]);
    expect(created.stderr).toBe("");
    const view = await readTable(lab.runner, "inet lines");
    expect(view.ok && view.value?.chains.get("c")).toEqual(["foreign", "0000000c"]);
  });

  test("a table that a process owns is read like any other", async () => {
    const owner = lab.runner.feed(["nft", "-i"]);
    owner.write(table("held", "flags owner;"));
    const list = ["nft", "list", "table", "inet", "held"];
    await eventually(async () => (await lab.runner.run(list)).code === 0, 5_000);
    const wanted = await readTable(lab.runner, "inet mine");
    expect(await readTable(lab.runner, "inet held")).toEqual(wanted);
    await owner.end();
  });
});
