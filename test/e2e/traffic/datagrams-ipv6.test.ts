// Tests UDP through real agents between hosts whose services have IPv6 addresses. Datagrams travel
// encrypted in IPv6 packets.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { DatagramMesh } from "#test/e2e/support/datagram-mesh.ts";
import { DATAGRAMS } from "#test/e2e/support/ports.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { ADDRESS6, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("datagrams over IPv6");

for (const backend of can ? withRepeats("nft", "iptables") : [])
  describe(`UDP between IPv6 hosts, with the ${backend} redirect`, () => {
    let on: DatagramMesh;
    beforeAll(async () => {
      on = await DatagramMesh.up(backend, ADDRESS6);
      await on.untilEchoed(on.client);
    });
    afterAll(() => on?.down());

    test("datagrams and their replies arrive intact, by IPv4 and IPv6 virtual IP and by endpoint address", async () => {
      const sizes = [0, 1, 512, 1_400, 9_000, 65_000];
      for (const [host, port] of [
        [on.logs.vip4, 514],
        [on.logs.vip6, 514],
        [ADDRESS6.b, DATAGRAMS.echo],
      ] as const) {
        const replies = await on.sendToLogs(on.client, { host, port, sizes });
        expect([host, replies.toSorted((x, y) => Number(x) - Number(y))]).toEqual([host, sizes]);
      }
    });

    test("datagrams appear on the wire only encrypted and in IPv6 packets", async () => {
      const filling = ((300 * 7 + 1) & 255).toString(16).padStart(2, "0").repeat(16);
      const wire = await on.wireDuring(
        async () => {
          for (const host of [on.logs.vip4, on.logs.vip6])
            expect(await on.sendToLogs(on.client, { host, sizes: [300] })).toEqual([300]);
        },
        (seen) => (seen.match(REPLY_LINE) ?? []).length >= 2,
      );
      expect(wire).toMatch(/fd79:1::1\.\d+ > fd79:1::2\.15008: UDP, length 328/);
      expect(wire).not.toContain("10.79.1.2.15008");
      expect(wire.replaceAll(" ", "")).not.toContain(filling);
    });

    test("plaintext datagrams are dropped and counted, and a denied client gets no reply", async () => {
      await on.forgetSeen();
      const before = await on.dropped("b", "plaintext_to_strict");
      const plain = { host: ADDRESS6.b, port: DATAGRAMS.echo, sizes: [77], withinMs: 500 };
      expect(await on.send(on.outside, plain)).toEqual([]);
      await eventually(
        "a plaintext datagram is counted",
        async () => (await on.dropped("b", "plaintext_to_strict")) === before + 1,
      );
      await on.mesh.apply(CLIENT_ONLY);
      await eventually("the unauthorized client is denied", async () => {
        const host = on.logs.vip6;
        return (await on.sendToLogs(on.stranger, { host, withinMs: 300 })).length === 0;
      });
      await on.forgetSeen();
      expect(await on.sendToLogs(on.stranger, { host: on.logs.vip6, withinMs: 500 })).toEqual([]);
      expect(await on.seenByApp()).toEqual([]);
      expect(await on.sendToLogs(on.client, { host: on.logs.vip6 })).toEqual([64]);
    });
  });

const REPLY_LINE = /fd79:1::2\.15008 > fd79:1::1\.\d+: UDP, length 328/g;

const CLIENT_ONLY = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: client-only }
spec:
  selector: { matchLabels: { app: logs } }
  rules: [{ from: [{ source: { principals: ["mesh.local/ns/default/sa/client"] } }] }]
`;
