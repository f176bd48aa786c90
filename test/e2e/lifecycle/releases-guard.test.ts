// An upgrade from the previous release stops at a host that relies on its guard of iptables rules, on
// its bypass for containers, or on containers' open addresses.

import { describe, expect, onTestFinished, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { mkdirSync } from "node:fs";
import { addContainer, type Container } from "#test/e2e/support/container.ts";
import { MixedMesh, VERSION_OF } from "#test/e2e/support/mixed-mesh.ts";
import { BACKEND } from "#test/e2e/support/ports.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { isSkipped, NEEDS_EXECUTABLE, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";
import { ADDRESS, eventually } from "#test/support/hosts/hosts.ts";
import { NEEDS_HISTORY } from "#test/support/releases/previous.ts";

const reason = NEEDS_PRIVILEGES ?? NEEDS_EXECUTABLE ?? NEEDS_HISTORY;
const TIMEOUT_MS = 300_000;
const DENY_INPUT =
  'table inet deny { chain in { type filter hook input priority 0; iifname "docker0" drop; }; }';
const VAULT = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: vault }
spec:
  hosts: [a]
  serviceAccount: client
  address: loopback
  process: { network: 172.17.0.0/16 }
  services: [{ name: vault, ports: [{ port: 7300, protocol: TCP }] }]`;

describe.skipIf(isSkipped("the guard's upgrade", reason))("an upgrade of the guard", () => {
  test(
    "is refused on a host without nft, with the remedy, and the old agent keeps serving",
    async () => {
      const fleet = await MixedMesh.up([], async (hosts) => {
        const whiteouts = `${hosts.directory}/whiteouts`;
        mkdirSync(whiteouts, { mode: 0o755 });
        execFileSync("mknod", [`${whiteouts}/nft`, "c", "0", "0"]);
        hosts.mountCgroups = `mount -t overlay -o lowerdir=${whiteouts}:/usr/sbin none /usr/sbin`;
      });
      const { mesh } = fleet;
      onTestFinished(() => mesh.down());
      const { code, stdout, stderr } = await fleet.upgradeAsRoot("b", "--confirm", "broken-calls");
      expect([code, stdout + stderr]).toEqual([1, expect.stringContaining("package nftables")]);
      expect((await mesh.upgrade("b")).code).toBe(1);
      expect((await mesh.status("b"))?.agentVersion).toBe(VERSION_OF.previous);
      expect((await mesh.curl("http://web/hello")).code).toBe("200");
    },
    TIMEOUT_MS,
  );

  test.each(withRepeats("iptables", "nft"))(
    "names the containers whose calls would fail, with %s",
    async (backend) => {
      let container: Container | undefined;
      const fleet = await MixedMesh.up([], async (hosts) => {
        container = await addContainer(hosts, "a");
      });
      const { mesh } = fleet;
      onTestFinished(async () => {
        await container?.remove();
        await mesh.down();
      });
      await mesh.kill("a", "SIGTERM");
      const previous = `${mesh.hosts.publicDir.directory}/meshctl-a`;
      mesh.useCommand("a", ["sh", "-c", `exec "$@" --redirect ${backend}`, "sh", previous]);
      mesh.startAgent("a");
      await mesh.untilServing("a");
      const dryRun = async () => (await fleet.upgradeAsRoot("a", "--dry-run")).stdout;
      expect(await dryRun()).toContain("breaks no recorded call");

      await mesh.hosts.run("a", ["nft", DENY_INPUT], { uid: 0 });
      const url = `http://${ADDRESS.b}:${BACKEND.http}/status/201`;
      expect(await container?.curl(url)).toBe("status 201\n");
      expect(await dryRun()).toMatch(/network 172\.17\.0\.0\S* bypass .*\n.*--dport 15007/);
      await mesh.apply(VAULT);
      await eventually("the dry run names the workload", async () =>
        (await dryRun()).includes("containers of default/vault"),
      );
    },
    TIMEOUT_MS,
  );
});
