// Tests UDP through two real agents: third-party programs, encryption, authorization, and
// undeclared traffic, which stays untouched.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { DatagramMesh, type FlowLine } from "#test/e2e/support/datagram-mesh.ts";
import { DATAGRAMS, UID } from "#test/e2e/support/ports.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { ADDRESS, ADDRESS6, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("datagrams");

for (const backend of can ? withRepeats("nft", "iptables") : [])
  describe(`UDP with the ${backend} redirect`, () => {
    let on: DatagramMesh;
    beforeAll(async () => {
      on = await DatagramMesh.up(backend);
      await on.untilEchoed(on.client);
    });
    afterAll(() => on?.down());

    describe("datagrams to a declared port", () => {
      test("arrive intact with their replies, over IPv4 and IPv6, by service and by endpoint address", async () => {
        const sizes = [0, 1, 512, 1_400, 9_000, 65_000];
        for (const [host, port] of [
          [on.logs.vip4, 514],
          [on.logs.vip6, 514],
          [ADDRESS.b, DATAGRAMS.echo],
        ] as const) {
          const replies = await on.sendToLogs(on.client, { host, port, sizes });
          expect([host, replies.toSorted((x, y) => Number(x) - Number(y))]).toEqual([host, sizes]);
        }
      });

      test("reach the app as one flow per client socket", async () => {
        await on.forgetSeen();
        for (const socket of ["one", "two"])
          for (let i = 0; i < 5; i++)
            expect(await on.sendToLogs(on.client, { socket, sizes: [10 + i] })).toEqual([10 + i]);
        const seen = await on.seenByApp();
        expect(seen.map(([, count]) => count)).toEqual([5, 5]);
      });

      test("also go through the agent from a client on the same host, even over loopback", async () => {
        expect(await on.sendToLogs(on.neighbour)).toEqual([64]);
        const replies = await on.send(on.neighbour, {
          host: "127.0.0.1",
          port: DATAGRAMS.echo,
          sizes: [33],
        });
        expect(replies).toEqual([33]);
        expect(
          await on.mesh.metric(
            "b",
            "ironmesh_udp_received_datagrams_total",
            'reporter="source"',
            'connection_security_policy="mutual_tls"',
          ),
        ).toBeGreaterThanOrEqual(2);
      });

      test("reach a resolver that is a mesh service, and the host's own resolver still works", async () => {
        const resolved = (server: string): Promise<string> =>
          on.client.run((kit, s) => kit.query(s, "www.example.org"), server);
        expect(await resolved(on.names.vip4)).toBe("192.0.2.77");
        expect(await resolved(ADDRESS.c)).toBe("192.0.2.53");
        const meshName = await on.client.run((kit, s) => kit.query(s, "logs"), ADDRESS.c);
        expect(meshName).toBe(on.logs.vip4);
      });

      test("do not affect the TCP port of the same number", async () => {
        for (const host of [on.names.vip4, ADDRESS.b]) {
          const result = await on.client.run(
            (kit, to) => kit.converse({ host: to, port: 53, send: "", withinMs: 5_000 }),
            host,
          );
          expect(result.text).toBe("by TCP");
        }
      });

      test("are counted by both the source and the destination agent", async () => {
        const labels = ['request_protocol="udp"', 'destination_service_name="logs"'];
        for (const [host, reporter] of [
          ["a", "source"],
          ["b", "destination"],
        ] as const) {
          const count = (name: string): Promise<number> =>
            on.mesh.metric(
              host,
              name,
              ...labels,
              `reporter="${reporter}"`,
              'source_principal="spiffe://mesh.local/ns/default/sa/client"',
              'connection_security_policy="mutual_tls"',
            );
          const before = await count("ironmesh_udp_received_datagrams_total");
          expect(await on.sendToLogs(on.client, { sizes: [100, 100, 100] })).toHaveLength(3);
          const grown = async (): Promise<boolean> =>
            (await count("ironmesh_udp_received_datagrams_total")) === before + 3;
          expect(await eventually(`three datagrams counted on ${host}`, grown)).toBe(true);
          expect(await count("ironmesh_udp_flows_opened_total")).toBeGreaterThan(0);
          expect(await count("ironmesh_udp_sent_bytes_total")).toBeGreaterThanOrEqual(300);
        }
      });
    });

    describe("third-party programs that use the service's name", () => {
      const run = (...command: string[]) => on.mesh.hosts.run("a", command, { uid: UID.client });

      test("dig queries a DNS server for many names, over IPv4 and IPv6", async () => {
        for (const family of ["-4", "-6"]) {
          const names = Array.from({ length: 20 }, (_, i) => `n${i}.example.org`);
          const dig = await run(
            "dig",
            family,
            "@names.default.mesh",
            "+short",
            "+tries=1",
            ...names,
          );
          expect([dig.code, dig.stdout.trim().split("\n")]).toEqual([
            0,
            names.map(() => "192.0.2.77"),
          ]);
        }
      });

      test("logger writes to a syslog server", async () => {
        await on.forgetSeen();
        const args = ["--server", "logs", "--udp", "--port", "514", "--tag", "shop"];
        for (const text of ["first line", "second line"])
          expect((await run("logger", ...args, text)).code).toBe(0);
        const texts = await eventually("the app receives both lines", async () => {
          const seen = await on.textsSeenByApp();
          return seen.length >= 2 && seen;
        });
        // Each line uses its own socket and flow, so they may be reordered.
        expect(texts.map((text) => / \w+ line$/.exec(text)?.[0]).toSorted()).toEqual([
          " first line",
          " second line",
        ]);
        expect(texts[0]).toMatch(/^<13>1 .* shop /);
      });

      test("a shell sends statsd counters, with one socket each and without reading replies", async () => {
        await on.forgetSeen();
        const counts = 100;
        const script = `for i in $(seq ${counts}); do echo "shop.orders:$i|c" > /dev/udp/logs/514; done`;
        expect((await run("bash", "-c", script)).code).toBe(0);
        const wanted = Array.from({ length: counts }, (_, i) => `shop.orders:${i + 1}|c\n`);
        await eventually(
          "the app receives all counters",
          async () => (await on.textsSeenByApp()).length === counts,
        );
        expect((await on.textsSeenByApp()).toSorted()).toEqual(wanted.toSorted());
      });
    });

    describe("traffic between hosts", () => {
      test("hides the payload of declared UDP, while undeclared UDP stays readable", async () => {
        const fillingOf = (size: number): string =>
          ((size * 7 + 1) & 255).toString(16).padStart(2, "0").repeat(16);
        const wire = await on.wireDuring(
          async () => {
            expect(await on.sendToLogs(on.client, { sizes: [300] })).toEqual([300]);
            const open = { host: ADDRESS.b, port: DATAGRAMS.undeclared, sizes: [301] };
            expect(await on.send(on.client, open)).toEqual([301]);
          },
          (seen) => seen.replaceAll(" ", "").includes(fillingOf(301)),
        );
        expect(wire).toMatch(/10\.79\.1\.1\.\d+ > 10\.79\.1\.2\.15008: UDP, length 328/);
        expect(wire).toMatch(/10\.79\.1\.2\.15008 > 10\.79\.1\.1\.\d+: UDP, length 328/);
        expect(wire.replaceAll(" ", "")).not.toContain(fillingOf(300));
      });

      test("a replayed or altered datagram is dropped, and the session continues", async () => {
        await on.sendToLogs(on.client);
        const wire = await on.wireDuring(
          async () => {
            expect(await on.sendToLogs(on.client, { sizes: [200] })).toEqual([200]);
          },
          // tcpdump's output can arrive in parts.
          (seen) => payloadOf(seen, SEALED.exec(seen)).length === 2 * (200 + 28),
        );
        const found = SEALED.exec(wire);
        const sealed = payloadOf(wire, found);
        const from = { address: ADDRESS.a, port: Number(found?.[1]) };
        const to = { address: ADDRESS.b, port: 15_008 };
        await on.forgetSeen();
        for (const [reason, hex] of [
          ["replayed", sealed],
          ["forged", `${sealed.slice(0, 12)}ffff${sealed.slice(16)}`],
          ["forged", sealed.slice(0, 40)],
        ] as const) {
          const before = await on.dropped("b", reason);
          await on.forge({ from, to, hex });
          await eventually(
            `one more drop for ${reason} is counted`,
            async () => (await on.dropped("b", reason)) === before + 1,
          );
        }
        expect(await on.seenByApp()).toEqual([]);
        expect(await on.sendToLogs(on.client)).toEqual([64]);
      });
    });

    describe("UDP access control", () => {
      test("the destination's policy decides by client identity, and a denial can be explained by its id", async () => {
        await on.mesh.apply(CLIENT_ONLY);
        await eventually("the unauthorized client is denied", async () => {
          return (await on.sendToLogs(on.stranger, { withinMs: 300 })).length === 0;
        });
        expect(await on.sendToLogs(on.client)).toEqual([64]);
        await on.forgetSeen();
        const before = await on.dropped("b", "denied");
        expect(
          await on.sendToLogs(on.stranger, { socket: "refused", sizes: [1, 2, 3], withinMs: 500 }),
        ).toEqual([]);
        expect((await on.dropped("b", "denied")) - before).toBe(3);
        expect(await on.seenByApp()).toEqual([]);
        const { decision_id: id = "" } = await eventually("the denied flow is logged", () =>
          on.mesh.refusalsOf("b").find((one) => (one as FlowLine).protocol === "UDP"),
        );
        const { explanation } = JSON.parse(await on.mesh.meshctl("explain", id, "-o", "json"));
        expect(explanation).toMatchObject({
          verdict: "denied",
          query: { to: { workload: "default/logs", port: DATAGRAMS.echo } },
        });
        // An existing flow is re-evaluated, so the client needs no new socket.
        await on.mesh.meshctl("delete", "authorizationpolicy", "client-only", "--now", "--yes");
        await eventually("the previously denied client gets a reply", async () => {
          return (
            (await on.sendToLogs(on.stranger, { socket: "refused", withinMs: 300 })).length === 1
          );
        });
      });

      test("a rate limit allows each client its burst, drops the rest, and can be explained", async () => {
        await on.mesh.apply(CALM);
        const sizes = Array.from({ length: 20 }, (_, i) => 100 + i);
        let dropped = await on.dropped("b", "rate_limited");
        for (const caller of [on.client, on.stranger]) {
          const replies = await on.sendToLogs(caller, { socket: "hasty", sizes, withinMs: 1_000 });
          expect(replies.length).toBeWithin(5, 9); // one token is added every 12 s
          dropped += sizes.length - replies.length;
        }
        expect(await on.dropped("b", "rate_limited")).toBe(dropped);
        const refused = on.mesh
          .log("agent-b")
          .split("\n")
          .find((line) => line.includes(":calm"));
        const id = /"decision":"([^"]+)"/.exec(refused ?? "")?.[1] ?? "";
        expect(await on.mesh.meshctl("explain", id)).toContain("RateLimit default/calm");
        await on.mesh.meshctl("delete", "ratelimit", "calm", "--now", "--yes");
        expect(await on.untilEchoed(on.client, { socket: "hasty" })).toBe(true);
      });

      test("plaintext from a host without an agent is dropped and counted", async () => {
        await on.forgetSeen();
        for (const host of [ADDRESS.b, ADDRESS6.b]) {
          const before = await on.dropped("b", "plaintext_to_strict");
          const options = { host, port: DATAGRAMS.echo, sizes: [1, 2], withinMs: 500 };
          expect(await on.send(on.outside, options)).toEqual([]);
          expect((await on.dropped("b", "plaintext_to_strict")) - before).toBe(2);
        }
        expect(await on.seenByApp()).toEqual([]);
      });

      test("undeclared UDP passes untouched in both directions", async () => {
        for (const host of [ADDRESS.b, ADDRESS6.b])
          for (const remote of [on.client, on.outside, on.neighbour]) {
            const options = { host, port: DATAGRAMS.undeclared, sizes: [5, 6_000] };
            expect((await on.send(remote, options)).toSorted()).toEqual([5, 6_000]);
          }
        expect(await on.dropped("a", "not_declared")).toBe(0);
      });
    });
  });

/** Matches tcpdump's line for an encrypted datagram of 200 bytes from a to b. */
const SEALED = /10\.79\.1\.1\.(\d+) > 10\.79\.1\.2\.15008: UDP, length 228\n/;

/** The UDP payload, in hexadecimal, of the IPv4 packet that `line` matched. */
function payloadOf(wire: string, line: RegExpExecArray | null): string {
  const rest = wire.slice((line?.index ?? 0) + (line?.[0].length ?? 0));
  const lines = /^(?:\t0x[0-9a-f]+:.*\n?)+/.exec(rest)?.[0] ?? "";
  return lines.replaceAll(/0x[0-9a-f]+:|\s/g, "").slice(2 * 28);
}

const CALM = `
apiVersion: ironmesh.dev/v1
kind: RateLimit
metadata: { name: calm }
spec:
  selector: { matchLabels: { app: logs } }
  limits: [{ name: calm, requests: 5, per: 1m, by: { identity: true } }]
`;

const CLIENT_ONLY = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: client-only }
spec:
  selector: { matchLabels: { app: logs } }
  action: ALLOW
  rules:
    - from: [{ source: { principals: ["*/sa/client"] } }]
      to: [{ operation: { ports: ["${DATAGRAMS.echo}"] } }]
`;
