// Tests a path that silently drops packets over 1,400 bytes.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import {
  ADDRESS,
  canRun,
  eventually,
  HOST_NAMES,
  type HostName,
} from "#test/support/hosts/hosts.ts";

const can = await canRun("path MTU black holes");
const LOGGED = "path MTU black hole";
/** Echoes 4 bytes, waits for the file in its argument, and echoes 1 MB on the same connection. */
const CLIENT = `exec 3<>/dev/tcp/${ADDRESS.b}/${BACKEND.echo}; printf PING >&3; head -c 4 <&3
until [ -e $0 ]; do sleep 0.1; done; head -c 1000000 /dev/zero >&3 & head -c 1000000 <&3 | wc -c`;
const ECHOED = "PING1000000\n";

if (can)
  describe("a path MTU black hole", () => {
    let mesh: Mesh;
    const sh = async (host: HostName, script: string): Promise<void> => {
      const { code, stderr } = await mesh.hosts.run(host, ["sh", "-ec", script], { uid: 0 });
      expect([code, stderr]).toEqual([0, ""]);
    };
    const reports = (): number => mesh.log("agent-a").split(LOGGED).length - 1;
    const echo = async (file = "/"): Promise<string> =>
      (await mesh.hosts.run("a", ["bash", "-c", CLIENT, file], { uid: UID.client }, 40_000)).stdout;
    /** Drops large packets on arrival, so their sender gets no error. */
    const dropAt = async (...hosts: HostName[]): Promise<void> => {
      for (const host of HOST_NAMES) {
        const rule = hosts.includes(host)
          ? "add rule inet hole in iif eth0 meta length gt 1400 drop"
          : "";
        await sh(host, `nft 'flush chain inet hole in; ${rule}'`);
      }
    };
    const setProbing = async (value: number): Promise<void> => {
      for (const host of HOST_NAMES) await sh(host, `sysctl -qw net.ipv4.tcp_mtu_probing=${value}`);
    };
    const restart = async (): Promise<void> => {
      await mesh.kill("a");
      mesh.startAgent("a");
      await mesh.untilServing("a");
    };

    beforeAll(async () => {
      mesh = await Mesh.up({ agentArgs: ["--workers", "1"] });
      // Without segmentation offload, packets have their size on the wire.
      for (const host of HOST_NAMES)
        await sh(
          host,
          `ip link set eth0 gso_max_segs 1
        nft 'add table inet hole; add chain inet hole in { type filter hook prerouting priority -500; }'`,
        );
    });
    afterAll(() => mesh?.down());

    test("is not reported for a peer that is only busy", async () => {
      const { pid } = await mesh.untilServing("b");
      process.kill(pid, "SIGSTOP");
      const echoed = echo();
      await Bun.sleep(3_000);
      process.kill(pid, "SIGCONT");
      expect([await echoed, reports()]).toEqual([ECHOED, 0]);
    });

    test.each([800, 3_000])(
      "that stalls a download does not stall a request %d ms later, even without tcp_mtu_probing",
      async (ms) => {
        await setProbing(0);
        await dropAt();
        await restart();
        const url = `http://${ADDRESS.b}:${BACKEND.http}`;
        await mesh.curl(url);
        await dropAt("a");
        const download = mesh.curl(`${url}/size/500000`);
        await Bun.sleep(ms);
        expect((await mesh.curl(url)).code).toBe("200");
        expect((await download).body).toHaveLength(500_000);
      },
    );

    test.each([
      ["both directions", 1, ["a", "b", "c"]],
      ["the client's direction", 0, ["b"]],
      ["the server's direction", 0, ["a"]],
    ] as const)(
      "in %s, with tcp_mtu_probing=%d, passes new connections and is reported",
      async (_, probing, hosts) => {
        await setProbing(probing);
        await dropAt(...hosts);
        await restart();
        const before = reports();
        expect(await echo()).toBe(ECHOED);
        await eventually(
          "the agent reaches the server",
          async () => (await mesh.status("a"))?.server.isConnected,
        );
        await eventually("the agent logs it", () => reports() === before + 1);
        if (probing === 1)
          expect((await mesh.check("a")).stdout).toContain(`${LOGGED} towards ${ADDRESS.b}`);
      },
    );

    test.each([
      ["both directions", 1, ["a", "b"]],
      ["both directions", 0, ["a", "b"]],
      ["the server's direction", 1, ["a"]],
    ] as const)(
      "in %s, with tcp_mtu_probing=%d, may begin under an open connection",
      async (_, probing, hosts) => {
        await setProbing(probing);
        await dropAt();
        await restart();
        const before = reports();
        const log = `open-${probing}-${hosts.length}`;
        const file = `${mesh.hosts.directory}/${log}`;
        mesh.hosts.spawn("a", ["bash", "-c", CLIENT, file], { uid: UID.client, log });
        await eventually("the connection opens", () => mesh.log(log) === "PING");
        await dropAt(...hosts);
        await Bun.write(file, "");
        await eventually("the transfer ends", () => mesh.log(log).endsWith("\n"), 30_000);
        expect(mesh.log(log)).toBe(ECHOED);
        if (hosts.length === 2)
          await eventually("the agent logs it", () => reports() === before + 1);
      },
    );
  });
