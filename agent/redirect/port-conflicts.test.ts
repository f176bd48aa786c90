// Tests deciding which addresses of a port belong to the app, and which to other programs.
import { expect, test } from "bun:test";
import type { Listening } from "#agent/os/host/listening.ts";
import type { ProcessSelector } from "#agent/policy/local-workload.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { withPortConflicts } from "./port-conflicts.ts";

const [SHOP, OTHER, ROOT] = [1001, 1002, 0];
const HOST = ["10.0.0.10", "10.0.0.20", "fd00::10"];

const snapshotOf = (selector: ProcessSelector, appAddress = "10.0.0.10", protocol = "http") =>
  ({
    host: { name: "b", identity: "", addresses: HOST },
    workloads: [{ selector, ports: [{ appAddress, appPort: 8090, protocol }] }],
  }) as unknown as Snapshot;

const at = (address: string, uid: number, unit?: string): Listening => ({
  isUdp: false,
  address,
  port: 8090,
  uid,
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
    sockets,
    addresses: ["127.0.0.1", "::1", ...HOST],
    before: new Set(before === "" ? [] : [before]),
  });
  const excluded = (found.host.portConflicts ?? []).map((conflict) => conflict.split(" ")[0]);
  return [found.workloads[0]?.ports[0]?.appAddress, ...excluded].join(" ");
}

test("another user's program on its own address is excluded, whether or not the app runs", () => {
  const other = at("10.0.0.20", OTHER);
  expect(seen([at("10.0.0.10", SHOP), other])).toBe("10.0.0.10 10.0.0.20");
  expect(seen([other])).toBe("10.0.0.10 10.0.0.20");
  expect(seen([at("10.0.0.10", SHOP), at("127.0.0.53", OTHER), at("::1", OTHER)])).toBe(
    "10.0.0.10 127.0.0.53 ::1",
  );
});

test("the app owns every address on which it or no program listens", () => {
  expect(seen([])).toBe("10.0.0.10");
  expect(seen([at("*", SHOP)])).toBe("10.0.0.10");
  expect(seen([at("10.0.0.10", SHOP), at("10.0.0.20", SHOP)])).toBe("10.0.0.10");
  // UDP lets several users bind one port. TCP does not.
  const datagrams = [at("0.0.0.0", SHOP), at("10.0.0.20", OTHER), at("fd00::10", OTHER)];
  expect(seen(datagrams.map((one) => ({ ...one, isUdp: true })))).toBe("10.0.0.10 fd00::10");
});

test("two servers started by root are distinguished by their units", () => {
  const app = at("10.0.0.10", ROOT, "nginx.service");
  expect(seen([app, at("10.0.0.20", ROOT, "apache2.service")])).toBe("10.0.0.10 10.0.0.20");
  expect(seen([app, at("10.0.0.20", ROOT, "nginx.service")])).toBe("10.0.0.10");
  expect(seen([app, at("10.0.0.20", ROOT, "init")])).toBe("10.0.0.10");
  expect(seen([at("10.0.0.10", ROOT), at("10.0.0.20", ROOT)])).toBe("10.0.0.10");
  expect(seen([at("10.0.0.10", SHOP), at("10.0.0.20", ROOT)])).toBe("10.0.0.10 10.0.0.20");
  expect(seen([at("10.0.0.20", ROOT, "apache2.service")])).toBe("10.0.0.10");
});

test("a workload selected by slice is identified by cgroup, and one selected by group gets no exclusions", () => {
  const slice = { selector: { is: "slice", slice: "shop.slice" } as const };
  const app = { ...at("10.0.0.10", OTHER), cgroup: "/shop.slice/shop.service" };
  expect(seen([app, at("10.0.0.20", OTHER, "a.service")], slice)).toBe("10.0.0.10 10.0.0.20");
  expect(seen([app, { ...app, address: "10.0.0.20" }], slice)).toBe("10.0.0.10");
  expect(seen([app, at("10.0.0.20", OTHER)], slice)).toBe("10.0.0.10");
  const group = { selector: { is: "gid", gid: 7 } as const };
  expect(seen([app, at("10.0.0.20", SHOP, "a.service")], group)).toBe("10.0.0.10");
});

test("an exclusion survives the other program's restart, until the app listens on that address", () => {
  const before = "10.0.0.20 8090";
  expect(seen([at("10.0.0.10", SHOP)], { before })).toBe("10.0.0.10 10.0.0.20");
  expect(seen([at("10.0.0.20", ROOT)], { before })).toBe("10.0.0.10 10.0.0.20");
  expect(seen([], { before })).toBe("10.0.0.10 10.0.0.20");
  expect(seen([at("*", SHOP)], { before })).toBe("10.0.0.10");
  expect(seen([at("0.0.0.0", ROOT)], { before })).toBe("10.0.0.10");
  expect(seen([at("10.0.0.20", SHOP)], { before })).toBe("10.0.0.20");
});

test("the app is dialled where it listens, which need not be the host's first address", () => {
  const there = at("10.0.0.20", SHOP);
  expect(seen([there])).toBe("10.0.0.20");
  expect(seen([there, at("10.0.0.10", OTHER)])).toBe("10.0.0.20 10.0.0.10");
  const before = "10.0.0.10 8090";
  expect(seen([at("10.0.0.10", OTHER)], { before })).toBe("10.0.0.20 10.0.0.10");
  // While the app is down, a program that listens on its address counts as the app, as it does
  // everywhere else.
  expect(seen([at("10.0.0.10", OTHER)])).toBe("10.0.0.10");
});

test("an app on loopback yields the host's addresses only to a root program", () => {
  const app = "127.0.0.1";
  const own = at("127.0.0.1", SHOP);
  expect(seen([own, at("10.0.0.10", ROOT)], { app })).toBe("127.0.0.1 10.0.0.10");
  expect(seen([own], { app })).toBe("127.0.0.1");
  // Otherwise any user could take over the address on which the mesh serves the app.
  expect(seen([own, at("10.0.0.10", OTHER)], { app })).toBe("127.0.0.1");
  expect(seen([own, at("127.0.0.2", OTHER)], { app })).toBe("127.0.0.1 127.0.0.2");
});
