// Tests UDP flows through two real agents across a certificate renewal, a crash of either agent, an
// in-place upgrade, and the deletion of the Workload.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { isRunning } from "#agent/io/host-files.ts";
import { DatagramMesh } from "#test/e2e/support/datagram-mesh.ts";
import { UID, VERSIONS } from "#test/e2e/support/ports.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("datagrams");

/** Each runtime is the dialler once, and the acceptor once. */
const DENO_HOST = { nft: "a", iptables: "b" } as const;

for (const backend of can ? withRepeats("nft", "iptables") : [])
  describe(`UDP flows with the ${backend} redirect`, () => {
    let on: DatagramMesh;
    let flowsOfFirstApp: () => Promise<number[]>;
    /** Pids of upgraded agents, which are not children of this process. */
    const pids: number[] = [];
    beforeAll(async () => {
      on = await DatagramMesh.up(backend, undefined, DENO_HOST[backend]);
      flowsOfFirstApp = await startPool(on);
      await startFeed(on);
      await on.untilEchoed(on.client);
    });
    afterAll(async () => {
      for (const pid of pids) if (isRunning(pid)) process.kill(pid, "SIGKILL");
      await on?.down();
    });

    // The agents have four threads, so most rekeys reach a thread that lacks the session.
    test("certificate renewals lose no datagram of an active socket, and keep its source port", async () => {
      const socket = "renewed";
      expect(await on.sendToLogs(on.client, { socket })).toEqual([64]);
      await on.forgetSeen();
      const handshakes = () => on.mesh.metric("b", "ironmesh_mesh_handshakes_total");
      const sizes = Array.from({ length: 100 }, (_, i) => i + 1);
      const send = async (gapMs: number): Promise<void> => {
        const replies = await on.sendToLogs(on.client, { socket, sizes, gapMs, withinMs: 45_000 });
        expect(replies.toSorted((x, y) => Number(x) - Number(y))).toEqual(sizes);
      };
      for (const host of ["a", "b"] as const) {
        const before = await handshakes();
        const [{ code, stderr }] = await Promise.all([on.mesh.renew(host), send(10)]);
        expect(`${code} ${stderr}`).toBe("0 ");
        await eventually("the session is rekeyed", async () => (await handshakes()) > before);
      }
      // An unconfirmed rekey would replace the session after 5 s.
      await send(60);
      expect(await on.sourceChanges()).toBe(0);
    });

    describe("an agent crash", () => {
      for (const host of ["a", "b"] as const)
        test(`on ${host === "b" ? "the called" : "the calling"} host drops datagrams until the agent is back, then the same socket works again`, async () => {
          const flows = await flowsOfFirstApp();
          expect(await on.sendToLogs(on.client, { socket: "survivor" })).toEqual([64]);
          await on.mesh.kill(host);
          await on.forgetSeen();
          expect(await on.sendToLogs(on.client, { socket: "survivor", withinMs: 500 })).toEqual([]);
          expect(await on.seenByApp()).toEqual([]);
          on.mesh.startAgent(host);
          await on.mesh.untilServing(host);
          await eventually(
            "replies resume",
            async () => {
              return (
                (await on.sendToLogs(on.client, { socket: "survivor", withinMs: 300 })).length === 1
              );
            },
            20_000,
          );
          if (host === "a") expect(await flowsOfFirstApp()).toEqual(flows);
        });
    });

    for (const host of ["a", "b"] as const)
      test(`flows that only receive continue after a restart of the agent on ${host}`, async () => {
        const untilPushed = await subscribe(on);
        await on.mesh.kill(host, "SIGTERM");
        on.mesh.startAgent(host);
        await on.mesh.untilServing(host);
        await untilPushed();
      });

    describe("an upgrade in place", () => {
      for (const host of ["a", "b"] as const)
        test(`of the ${host === "b" ? "called" : "calling"} host's agent loses no datagram of an active socket, keeps its source port, keeps flows on their endpoints, and continues those that only receive`, async () => {
          const flows = await flowsOfFirstApp();
          const untilPushed = await subscribe(on);
          const socket = `upgraded ${host}`;
          expect(await on.sendToLogs(on.client, { socket })).toEqual([64]);
          await on.forgetSeen();
          const sizes = Array.from({ length: 600 }, (_, i) => i + 1);
          const pending = on.sendToLogs(on.client, { socket, sizes, gapMs: 10, withinMs: 45_000 });
          const { code, stderr } = await on.mesh.upgrade(host);
          expect(`${code} ${stderr}`).toBe("0 ");
          pids.push((await on.mesh.untilServing(host)).pid);
          const replies = await pending;
          expect(replies.toSorted((x, y) => Number(x) - Number(y))).toEqual(sizes);
          expect(await on.sourceChanges()).toBe(0);
          expect(await flowsOfFirstApp()).toEqual(flows);
          await untilPushed();
        });
    });

    test("an upgrade of a gateway's agent loses no client datagram, and keeps the source port", async () => {
      await on.mesh.meshctl("host", "grant", "add", "a", "default/edge");
      await on.mesh.apply(GATEWAY);
      const at = { host: ADDRESS.a, port: 5353, socket: "through the gateway" };
      await on.untilEchoed(on.outside, at);
      await on.forgetSeen();
      const sizes = Array.from({ length: 600 }, (_, i) => i + 1);
      const pending = on.sendToLogs(on.outside, { ...at, sizes, gapMs: 10, withinMs: 45_000 });
      const { code, stderr } = await on.mesh.upgrade("a");
      expect(`${code} ${stderr}`).toBe("0 ");
      pids.push((await on.mesh.untilServing("a")).pid);
      const replies = await pending;
      if (replies.length < sizes.length)
        console.error(on.mesh.log("agent-a"), on.mesh.log("agent-b"));
      expect(replies.toSorted((x, y) => Number(x) - Number(y))).toEqual(sizes);
      expect(await on.sourceChanges()).toBe(0);
    });

    describe("deleting a Workload", () => {
      test("loses no datagram to its open port or from its process while the firewall has its rules", async () => {
        const app = await on.mesh.remote("b", OPEN.uid);
        await app.run((kit, port) => kit.echoDatagrams(port), OPEN.port);
        await on.mesh.apply(OPEN_WORKLOAD);
        const toApp = { host: ADDRESS.b, port: OPEN.port, socket: "to the open port" };
        const senders = [
          [on.outside, toApp],
          [on.client, toApp],
          [on.neighbour, toApp],
          [on.neighbour, { ...toApp, host: "127.0.0.1", socket: "by loopback" }],
          [app, { socket: "of the deleted workload" }],
        ] as const;
        for (const [remote, to] of senders) await on.untilEchoed(remote, to);
        await on.forgetSeen();
        await app.run((kit) => kit.texts.splice(0));
        const lock = ["flock", on.mesh.stateOf("b"), "sh", "-c", "echo locked; sleep 4"];
        on.mesh.hosts.spawn("b", lock, { uid: 0, log: "lock-b" });
        await eventually("the rules are locked", () => on.mesh.log("lock-b").includes("locked"));
        // The size identifies the sender.
        const sent = senders.map(([remote, to], at) =>
          on.sendToLogs(remote, {
            ...to,
            sizes: Array(300).fill(at + 1),
            gapMs: 20,
            withinMs: 10_000,
          }),
        );
        await on.mesh.meshctl("delete", "workload", "open", "--now", "--yes");
        await Promise.all(sent);
        const texts = [...(await app.run((kit) => kit.texts)), ...(await on.textsSeenByApp())];
        const received = senders.map((_, at) => texts.filter((text) => text.length === at + 1));
        expect(received.map(({ length }) => length)).toEqual(senders.map(() => 300));
      });

      test("ends its flows with an access record at both ends, and `redirect remove` leaves no rule behind", async () => {
        const socket = "logged";
        for (let i = 0; i < 7; i++)
          expect(await on.sendToLogs(on.client, { socket })).toEqual([64]);
        await on.mesh.meshctl("delete", "workload", "logs", "--now", "--yes");
        for (const [host, cluster] of [
          ["a", /logs\.default\.mesh/],
          ["b", /^inbound\|5140\|\|$/],
        ] as const) {
          const line = await on.endedFlow(host, 7, cluster);
          expect(line).toMatchObject({ datagrams_sent: 7, response_flags: "-" });
          expect(line.downstream_peer_identity).toMatch(/\/sa\/client$/);
        }
        expect((await on.mesh.redirect("a", "remove")).code).toBe(0);
        const listRules = ["sh", "-c", "ip rule; ip -6 rule; nft list ruleset"];
        const left = await on.mesh.hosts.run("a", listRules, { uid: 0 });
        expect(left.stdout).not.toMatch(/554d|tproxy|ironmesh/i);
      });
    });
  });

