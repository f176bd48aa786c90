// Tests UDP servers that open a connected socket per client, as DTLS and QUIC servers do. Clients
// of every kind keep their sessions.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { DatagramMesh } from "#test/e2e/support/datagram-mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { ADDRESS, ADDRESS6, canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const can = await canRun("sessions of datagrams");
const PORT = 4433;
const DTLS = 4434;

// A skipped test would count as failed in CI.
describe.each(can ? withRepeats("nft", "iptables") : [])(
  "a UDP server with a socket per client, with the %s redirect",
  (backend) => {
    let on: DatagramMesh;
    let server: Remote;
    beforeAll(async () => {
      on = await DatagramMesh.up(backend);
      server = await on.mesh.remote("b", UID.chat);
      await server.run((kit, port) => kit.serveSessions(port), PORT);
      await on.mesh.apply(SESSIONS);
      await on.untilEchoed(on.client, { host: ADDRESS.b, port: PORT });
    });
    afterAll(() => on?.down());

    test("receives later datagrams on the session socket, from external, mesh and local clients", async () => {
      for (const [kind, caller] of Object.entries({
        outsider: on.outside,
        member: on.client,
        neighbour: on.neighbour,
      }))
        for (const host of [ADDRESS.b, ADDRESS6.b]) {
          await server.run((kit) => kit.counts.clear());
          const options = { host, port: PORT, socket: `session ${host}` };
          // Datagrams larger than the MTU are fragmented.
          for (const size of [1, 0, 1_200, 9_000, 20_000])
            expect([kind, host, await on.send(caller, { ...options, sizes: [size] })]).toEqual([
              ...[kind, host, [size]],
            ]);
          const counts = await server.run((kit) => [...kit.counts]);
          expect([kind, host, counts]).toEqual([
            ...[kind, host],
            [
              ["listener", 1],
              ["session", 4],
            ],
          ]);
        }
      expect(await server.run((kit) => kit.texts)).toEqual([]);
    });

    test("keeps a member's session after a TCP reset that reaches only the client's agent", async () => {
      const sh = async (script: string) =>
        (await on.mesh.hosts.run("a", ["sh", "-c", script], { uid: 0 })).stdout;
      const list = () => sh(`ss -Htn state established dst ${ADDRESS.b}:15008`);
      const send = () =>
        on.send(on.client, { host: ADDRESS.b, port: PORT, socket: "reset", sizes: [9] });
      expect(await send()).toEqual([9]);
      await server.run((kit) => kit.counts.clear());
      const ports = (await list()).split("\n").flatMap((line) => /:(\d+) /.exec(line)?.[1] ?? []);
      expect(ports).not.toEqual([]);
      await sh(`nft 'table ip firewall { chain flows { type filter hook output priority 0
        tcp sport { ${ports.join()} } tcp dport 15008 reject with tcp reset
      }; }'`);
      await eventually("the connection is reset", async () => {
        const open = await list();
        return ports.every((port) => !open.includes(`:${port} `));
      });
      await on.untilEchoed(on.client, { host: ADDRESS.b, port: PORT });
      expect(await send()).toEqual([9]);
      expect(await server.run((kit) => kit.counts.get("session"))).toBe(1);
      await sh("nft delete table ip firewall");
    });

    test("can be OpenSSL's DTLS server, which connects its socket during the handshake", async () => {
      const key = "-dtls1_2 -psk 1a2b3c4d -quiet";
      const { hosts } = on.mesh;
      for (const [kind, from, uid] of [
        ["outsider", "c", UID.outside],
        ["member", "a", UID.client],
        ["neighbour", "b", UID.unmanaged],
      ] as const) {
        const serve = `sleep 60 | exec openssl s_server -listen -nocert -port ${DTLS} ${key}`;
        const log = `dtls-${kind}`;
        const dtls = hosts.spawn("b", ["sh", "-c", serve], { uid: UID.chat, log });
        const clientScript = `(echo I am ${kind}; sleep 0.5) | timeout 1.5 openssl s_client -connect ${ADDRESS.b}:${DTLS} ${key}`;
        await eventually(`the app receives a message from the ${kind}`, async () => {
          await hosts.run(from, ["sh", "-c", clientScript], { uid });
          return on.mesh.log(log).includes(`I am ${kind}`);
        });
        dtls.kill();
      }
    });

    test("has a warning in `check` while a firewall drops UDP to the mesh port", async () => {
      const nft = (rules: string) => on.mesh.hosts.run("b", ["nft", rules], { uid: 0 });
      const warns = async () =>
        (await on.mesh.check("a")).stdout.includes(`UDP to ${ADDRESS.b}:15008 gets no reply`);
      await nft(
        "table inet site { chain in { type filter hook input priority 0; udp dport 15008 drop; }; }",
      );
      expect(await on.sendToLogs(on.client, { withinMs: 300 })).toEqual([]);
      await eventually("check names the port", warns, 30_000);
      await nft("delete table inet site");
      await eventually("the warning ends", async () => !(await warns()), 30_000);
    }, 70_000);

    test("stops serving a client that a new policy denies", async () => {
      const socket = `session ${ADDRESS.b}`;
      const send = (caller: Remote) =>
        on.send(caller, { host: ADDRESS.b, port: PORT, socket, sizes: [9], withinMs: 500 });
      await on.mesh.apply(CLIENT_ONLY);
      while ((await send(on.outside)).length > 0) await Bun.sleep(50);
      expect(await send(on.client)).toEqual([9]);
    });
  },
);

const SESSIONS = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: sessions, labels: { app: sessions } }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.chat} }
  services: [{ name: sessions, ports: [{ port: ${PORT}, protocol: UDP }, { port: ${DTLS}, protocol: UDP }] }]
`;

const CLIENT_ONLY = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: client-only }
spec:
  selector: { matchLabels: { app: sessions } }
  rules: [{ from: [{ source: { principals: ["mesh.local/ns/default/sa/client"] } }] }]
`;
