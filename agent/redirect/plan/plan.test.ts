// Tests planning the redirect rules for iptables and nftables.
import { describe, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { readSlice, slicePath } from "#agent/os/host/slice.ts";
import { describePlan } from "#agent/redirect/backends/apply.ts";
import { type RedirectInput, refuseResolvers } from "./input.ts";
import { rangesOf } from "./parts.ts";
import { planRedirect } from "./plan.ts";

const INPUT: RedirectInput = {
  backend: "iptables",
  agentUid: 4_242,
  mode: "declared",
  workloads: [
    {
      name: "default/reviews",
      outboundPort: 14_481,
      owner: { is: "uid", uid: 1_234 },
      appPorts: [9_080, 9_081],
    },
    {
      name: "default/ratings",
      outboundPort: 14_482,
      owner: { is: "gid", gid: 1_300 },
      appPorts: [8_000],
    },
    {
      name: "default/batch",
      outboundPort: 14_483,
      owner: { is: "slice", slice: "mesh-batch.slice" },
      appPorts: [],
    },
  ],
  hostListenerPort: 15_001,
  inboundPort: 15_006,
  containerPort: 15_007,
  containerBridges: ["docker0"],
  meshPort: 15_008,
  dnsPort: 15_053,
  listenerRange: [14_481, 14_994],
  resolvers: ["10.0.0.53", "fd00::53"],
  vip4: "240.240.0.0/16",
  vip6: "2001:2::/48",
  endpoints: [
    ["10.1.1.1", 9_080],
    ["fd01::1", 9_080],
  ],
  hasIpv6: true,
  exclusions: { uids: [], cidrs: [], ports: [] },
  sshPorts: [22],
};
const ALL: Partial<RedirectInput> = {
  mode: "all",
  exclusions: { uids: [7], cidrs: ["192.168.0.0/16", "fe80::/10"], ports: [2_222, 2_223] },
};

const textOf = (changes: Partial<RedirectInput>): string => {
  const plan = planRedirect({ ...INPUT, ...changes });
  if (!plan.ok) throw new Error(JSON.stringify(plan.error));
  return describePlan(plan.value);
};
const refusals = (changes: Partial<RedirectInput>): string => {
  const plan = planRedirect({ ...INPUT, ...changes });
  return plan.ok ? "" : plan.error.map(({ path, reason }) => `${path}: ${reason}`).join("\n");
};

describe("the plan's text matches the golden file", () => {
  const golden: [string, Partial<RedirectInput>][] = [
    ["iptables-declared", {}],
    ["iptables-all", ALL],
    ["nft-declared", { backend: "nft" }],
    ["nft-all", { backend: "nft", ...ALL }],
    ["iptables-ipv4-no-dns", { hasIpv6: false, resolvers: [] }],
  ];
  for (const [name, changes] of golden) {
    test(name, async () => {
      const file = Bun.file(new URL(`../../../test/golden/redirect/${name}.txt`, import.meta.url));
      if (process.env["UPDATE_GOLDEN"] === "1") await Bun.write(file, textOf(changes));
      expect(textOf(changes)).toBe(await file.text());
    });
  }
});

test("every ipset that rules add to has a bucket per element, because it cannot grow", () => {
  const workloads = INPUT.workloads.map((workload) => ({ ...workload, udpPorts: [7_004] }));
  const text = textOf({ workloads });
  const names = new Set(text.match(/(?<=--add-set )\w+/g));
  expect(names).toContain("ironmesh_clients_ip");
  for (const name of names)
    expect(text.match(`create ${name} .*`)?.[0]).toMatch(/ hashsize (\d+) maxelem \1\b/);
});

test("no nft chain has a name that nft before 1.0 reserves", () => {
  expect(textOf({ backend: "nft" })).not.toMatch(/(chain|jump) (in|out) /);
});

test("the plan is independent of the order of workloads and ports", () => {
  const reversed = INPUT.workloads
    .toReversed()
    .map((workload) => ({ ...workload, appPorts: workload.appPorts.toReversed() }));
  expect(textOf({ workloads: reversed })).toBe(textOf({}));
});

test("more ports than a multiport match takes are split over rules", () => {
  const appPorts = Array.from({ length: 40 }, (_, i) => 9_000 + 2 * i);
  const workloads = [
    {
      name: "default/many",
      outboundPort: 14_481,
      owner: { is: "uid", uid: 1_234 } as const,
      appPorts,
    },
  ];
  const lines = textOf({ workloads })
    .split("\n")
    .filter((line) => line.includes("workloads of this host"));
  for (const line of lines)
    expect((/dports (\S+)/.exec(line)?.[1] ?? "").split(",").length).toBeLessThanOrEqual(15);
  const named = lines.flatMap((line) => (/dports (\S+)/.exec(line)?.[1] ?? "").split(","));
  expect(new Set(named)).toEqual(new Set(appPorts.map(String)));
});

test("ports become sorted ranges", () => {
  expect(rangesOf([3, 1, 2, 9, 3])).toEqual([
    [1, 3],
    [9, 9],
  ]);
});

test("a slice's path follows systemd's nesting", () => {
  const path = "mesh.slice/mesh-batch.slice/mesh-batch-night.slice";
  expect(slicePath("mesh-batch-night.slice")).toBe(path);
});

const workloads = (owner: RedirectInput["workloads"][number]["owner"]): Partial<RedirectInput> => ({
  workloads: INPUT.workloads.map((one) =>
    one.name === "default/reviews" ? { ...one, owner } : one,
  ),
});

test("a workload whose owner is not on this host gets no identity, but its ports are still redirected", () => {
  for (const backend of ["iptables", "nft"] as const) {
    const text = textOf({ backend, ...workloads(undefined) });
    expect(text).not.toContain("default/reviews");
    expect(text).not.toContain("14481 "); // No rule uses its listener port. The range of all listener ports stays.
    expect(text).toContain(backend === "nft" ? "9080-9081" : "9080:9081");
    expect(text).toContain("default/ratings is gid 1300");
  }
  expect(refusals(workloads(undefined))).toBe("");
});

test("a recreated slice gives its rule a new stamp, although the text is the same", () => {
  const [first, again, other] = [7, 7, 8].map((cgroup) =>
    textOf(workloads({ is: "slice", slice: "a.slice", cgroup })),
  );
  const bare = (text = ""): string => text.replaceAll(/ironmesh:[0-9a-f]{8}/g, "");
  expect(first).toBe(again as string);
  expect(first).not.toBe(other as string);
  expect(bare(first)).toBe(bare(other));
});

test("a slice is present or absent according to its cgroup directory", () => {
  const root = mkdtempSync(join(tmpdir(), "ironmesh-slice-"));
  expect(readSlice("a-b.slice", root)).toEqual({ is: "absent" });
  mkdirSync(join(root, "a.slice/a-b.slice"), { recursive: true });
  expect(readSlice("a-b.slice", root)).toEqual({ is: "here", cgroup: expect.any(Number) });
  rmSync(root, { recursive: true });
});

test("resolvers that cannot be captured are rejected before a socket is opened", () => {
  expect(refuseResolvers(["10.0.0.53", "fe80::1%eth0"])).toContain("fe80::1%eth0");
  expect(refuseResolvers(["10.0.0.53", "127.0.0.53", "fd00::53"])).toBeUndefined();
});

describe("an impossible plan is rejected with a reason", () => {
  const workload = (changes: object) => ({
    workloads: [
      {
        name: "default/w",
        outboundPort: 14_481,
        owner: { is: "uid", uid: 1_234 } as const,
        appPorts: [80],
        ...changes,
      },
    ],
  });
  const cases: [string, Partial<RedirectInput>, string][] = [
    ["an agent that is root", { agentUid: 0 }, "run it as a dedicated user"],
    ["a link-local resolver", { resolvers: ["fe80::1%eth0"] }, "zone"],
    [
      "a workload with the agent's uid",
      workload({ owner: { is: "uid", uid: 4_242 } }),
      "never redirected",
    ],
    [
      "two workloads of one user",
      {
        workloads: [
          ...INPUT.workloads,
          {
            name: "default/twin",
            outboundPort: 14_490,
            owner: { is: "uid", uid: 1_234 },
            appPorts: [],
          },
        ],
      },
      "default/twin and default/reviews",
    ],
    [
      "two workloads with one listener port",
      {
        workloads: [
          ...INPUT.workloads,
          {
            name: "default/twin",
            outboundPort: 14_481,
            owner: { is: "uid", uid: 9 },
            appPorts: [],
          },
        ],
      },
      "port of its own",
    ],
    ["an app on an agent port", workload({ appPorts: [15_008] }), "agent's own ports"],
    ["an app on the SSH session's port", workload({ appPorts: [22] }), "SSH session"],
    ["an invalid slice name", workload({ owner: { is: "slice", slice: "../x" } }), "not a slice"],
    ["text in a name that would end a comment", workload({ name: 'x" -j ACCEPT' }), "name"],
    [
      "an endpoint with an invalid address",
      { endpoints: [["10.0.0.1 }", 80]] },
      "not a valid endpoint",
    ],
    [
      "an invalid CIDR block",
      { ...ALL, exclusions: { uids: [], cidrs: ["10.0.0.0/33"], ports: [] } },
      "not an address range",
    ],
    [
      "exclusions in mode declared",
      { exclusions: { uids: [1], cidrs: [], ports: [] } },
      "only in mode `all`",
    ],
  ];
  for (const [name, changes, reason] of cases) {
    test(name, () => expect(refusals(changes)).toContain(reason));
  }
});
