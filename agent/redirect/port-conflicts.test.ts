import { expect, test } from "bun:test";
import type { Listening } from "../os/host/listening.ts";
import type { ProcessSelector } from "../policy/local-workload.ts";
import type { Snapshot } from "../policy/snapshot.ts";
import { withPortConflicts } from "./port-conflicts.ts";

const [SHOP, OTHER, ROOT] = [1001, 1002, 0];
const HOST = ["10.0.0.10", "10.0.0.20", "fd00::10"];

const snapshotOf = (selector: ProcessSelector, appAddress = "10.0.0.10", protocol = "http") =>
  ({
    host: { name: "b", identity: "", addresses: HOST },
    workloads: [{ selector, ports: [{ appAddress, appPort: 8090, protocol }] }],
  }) as unknown as Snapshot;

const at = (address: string, uid: number, unit?: string): Listening => ({
  ...{ isUdp: false, address, port: 8090, uid },
  cgroup:
    unit === undefined ? undefined : unit === "init" ? "/init.scope" : `/system.slice/${unit}`,
});

function seen(
  sockets: readonly Listening[],
  { selector = { is: "user", user: "shop" } as ProcessSelector, before = "", app = "" } = {},
) {
  const snapshot = snapshotOf(selector, app || undefined, sockets[0]?.isUdp ? "udp" : "http");
  const found = withPortConflicts(snapshot, {
    owners: { uidOf: () => SHOP },
    ...{ sockets, addresses: ["127.0.0.1", "::1", ...HOST] },
    before: new Set(before === "" ? [] : [before]),
  });
  const excluded = (found.host.portConflicts ?? []).map((conflict) => conflict.split(" ")[0]);
  return [found.workloads[0]?.ports[0]?.appAddress, ...excluded].join(" ");
}

test("another user's program at an address of its own is left alone, whether the app runs or not", () => {
  const other = at("10.0.0.20", OTHER);
  expect(seen([at("10.0.0.10", SHOP), other])).toBe("10.0.0.10 10.0.0.20");
  expect(seen([other])).toBe("10.0.0.10 10.0.0.20");
  expect(seen([at("10.0.0.10", SHOP), at("127.0.0.53", OTHER), at("::1", OTHER)])).toBe(
    "10.0.0.10 127.0.0.53 ::1",
  );
});

test("all that the app listens on is its own, and so is every address where nobody does", () => {
  expect(seen([])).toBe("10.0.0.10");
  expect(seen([at("*", SHOP)])).toBe("10.0.0.10");
  expect(seen([at("10.0.0.10", SHOP), at("10.0.0.20", SHOP)])).toBe("10.0.0.10");
  // UDP lets several users have one port; TCP does not.
  const datagrams = [at("0.0.0.0", SHOP), at("10.0.0.20", OTHER), at("fd00::10", OTHER)];
  expect(seen(datagrams.map((one) => ({ ...one, isUdp: true })))).toBe("10.0.0.10 fd00::10");
});

test("of two servers that root started, their units tell which is the app", () => {
  const app = at("10.0.0.10", ROOT, "nginx.service");
  expect(seen([app, at("10.0.0.20", ROOT, "apache2.service")])).toBe("10.0.0.10 10.0.0.20");
  expect(seen([app, at("10.0.0.20", ROOT, "nginx.service")])).toBe("10.0.0.10");
  expect(seen([app, at("10.0.0.20", ROOT, "init")])).toBe("10.0.0.10");
  expect(seen([at("10.0.0.10", ROOT), at("10.0.0.20", ROOT)])).toBe("10.0.0.10");
  expect(seen([at("10.0.0.10", SHOP), at("10.0.0.20", ROOT)])).toBe("10.0.0.10 10.0.0.20");
  expect(seen([at("10.0.0.20", ROOT, "apache2.service")])).toBe("10.0.0.10");
});

test("a workload by slice is told by cgroups, and one by group not at all", () => {
  const slice = { selector: { is: "slice", slice: "shop.slice" } as const };
  const app = { ...at("10.0.0.10", OTHER), cgroup: "/shop.slice/shop.service" };
  expect(seen([app, at("10.0.0.20", OTHER, "a.service")], slice)).toBe("10.0.0.10 10.0.0.20");
  expect(seen([app, { ...app, address: "10.0.0.20" }], slice)).toBe("10.0.0.10");
  expect(seen([app, at("10.0.0.20", OTHER)], slice)).toBe("10.0.0.10");
  const group = { selector: { is: "gid", gid: 7 } as const };
  expect(seen([app, at("10.0.0.20", SHOP, "a.service")], group)).toBe("10.0.0.10");
});

test("who restarts finds its address as it was, until the app is there", () => {
  const before = "10.0.0.20 8090";
  expect(seen([at("10.0.0.10", SHOP)], { before })).toBe("10.0.0.10 10.0.0.20");
  expect(seen([at("10.0.0.20", ROOT)], { before })).toBe("10.0.0.10 10.0.0.20");
  expect(seen([], { before })).toBe("10.0.0.10 10.0.0.20");
  expect(seen([at("*", SHOP)], { before })).toBe("10.0.0.10");
  expect(seen([at("0.0.0.0", ROOT)], { before })).toBe("10.0.0.10");
  expect(seen([at("10.0.0.20", SHOP)], { before })).toBe("10.0.0.20");
});

test("the app is called where it listens, which need not be the host's first address", () => {
  const there = at("10.0.0.20", SHOP);
  expect(seen([there])).toBe("10.0.0.20");
  expect(seen([there, at("10.0.0.10", OTHER)])).toBe("10.0.0.20 10.0.0.10");
  const before = "10.0.0.10 8090";
  expect(seen([at("10.0.0.10", OTHER)], { before })).toBe("10.0.0.20 10.0.0.10");
  // While the app is down, a program that listens in its place counts as the app, as everywhere.
  expect(seen([at("10.0.0.10", OTHER)])).toBe("10.0.0.10");
});

test("an app on loopback leaves the host's addresses to a program that is there", () => {
  const app = "127.0.0.1";
  const own = at("127.0.0.1", SHOP);
  expect(seen([own, at("10.0.0.10", ROOT)], { app })).toBe("127.0.0.1 10.0.0.10");
  expect(seen([own], { app })).toBe("127.0.0.1");
  // Any user could take the place in which the mesh serves the app.
  expect(seen([own, at("10.0.0.10", OTHER)], { app })).toBe("127.0.0.1");
  expect(seen([own, at("127.0.0.2", OTHER)], { app })).toBe("127.0.0.1 127.0.0.2");
});