const OPEN = { uid: UID.phones, port: 5_194 };
const OPEN_WORKLOAD = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: open }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${OPEN.uid} }
  services: [{ name: open, ports: [{ port: 514, targetPort: ${OPEN.port}, protocol: UDP }] }]
`;

const FEED = { uid: UID.chat, port: 5_193 };
const SUBSCRIBERS = 8;
/** Longer than an old process forwards datagrams after its upgrade. */
const OLD_PROCESS_MS = 5_000;

/** Starts a STRICT app that keeps sending to each client that has sent `subscribe`. */
async function startFeed(on: DatagramMesh): Promise<void> {
  const app = await on.mesh.remote("b", FEED.uid);
  await app.run(async (kit, port) => {
    const socket = kit.createSocket("udp4").on("error", () => {});
    socket.on("message", (bytes, from) => {
      const send = () => socket.send(bytes, from.port, from.address);
      if (bytes.toString() === "subscribe") setInterval(send, 200);
      else send();
    });
    await new Promise<void>((resolve) => socket.bind(port, () => resolve()));
  }, FEED.port);
  await on.mesh.apply(`
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: feed }
spec: { selector: { matchLabels: { app: feed } }, mtls: { mode: STRICT } }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: feed, labels: { app: feed } }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${FEED.uid} }
  services: [{ name: feed, ports: [{ port: 514, targetPort: ${FEED.port}, protocol: UDP }] }]
