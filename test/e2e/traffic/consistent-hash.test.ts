// Tests consistent hashing of UDP with real agents. Two workloads on host b are statsd instances
// behind one name. With a consistentHash DestinationRule, all datagrams of one host reach the same
// instance.

import { beforeAll, describe, expect, test } from "bun:test";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { DATAGRAMS, UID } from "#test/e2e/support/ports.ts";
import { sharedMesh } from "#test/e2e/support/shared-mesh.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const can = await canRun("consistent hashing");
const FLOWS = 12;

for (const when of can ? ["by real agents"] : [])
  describe(`consistentHash of a UDP service, ${when}`, () => {
    let mesh: Mesh;
    let client: Remote;
    let instances: Remote[] = [];
    let vip: string;
    beforeAll(async () => {
      mesh = await sharedMesh();
      client = await mesh.remote("a", UID.client);
      instances = await Promise.all([
        mesh.remote("b", UID.datagrams),
        mesh.remote("b", UID.secureOne),
      ]);
      for (const [i, instance] of instances.entries())
        await instance.run((kit, port) => kit.echoDatagrams(port), DATAGRAMS.echo + i);
      await mesh.apply(`${instanceText(0)}---${instanceText(1)}`);
      vip = (await mesh.vipOf("statsd.default.mesh")).vip4;
      await eventually("a reply arrives", async () => (await count("begin")).length > 0, 20_000);
    });

    const count = (socket: string) =>
      client.run((kit, o) => kit.datagrams(o), {
        host: vip,
        port: 8125,
        sizes: [40],
        socket,
        withinMs: 1_000,
      });
    const seen = (): Promise<number[]> =>
      Promise.all(instances.map((one) => one.run((kit) => kit.texts.length)));
    /** Sends FLOWS flows, and returns how many each instance received. */
    const spread = async (name: string): Promise<number[]> => {
      const before = await seen();
      for (let i = 0; i < FLOWS; i++) await count(`${name} ${i}`);
      return (await seen()).map((all, i) => all - (before[i] ?? 0));
    };

    test("sends all flows of a host to one instance, fails over when it is removed, and returns when it is back", async () => {
      const without = await spread("without");
      expect(without).toHaveLength(2);
      expect(Math.min(...without)).toBeGreaterThan(0);

      await mesh.apply(BY_SOURCE);
      const by = await eventually("one instance receives all datagrams", async () => {
        const found = await spread(`at ${performance.now()}`);
        return found.includes(FLOWS) && found;
      });
      const one = by.indexOf(FLOWS);
      // Existing flows move too: the name `without` reuses the earlier sockets.
      const other = one === 0 ? [0, FLOWS] : [FLOWS, 0];
      const own = one === 0 ? [FLOWS, 0] : [0, FLOWS];
      expect(await spread("without")).toEqual(own);

      await mesh.meshctl("delete", "workload", `statsd-${one}`, "--now", "--yes");
      await eventually(
        "the other instance receives all datagrams",
        async () => `${await spread("without")}` === `${other}`,
      );
      await mesh.apply(instanceText(one));
      await eventually("the first instance receives the datagrams again", async () => {
        return `${await spread("without")}` === `${own}`;
      });
    });
  });

const instanceText = (i: number): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: statsd-${i}, labels: { app: statsd } }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${i === 0 ? UID.datagrams : UID.secureOne} }
  services:
    - name: statsd
      ports: [{ port: 8125, targetPort: ${DATAGRAMS.echo + i}, protocol: UDP }]
`;
const BY_SOURCE = `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: statsd }
spec:
  host: statsd
  trafficPolicy:
    loadBalancer: { consistentHash: { useSourceIp: true } }
`;
