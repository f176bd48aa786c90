// Tests attestation without root: a directory stands for the cgroup hierarchies, and a table for the
// network namespaces. The full tier tests it against the kernel.
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { UnixPeer } from "#agent/os/unix/unix-peer.ts";
import type { ProcessSelector } from "#agent/policy/local-workload.ts";
import { snapshot, workload } from "#test/support/mesh/mesh-fixture.ts";
import { Attestor } from "./attestor.ts";

const PID = 77;
const UNSELECTED = "no Workload selects this process";
const UNREADABLE = "the cgroup of this process has changed or is unreadable";
let root: string;
beforeEach(() => {
  root = mkdtempSync(join(tmpdir(), "ironmesh-attestor-"));
});
afterEach(() => rmSync(root, { recursive: true }));

const peer = (facts: Partial<UnixPeer> = {}) =>
  ({ pid: PID, uid: 40_000, gid: 40_000, isAlive: true, ...facts }) as UnixPeer;

function writeCgroup(path: string, pid = PID, classId = 0): void {
  mkdirSync(join(root, path), { recursive: true });
  writeFileSync(join(root, path, "cgroup.procs"), `${pid}\n`);
  writeFileSync(join(root, path, "net_cls.classid"), `${classId}\n`);
}

function hostWith(selectors: Record<string, ProcessSelector>) {
  const state = {
    nowMs: 5_000,
    userUid: 40_001,
    addresses: ["172.17.0.2"],
    neighbours: ["172.17.0.9"],
    containers: [] as [name: string, address: string][],
    snapshot: snapshot("north", {
      workloads: Object.entries(selectors).map(([name, selector]) => workload(name, { selector })),
    }),
  };
  const attestor = new Attestor(
    {
      clock: { nowMs: () => state.nowMs, wallMs: () => 0 },
      owners: {
        uidOf: () => state.userUid,
        sliceOf: () => ({ is: "here", cgroup: 1 }),
        cgroupOf: (path) =>
          path === "classed" ? { is: "class", classId: 7 } : { is: "cgroup", path, inode: 1 },
        bridges: () => [],
      },
      containers: () => ({ containers: state.containers, isLive: true }),
    },
    { unified: join(root, "v2"), netCls: join(root, "v1"), freezer: undefined },
    {
      idOf: (fd) => fd,
      addressesOn: () => state.addresses.map((address) => ({ address, ranges: ["172.17.0.0/16"] })),
      neighboursOf: () => state.neighbours,
    },
  );
  const attest = (client = peer()): string => {
    const found = attestor.attest(client, state.snapshot);
    return found.ok ? found.value.name : found.error;
  };
  return { state, attestor, attest };
}

describe("a process in the host's network", () => {
  test("gets only the workload of its own uid or gid", () => {
    const { attest } = hostWith({
      web: { is: "uid", uid: 40_001 },
      db: { is: "gid", gid: 40_002 },
    });
    expect(attest(peer({ uid: 40_001 }))).toBe("web");
    expect(attest(peer({ gid: 40_002 }))).toBe("db");
    expect(attest(peer({ uid: 40_002, gid: 40_001 }))).toBe(UNSELECTED);
  });

  test("falls back to the workload of all others, unless it has exited or has the agent's user", () => {
    const { attest } = hostWith({ web: { is: "uid", uid: 40_001 }, rest: { is: "others" } });
    expect(attest()).toBe("rest");
    expect(attest(peer({ isAlive: false }))).toContain("has exited");
    expect(attest(peer({ uid: process.getuid?.() ?? 0 }))).toContain("the agent's user");
  });

  test.each([
    ["jobs/web", "web"],
    ["jobs/web/child", "web"],
    ["jobs/web2", UNSELECTED],
    ["shop.slice/shop-db.slice/db.service", "db"],
  ])("in the cgroup %s gets: %s", (path, expected) => {
    writeCgroup(`v2/${path}`);
    const { attest } = hostWith({
      web: { is: "cgroups", cgroups: ["jobs/web"] },
      db: { is: "slice", slice: "shop-db.slice" },
    });
    expect(attest()).toBe(expected);
  });

  test("is matched by its class in a hierarchy of version 1", () => {
    writeCgroup("v1/a", PID, 7);
    writeCgroup("v1/b", 78, 8);
    const { attest } = hostWith({ web: { is: "cgroups", cgroups: ["classed"] } });
    expect([attest(), attest(peer({ pid: 78 }))]).toEqual(["web", UNSELECTED]);
  });

  test("is denied after it left its cgroup, and gets no broader workload", () => {
    writeCgroup("v2/web");
    const { attest } = hostWith({
      web: { is: "cgroups", cgroups: ["web"] },
      rest: { is: "others" },
    });
    const client = peer();
    expect([attest(client), attest(client)]).toEqual(["web", "web"]);
    writeCgroup("v2/web", 177);
    writeCgroup("v2/other");
    expect([attest(client), attest(client)]).toEqual([UNREADABLE, UNREADABLE]);
  });
});

describe("a process in a container", () => {
  const NETWORKS = {
    web: { is: "network", network: "172.17.0.0/24" },
    db: { is: "network", network: "172.17.1.0/24" },
    foreign: { is: "network", network: "172.18.0.0/24" },
  } as const;

  test.each([
    [["172.17.1.2"], "db"],
    [["172.17.2.2", "172.17.1.2"], "db"],
    [["172.17.2.2"], UNSELECTED],
    [["172.18.0.2"], "no address on a container bridge"],
    [["172.17.0.2", "172.17.1.2"], "several Workloads"],
    [["172.17.0.9"], "another container"],
  ])("with the addresses %j gets: %s", (addresses, expected) => {
    const { state, attest } = hostWith(NETWORKS);
    state.addresses = [...addresses];
    expect(attest(peer({ namespaceFd: 5 }))).toContain(expected);
  });

  test("is denied until a runtime reports its name, if a Workload selects by name", () => {
    const { state, attest } = hostWith({ ...NETWORKS, cart: { is: "container", container: "c" } });
    state.containers = [["c", "172.17.0.3"]];
    expect(attest(peer({ namespaceFd: 5 }))).toContain("no container runtime has reported");
    state.containers = [["c", "172.17.0.2"]];
    expect(attest(peer({ namespaceFd: 5 }))).toBe("cart");
  });
});

test("a user's uid is cached for 100 ms, but never for a new client or snapshot", () => {
  const { state, attest } = hostWith({ web: { is: "user", user: "web" } });
  const client = peer({ uid: 40_001 });
  expect(attest(client)).toBe("web");
  state.userUid = 40_002;
  state.nowMs += 100;
  expect(attest(client)).toBe("web");
  state.nowMs++;
  expect(attest(client)).toBe(UNSELECTED);
  state.userUid = 40_003;
  expect(attest(peer({ uid: 40_002 }))).toBe(UNSELECTED);
  state.userUid = 40_001;
  state.snapshot = { ...state.snapshot };
  expect(attest(client)).toBe("web");
});

test("a range of subordinate uids is one tenant, except for a Workload's uid, and so is a container", () => {
  const { state, attestor } = hostWith({
    web: { is: "uid", uid: 70_000 },
    db: { is: "gid", gid: 1 },
  });
  const peers = [
    { uid: 65_535 },
    { uid: 65_536 },
    { uid: 70_001 },
    { uid: 70_000 },
    { namespaceFd: 5 },
  ];
  expect(peers.map((facts) => attestor.tenantOf(peer(facts), state.snapshot))).toEqual([
    "uid 65535",
    "uid range 1",
    "uid range 1",
    "uid 70000",
    "network 5",
  ]);
});
