// Tests datagrams that fill a packet, between hosts that drop IP fragments and longer packets.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { DatagramMesh } from "#test/e2e/support/datagram-mesh.ts";
import { ADDRESS, ADDRESS6, canRun, type HostName } from "#test/support/hosts/hosts.ts";

const can = await canRun("datagrams at the path MTU");
const FAMILIES = [
  ["IPv4", ADDRESS, 28],
  ["IPv6", ADDRESS6, 48],
] as const;
/** The time for which an agent relies on a path's MTU. */
const SETTLE_MS = 2_600;

for (const [family, addresses, headers] of can ? FAMILIES : [])
  describe(`datagrams over ${family} need no IP fragments`, () => {
    let on: DatagramMesh;
    const sh = async (host: HostName, script: string): Promise<void> => {
      const { code, stderr } = await on.mesh.hosts.run(host, ["sh", "-ec", script], { uid: 0 });
      expect([code, stderr]).toEqual([0, ""]);
    };
    beforeAll(async () => {
      on = await DatagramMesh.up("nft", addresses);
      await on.untilEchoed(on.client);
      await sh(
        "c",
        `for link in $(ip -br link show type veth | cut -d@ -f1); do ip link set dev $link mtu 9000; done`,
      );
    });
    afterAll(() => on?.down());

    test.each([
      [1_500, 1_500],
      [1_460, 1_460],
      [9_000, 9_000],
      [1_500, 1_420],
    ])("with an MTU of %d on the link and %d on the path", async (link, path) => {
      for (const host of ["a", "b"] as const)
        await sh(
          host,
          `ip link set eth0 mtu ${link} gso_max_segs 1
          nft 'add table inet path; flush table inet path; table inet path { chain in {
            type filter hook prerouting priority -500
            iif eth0 ip frag-off & 0x3fff != 0 drop
            iif eth0 exthdr frag exists drop
            iif eth0 meta l4proto udp meta length gt ${path} drop
          }; }'`,
        );
      await Bun.sleep(SETTLE_MS);
      const sizes = Array.from({ length: 32 }, (_, i) => path - headers - i);
      for (const size of sizes)
        expect(await on.sendToLogs(on.client, { sizes: [size], withinMs: 10_000 })).toEqual([size]);
      const tooLong = { sizes: [path - headers + 1], withinMs: 300 };
      expect(await on.sendToLogs(on.client, tooLong)).toEqual([]);
    });
  });
