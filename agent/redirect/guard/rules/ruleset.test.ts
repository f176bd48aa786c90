// Tests the nft commands that create and update the guard table.
import { expect, test } from "bun:test";
import { baseIn } from "#agent/io/nft-listing.ts";
import { nftText } from "#agent/redirect/backends/nft.ts";
import { COMMAND_BYTES_MAX, guardCommands } from "#agent/redirect/guard/commands.ts";
import type { AddressPort } from "#agent/redirect/plan/input.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import type { GuardForm } from "./chain.ts";
import { guardChains } from "./ruleset.ts";

const planOf = (endpoints: readonly AddressPort[], tcpPorts: readonly number[]): RedirectPlan => ({
  backend: "nft",
  variant: "default",
  families: ["ip", "ip6"],
  chains: [],
  endpoints,
  resolvers: ["10.0.0.53"],
  routes: [],
  marks: [],
  loopbackUdpPorts: [],
  open: [],
  guard: {
    agentUid: 4_294_967_294,
    tcpPorts,
    udpPorts: tcpPorts,
    openPorts: [],
    listenerPorts: [
      [15_001, 15_001],
      [14_481, 14_994],
      [15_006, 15_006],
    ],
    containerPort: 15_007,
    dnsPort: 15_053,
    broadcastPorts: [],
    strictUdpPorts: [],
    unpublishedUdpPorts: [],
    keepsForeignMarks: false,
    tproxyPorts: [],
    containerBridges: [],
    hasBridges: true,
    defaultDeny: { tcp: [], udp: [], listeners: [] },
    hasUdp: true,
    vip4: "240.240.0.0/16",
    vip6: "2001:2::/48",
    portConflicts: [["10.0.0.20", 8080]],
  },
});
const many = Array.from(
  { length: 3_000 },
  (_, i): AddressPort => [`2001:db8:aaaa:bbbb:cccc:dddd:eeee:${i.toString(16)}`, 65_000, "tcp"],
);

test.each(["owned", "copy", "plain"] as const)(
  "the %s guard matches its golden file",
  async (form) => {
    const text = guardChains(planOf([], [8080]), form)
      .flatMap(({ name, hook, rules }) => [
        `chain ${name} ${hook}`.trim(),
        ...rules.map((rule) => `  ${rule.replace(/ comment "[^"]*"$/, "")}`),
      ])
      .join("\n");
    const file = Bun.file(
      new URL(`../../../../test/golden/redirect/guard-${form}.txt`, import.meta.url),
    );
    if (process.env["UPDATE_GOLDEN"] === "1") await Bun.write(file, `${text}\n`);
    expect(`${text}\n`).toBe(await file.text());
  },
);

test("every command fits in one pipe write, for any number of ports and endpoints", () => {
  const ports = Array.from({ length: 1_500 }, (_, i) => 20_000 + i);
  for (const form of ["owned", "copy", "plain"] as GuardForm[]) {
    const commands = guardCommands(planOf(many, ports), form, undefined);
    for (const [i, command] of commands.entries()) {
      if (i > 0) expect(command.length).toBeLessThan(COMMAND_BYTES_MAX);
      expect(command).not.toContain("\n");
    }
    const text = commands.join(" ");
    const elements = new Set(text.match(/2001:\S+ \. tcp \. 65000/g));
    expect(many.every(([address]) => elements.has(`${address} . tcp . 65000`))).toBe(true);
    expect(ports.every((port) => text.includes(` ${port}`))).toBe(true);
    expect(text).not.toMatch(/\b(\d+)-\1\b/); // nft before 1.0 rejects a range of one port.
  }
});

test("a difference only in set elements is repaired without replacing the table", () => {
  const plan = planOf([["10.0.0.1", 80]], [8080, 9090]);
  const skeleton = guardCommands(plan, "owned", undefined).join(" ");
  const chains = new Map<string, string[]>();
  for (const [, chain = "", rules = ""] of skeleton.matchAll(/chain (\w+) \{ (.*?"); \}/g))
    chains.set(
      chain,
      [...rules.matchAll(/ironmesh:(\w{8})/g)].map(([, stamp = ""]) => stamp),
    );
  const sets = new Map([
    ["tcp_ports", new Set(["8080", "22"])],
    ["udp_ports", new Set(["8080", "9090"])],
    ["endpoints_ip", new Set(["10.0.0.1 . tcp . 80"])],
    ["conflicts_ip", new Set(["10.0.0.20 . tcp . 8080"])],
  ]);
  const bases = new Map(guardChains(plan, "owned").map(({ name, hook }) => [name, baseIn(hook)]));
  const view = { isDormant: false, bases, chains, sets };
  expect(guardCommands(plan, "owned", view)).toEqual([
    "add element inet ironmesh_guard tcp_ports { 9090 }",
    "delete element inet ironmesh_guard tcp_ports { 22 }",
  ]);
  const isReplaced = (hook: string, isDormant = false): boolean | undefined => {
    const changed = { ...view, isDormant, bases: new Map(bases).set("hook_in", baseIn(hook)) };
    return guardCommands(plan, "owned", changed)[0]?.startsWith("delete table");
  };
  expect(isReplaced("type filter hook input priority -309;")).toBe(false);
  expect(isReplaced("type filter hook input priority raw - 9; policy accept;")).toBe(false);
  expect(isReplaced("type filter hook input priority -309; policy accept;", true)).toBe(true);
  expect(isReplaced("type filter hook input priority 0; policy accept;")).toBe(true);
  // A foreign rule, or one of another version, causes the whole table to be replaced.
  chains.get("hook_in")?.push("foreign");
  expect(guardCommands(plan, "owned", view)[0]).toStartWith(
    "delete table inet ironmesh_guard; table inet ironmesh_guard { flags owner; ",
  );
});

test("the guard's caller sets are as large as the redirect's, so no reply leaves in plaintext", () => {
  const plan = planOf([], [8080]);
  const sizes = (text: string): readonly string[] =>
    [...text.matchAll(/set clients_\w+ \{[^}]*size (\d+)/g)].map(([, size = ""]) => size);
  expect(sizes(guardCommands(plan, "owned", undefined).join())).toEqual(sizes(nftText(plan)));
});

test("a recreated guard keeps containers' addresses closed", () => {
  const sets = new Map([["closed_containers_ip", new Set(["10.0.0.3-10.0.0.4"])]]);
  const outdated = { isDormant: false, bases: new Map(), chains: new Map(), sets };
  expect(guardCommands(planOf([], []), "owned", outdated)).toContain(
    "add element inet ironmesh_guard closed_containers_ip { 10.0.0.3-10.0.0.4 }",
  );
});