`);
}

/** Opens sockets that send once. The result waits until each receives through the new process. */
async function subscribe(on: DatagramMesh): Promise<() => Promise<void>> {
  const { vip4: host } = await on.mesh.vipOf("feed.default.mesh");
  await on.untilEchoed(on.client, { host });
  const names = Array.from({ length: SUBSCRIBERS }, (): string => crypto.randomUUID());
  await on.client.run(
    (kit, all, to) => {
      for (const name of all) {
        const socket = kit.createSocket("udp4").on("error", () => {});
        socket.on("message", () => kit.counts.set(name, 1)).send("subscribe", 514, to);
      }
    },
    names,
    host,
  );
  const untilAllReceive = () =>
    eventually(
      "all subscribers receive",
      () => on.client.run((kit, all) => all.every((name) => kit.counts.has(name)), names),
      20_000,
    );
  await untilAllReceive();
  return async () => {
    await on.client.run((kit, ms) => kit.sleep(ms).then(() => kit.counts.clear()), OLD_PROCESS_MS);
    await untilAllReceive();
  };
}

/** Starts a service with two apps. The result sends on 24 flows, and lists those of the first app. */
async function startPool(on: DatagramMesh): Promise<() => Promise<number[]>> {
  const apps = [
    await on.mesh.remote("b", UID.versionOne),
    await on.mesh.remote("b", UID.versionTwo),
  ] as const;
  await apps[0].run((kit, port) => kit.echoDatagrams(port), VERSIONS.one);
  await apps[1].run((kit, port) => kit.echoDatagrams(port), VERSIONS.two);
  await on.mesh.apply(
    `${poolMember(UID.versionOne, VERSIONS.one)}---${poolMember(UID.versionTwo, VERSIONS.two)}`,
  );
  const { vip4: host } = await on.mesh.vipOf("pool.default.mesh");
  return async () => {
    const flows: number[] = [];
    for (let i = 0; i < 24; i++) {
      await on.untilEchoed(on.client, { host, socket: `pool ${i}`, withinMs: 5_000 });
      if (await apps[0].run((kit) => kit.texts.splice(0).length > 0)) flows.push(i);
    }
    expect(flows.length % 24).toBeGreaterThan(0);
    return flows;
  };
}

const poolMember = (uid: number, port: number): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: pool-${port} }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${uid} }
  services: [{ name: pool, ports: [{ port: 514, targetPort: ${port}, protocol: UDP }] }]
`;

const GATEWAY = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: edge }
spec: { hosts: [a], serviceAccount: edge, process: { agent: true } }
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: public }
spec: { gatewayClassName: istio, listeners: [{ name: logs, port: 5353, protocol: UDP }] }
---
apiVersion: gateway.networking.k8s.io/v1alpha2
kind: UDPRoute
metadata: { name: logs }
spec: { parentRefs: [{ name: public }], rules: [{ backendRefs: [{ name: logs, port: 514 }] }] }
`;
