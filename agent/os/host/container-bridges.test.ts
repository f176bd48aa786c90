// Tests detection of the bridges of container runtimes.
import { expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { containerBridges, hasBridges } from "./container-bridges.ts";

test("a bridge counts as a container bridge unless one of its ports connects to other machines", () => {
  const root = mkdtempSync(join(tmpdir(), "im-bridges-"));
  const make = (path: string, text?: string): void => {
    if (text === undefined) mkdirSync(join(root, path), { recursive: true });
    else writeFileSync(join(root, path), text);
  };
  const device = (
    name: string,
    bridge: string,
    more: string[] = [],
    type = "",
    iflink = "7",
  ): void => {
    make(name);
    make(`${name}/uevent`, `${type}INTERFACE=${name}\n`);
    make(`${name}/iflink`, `${iflink}\n`);
    for (const file of more) make(`${name}/${file}`);
    make(`${bridge}/bridge`);
    make(`${bridge}/brif/${name}`);
  };
  make("eth1");
  expect(hasBridges(root)).toBe(false);
  device("tap0", "virbr0", ["tun_flags"]);
  expect(hasBridges(root)).toBe(true);
  make("idle0/bridge");
  make("idle0/brif");
  device("veth1", "docker0");
  device("veth2", "docker0");
  device("veth3", "br-lan");
  device("eth0", "br-lan", ["device"]);
  device("team0", "br-team", ["lower_eth2"]);
  device("vxlan0", "br-overlay", [], "DEVTYPE=vxlan\n");
  device("gretap0", "br-gre", [], "", "0");
  device("veth4", "od d");
  expect(containerBridges(root).map(({ name }) => name)).toEqual(["docker0", "idle0"]);
  expect(containerBridges(join(root, "nowhere"))).toEqual([]);
  rmSync(root, { recursive: true });
});
