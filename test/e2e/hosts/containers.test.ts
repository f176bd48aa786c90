// Tests containers on mesh hosts, simulated by a bridge, a network namespace and the container
// runtime's rules.

import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "bun:test";
import { addContainer, type Container } from "#test/e2e/support/container.ts";
import { talk } from "#test/e2e/support/echo-client.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, CLOSED_PORT, UID } from "#test/e2e/support/ports.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("containers");
const GATEWAY = "172.17.0.1";
const SHOP = 7100;
const PUBLISHED = 7200;
const SYSLOG = 5140;
const PUBLISHED_DATAGRAMS = 7201;
const HOST = "spiffe://mesh.local/ns/ironmesh-system/sa/host.a";

const shop = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: shop, labels: { app: shop } }
spec:
  hosts: [a]
  serviceAccount: client
  process: { uid: ${UID.datagrams} }
  services: [{ name: shop, ports: [{ port: ${SHOP}, protocol: HTTP }] }]
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: shop }
spec:
  selector: { matchLabels: { app: shop } }
  mtls: { mode: STRICT }`;

const published = (protocol: string, isExported = false): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: published }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { network: 172.17.0.0/16 }
  services: [{ name: published, export: ${isExported}, ports: [{ port: ${PUBLISHED}, protocol: ${protocol} }] }]`;

const datagrams = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: logs }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.datagrams} }
  services: [{ name: logs, ports: [{ port: 514, targetPort: ${SYSLOG}, protocol: UDP }] }]`;

const publishedDatagrams = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: published-datagrams }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { network: 172.18.0.0/16 }
  services: [{ name: published-datagrams, ports: [{ port: ${PUBLISHED_DATAGRAMS}, protocol: UDP }] }]`;

const phones = (port: number, mode: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: phones, labels: { app: phones } }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { network: 172.19.0.0/16 }
  services: [{ name: phones, ports: [{ port: ${port}, protocol: UDP }] }]
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: phones }
spec: { selector: { matchLabels: { app: phones } }, mtls: { mode: ${mode} } }`;

const VAULT = 7300;
const CURL_REFUSED = 7;
const CURL_TIMED_OUT = 28;
const vault = (mode: string): string =>
  phones(VAULT, mode)
    .replaceAll("phones", "vault")
    .replace("172.19", "172.20")
    .replace("UDP", "TCP");

const jobs = (address: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: jobs }
spec:
  hosts: [a]
  serviceAccount: client
  process: { network: ${address} }`;

/** Sends a request from c to the published port, inside the mTLS of an Istio sidecar. */
async function requestAsSidecar(mesh: Mesh): Promise<string> {
  const { certificates, keyPem: key } = mesh.clientKey();
  const options = {
    host: ADDRESS.b,
    port: PUBLISHED,
    key,
    cert: certificates.join("\n"),
    ALPNProtocols: ["istio"],
    rejectUnauthorized: false,
  };
  const input = `
    const socket = require("node:tls").connect(${JSON.stringify(options)});
    socket.once("data", () => socket.end()).pipe(process.stdout);
    socket.write("GET / HTTP/1.1\\r\\nhost: published\\r\\n\\r\\n");`;
  return (await mesh.hosts.run("c", ["node"], { uid: UID.outside, input })).stdout;
}

for (const backend of can ? withRepeats("iptables", "nft") : [])
  describe(`containers with the ${backend} redirect`, () => {
    let mesh: Mesh;
    let container: Container;
    const identityAtB = async (path: string) =>
      (await mesh.accessOf("b", path)).downstream_peer_identity;

    beforeAll(async () => {
      mesh = await Mesh.up({
        agentArgs: ["--redirect", backend],
        prepare: async (hosts) => {
          container = await addContainer(hosts, "a");
          const app = await hosts.nodeProgram(
            new URL("../programs/callers-app.ts", import.meta.url).pathname,
          );
          const command = ["node", app, ...[SHOP, SHOP + 1, SHOP + 2].map(String)];
          hosts.spawn("a", command, { uid: UID.datagrams, log: "callers-app" });
        },
      });
      await mesh.apply(shop);
    });
    afterAll(async () => {
      await container?.remove();
      await mesh?.down();
    });

    test("a container without a Workload has its host's identity, whether it dials a name or an address", async () => {
      expect(await container.curl("http://web/status/201?named")).toBe("status 201\n");
      expect(await identityAtB("/status/201?named")).toBe(HOST);
      const byAddress = `http://${ADDRESS.b}:${BACKEND.http}/status/201?address`;
      expect(await container.curl(byAddress)).toBe("status 201\n");
      expect(await identityAtB("/status/201?address")).toBe(HOST);
    });

    test("a container reaches its host's services at the bridge address, the host address and by name", async () => {
      for (const address of [GATEWAY, ADDRESS.a])
        expect(await container.curl(`http://${address}:${SHOP}/`)).toStartWith(
          `${container.address}, host ${address}`,
        );
      expect(await container.curl(`http://shop:${SHOP}/`)).toContain("host shop");
    });

    test("a Workload gives a container its own identity", async () => {
      await mesh.apply(jobs(container.address));
      expect(await container.curl("http://web/status/201?jobs")).toBe("status 201\n");
      expect(await identityAtB("/status/201?jobs")).toBe(
        "spiffe://mesh.local/ns/default/sa/client",
      );
    });

    test("under STRICT, only root reaches a container at its own address", async () => {
      const server = await addContainer(mesh.hosts, "b", 3);
      onTestFinished(() => server.remove());
      await server.publish(VAULT);
      const curl = async (uid: number, to: string): Promise<number> =>
        (await mesh.hosts.run("b", ["curl", "-s", "-m", "5", `http://${to}/`], { uid })).code;
      const until = (what: string, code: number) =>
        eventually(what, async () => (await curl(UID.outside, server.address)) === code, 30_000);
      await mesh.apply(vault("PERMISSIVE"));
      await until("the address is open while nothing is enforced", 0);
      await mesh.apply(vault("STRICT"));
      await until("the address is closed", CURL_REFUSED);
      expect([await curl(0, server.address), await curl(UID.outside, `vault:${VAULT}`)]).toEqual([
        0, 0,
      ]);
      await mesh.hosts.run("b", ["nft", "flush", "ruleset"], { uid: 0 });
      expect(await curl(UID.outside, server.address)).toBe(CURL_REFUSED);
      await eventually(
        "the rules are restored",
        async () => (await mesh.redirect("b", "status")).code === 0,
      );
      await mesh.apply(vault("PERMISSIVE"));
      await until("the address is open again", 0);
      // This host has no helper, so any container may be the named one.
      const named = (mode: string) => vault(mode).replace(/network: \S+/, "container: vault");
      await mesh.apply(named("STRICT"));
      await until("an unreported address is closed", CURL_TIMED_OUT);
      expect(await curl(0, server.address)).toBe(0);
      await mesh.apply(vault("PERMISSIVE"));
      await until("the address is open without the name", 0);
    });

    test("a call that the host's firewall drops fails, and the agent reports it", async () => {
      const nft = (rules: string) => mesh.hosts.run("a", ["nft", rules], { uid: 0 });
      const warning = async () =>
        (await mesh.status("a"))?.warnings.find(({ code }) => code === "local_path_blocked");
      const url = `http://${ADDRESS.b}:${BACKEND.http}/status/201`;
      await nft(
        'table inet deny { chain in { type filter hook input priority 0; iifname "docker0" drop; }; }',
      );
      await expect(container.curl(url)).rejects.toThrow("imed out");
      const { message } = await eventually("the agent warns", warning, 30_000);
      expect([message, await mesh.isReady("a")]).toEqual([
        expect.stringContaining("15007/tcp on docker0"),
        true,
      ]);
      await nft("delete table inet deny");
      expect(await container.curl(url)).toBe("status 201\n");
      await eventually("the warning ends", async () => !(await warning()), 30_000);
    });

    test("a container's connect() is refused while no server listens", async () => {
      const remote = await container.remote();
      for (const [host, port] of [
        ["web", 82],
        [ADDRESS.b, CLOSED_PORT],
      ] as const) {
        const { how } = await remote.run(
          (kit, to, at) => kit.converse({ host: to, port: at }),
          host,
          port,
        );
        expect([host, how]).toEqual([host, "refused"]);
      }
      expect(await talk(remote, { host: "raw", port: 9000 }, "up", "hello")).toBe("hello");
    });

    test("a container's connect() is refused while others are being refused", async () => {
      const { vip4 } = await mesh.vipOf("web.default.mesh");
      const program = `
import errno, socket
from concurrent.futures import ThreadPoolExecutor
def connect(_):
    with socket.socket() as client:
        client.settimeout(10)
        return client.connect_ex(("${vip4}", 82))
connect(0)  # the probe of the firewall
print(list(ThreadPoolExecutor(32).map(connect, range(5000))).count(errno.ECONNREFUSED))`;
      // On a busy machine, one command with all 20,000 attempts would exceed its time limit.
      for (let batch = 0; batch < 4; batch++)
        expect(Number(await container.exec("python3", "-c", program))).toBe(5_000);
    });

    test("a container's connections survive a conntrack flush, whichever side sends first", async () => {
      const remote = await container.remote();
      const flush = () => mesh.hosts.run("a", ["conntrack", "-F"], { uid: 0 });
      for (const to of [
        { host: "raw", port: 9000 },
        { host: ADDRESS.b, port: BACKEND.echo },
      ]) {
        expect(await talk(remote, to, to.host, "one")).toBe("one");
        await flush();
        expect(await talk(remote, to, to.host, "two")).toBe("two");
        const pendingReply = talk(remote, to, to.host, "three");
        await flush();
        expect(await pendingReply).toBe("three");
      }
    });

    test("two connections from one source port survive a conntrack flush, also after one closes, and never bypass the agent", async () => {
      const remote = await container.remote();
      const onB = (...command: readonly string[]) => mesh.hosts.run("b", command, { uid: 0 });
      const count = `table inet probe { chain in { type filter hook prerouting priority -300; iifname != "lo" pkttype host tcp dport { ${BACKEND.echo}, ${BACKEND.http} } counter; }; }`;
      expect((await onB("nft", count)).stderr).toBe("");
      const flush = () => mesh.hosts.run("a", ["conntrack", "-F"], { uid: 0 });
      const from = 40_000;
      const [first, second] = [
        { host: ADDRESS.b, port: BACKEND.echo, from },
        { host: ADDRESS.b, port: BACKEND.http, from },
      ] as const;
      const request = "GET /status/201 HTTP/1.1\r\nhost: web\r\n\r\n";
      const isServed = expect.stringContaining("HTTP/1.1 201");
      expect(await talk(remote, first, "first", "one")).toBe("one");
      expect(await talk(remote, second, "second", request)).toEqual(isServed);
      await flush();
      expect(
        await Promise.all([
          talk(remote, second, "second", request),
          talk(remote, first, "first", "two"),
        ]),
      ).toEqual([isServed, "two"]);
      await remote.run((kit) => void kit.sockets.get("first")?.destroy());
      await flush();
      expect(await talk(remote, second, "second", request)).toEqual(isServed);
      expect((await onB("nft", "list", "table", "inet", "probe")).stdout).toContain("packets 0 ");
      await onB("nft", "delete", "table", "inet", "probe");
    });

    test("a container's connection that predates the redirect survives a conntrack flush", async () => {
      const remote = await container.remote();
      const to = { host: ADDRESS.b, port: BACKEND.echo };
      await mesh.kill("a");
      await mesh.redirect("a", "remove");
      expect(await talk(remote, to, "older", "before")).toBe("before");
      mesh.startAgent("a");
      await mesh.untilServing("a");
      await mesh.hosts.run("a", ["conntrack", "-F"], { uid: 0 });
      expect(await talk(remote, to, "older", "after")).toBe("after");
    });

    test("a container's datagrams reach declared ports, by name and by address", async () => {
      const app = await mesh.remote("b", UID.datagrams);
      await app.run((kit, port) => kit.echoDatagrams(port), SYSLOG);
      await mesh.apply(datagrams);
      const remote = await container.remote();
      const vip = await eventually("the name logs resolves", async () => {
        const reply = await remote.run((kit, server) => kit.query(server, "logs"), ADDRESS.c);
        return reply.startsWith("240.") && reply;
      });
      // The network's first datagram is lost, as while the agent restarts.
      const nft = (rules: string) => mesh.hosts.run("a", ["nft", rules], { uid: 0 });
      await nft(
        "table inet lose { chain in { type filter hook input priority 0; udp dport 514 drop; }; }",
      );
      const lost = { host: vip, port: 514, sizes: [64], withinMs: 500 };
      expect(await remote.run((kit, options) => kit.datagrams(options), lost)).toEqual([]);
      await nft("delete table inet lose");
      for (const [host, port] of [
        [vip, 514],
        [ADDRESS.b, SYSLOG],
      ] as const)
        expect(
          await remote.run(
            (kit, to, at) =>
              kit.datagrams({ host: to, port: at, sizes: [64, 1_400, 1_473, 9_000] }),
            host,
            port,
          ),
        ).toEqual([64, 1_400, 1_473, 9_000]);
      const from = 'source_principal="spiffe://mesh.local/ns/default/sa/client"';
      expect(await mesh.metric("b", "ironmesh_udp_received_datagrams_total", from)).toBe(8);
    });

    test("a published UDP port sees the same client addresses before and after it is declared, and its flows outlast the Workload", async () => {
      const server = await addContainer(mesh.hosts, "b", 1);
      await server.publishDatagrams(PUBLISHED_DATAGRAMS);
      const request = async (): Promise<readonly string[]> => {
        const script = `exec 3<>/dev/udp/${ADDRESS.b}/${PUBLISHED_DATAGRAMS}; echo hello >&3; timeout 4 head -c 9 <&3`;
        const pending = (["a", "b", "c"] as const).map((host) =>
          mesh.hosts.run(host, ["bash", "-c", script], { uid: UID.outside }),
        );
        return (await Promise.all(pending)).map(({ stdout }) => stdout.trim());
      };
      const before = [ADDRESS.a, ADDRESS.b, ADDRESS.c];
      // A new bridge takes a moment to start forwarding.
      await eventually(
        "all containers get the same responses as before",
        async () => (await request()).join() === before.join(),
      );
      await mesh.apply(publishedDatagrams);
      expect(await request()).toEqual(before);
      const clients = await Promise.all(
        (["a", "b", "c"] as const).map((host) => mesh.remote(host, UID.outside)),
      );
      const options = { host: ADDRESS.b, port: PUBLISHED_DATAGRAMS, sizes: [1], socket: "kept" };
      const countReplies = () =>
        Promise.all(
          clients.map((one) =>
            one.run(async (kit, given) => (await kit.datagrams(given)).length, options),
          ),
        );
      expect(await countReplies()).toEqual([1, 1, 1]);
      await mesh.meshctl("delete", "workload", "published-datagrams", "--now", "--yes", "--wait");
      expect(await countReplies()).toEqual([1, 1, 1]);
      await server.remove();
    });

    test("a published UDP port sends no plaintext from or to another port while it is STRICT", async () => {
      const port = PUBLISHED_DATAGRAMS + 1;
      const server = await addContainer(mesh.hosts, "b", 2);
      await server.publishDatagrams(port);
      const onA = (...command: readonly string[]) => mesh.hosts.run("a", command, { uid: 0 });
      const counters = [80, 81, 82].map((from) => `udp sport ${from} counter;`).join(" ");
      await onA(
        "nft",
        `table inet wire { chain in { type filter hook prerouting priority -300; ${counters} }; }`,
      );
      const arrived = async (): Promise<string> => {
        const script = `exec 3<>/dev/udp/${ADDRESS.b}/${port}; echo via 5060 >&3; timeout 2 head -c 9 <&3`;
        await eventually(
          "the usual reply arrives",
          async () => (await onA("bash", "-c", script)).stdout === ADDRESS.a,
        );
        const unrelated = `import socket; s = socket.socket(type=socket.SOCK_DGRAM); s.bind(("", 82)); s.sendto(b"log", ("${ADDRESS.a}", 5060))`;
        await server.exec("python3", "-c", unrelated);
        const { stdout } = await onA("nft", "list", "table", "inet", "wire");
        return [...stdout.matchAll(/(\d+) counter packets [1-9]/g)].map(([, from]) => from).join();
      };
      await mesh.apply(phones(port, "STRICT"));
      expect(await arrived()).toBe("82");
      await mesh.apply(phones(port, "PERMISSIVE"));
      await eventually("all replies arrive", async () => (await arrived()) === "80,81,82");
      await server.remove();
    });

    test("a published TCP port sees the same client addresses before and after it is declared", async () => {
      const server = await addContainer(mesh.hosts, "b");
      await server.publish(PUBLISHED);
      const request = async (): Promise<readonly string[]> => {
        const url = `http://${ADDRESS.b}:${PUBLISHED}/`;
        const curl = ["curl", "-s", "-m", "5", url];
        const pending = (["a", "b", "c"] as const).map((host) =>
          mesh.hosts.run(host, curl, { uid: UID.outside }),
        );
        return (await Promise.all(pending)).map(({ stdout }) => stdout.trim());
      };
      const before = await request();
      expect(before).toEqual([ADDRESS.a, ADDRESS.b, ADDRESS.c]);
      for (const protocol of ["HTTP", "TCP"]) {
        await mesh.apply(published(protocol));
        expect([protocol, await request()]).toEqual([protocol, before]);
        expect(await container.curl(`http://published:${PUBLISHED}/`)).toBe(`${ADDRESS.a}\n`);
        // This request goes through the bridge that client and server share.
        expect(await server.curl(`http://${GATEWAY}:${PUBLISHED}/`)).toBe(`${GATEWAY}\n`);
        await mesh.apply(published(protocol, true));
        expect([protocol, await request()]).toEqual([protocol, before]);
        expect(await requestAsSidecar(mesh)).toEndWith(`${ADDRESS.c}\n`);
      }
      await server.remove();
    });

    test("the rewrite for the runtime's anti-spoofing rules keeps checksums valid", async () => {
      const run = async (...command: string[]): Promise<string> =>
        (await mesh.hosts.run("a", command, { uid: UID.outside })).stdout;
      expect(await run("curl", "-s", "http://web/status/201")).toBe("status 201\n");
      const counters = await run("nstat", "-asz", "*InCsumErrors");
      expect(counters).toMatch(/TcpInCsumErrors +0 /);
      expect(counters).not.toMatch(/Errors +[1-9]/);
    });

    test("a program can use one source port for two destinations, which NAT must translate", async () => {
      const script = `import socket
sockets = [socket.socket(), socket.socket()]
for one, to in zip(sockets, [("web", 80), ("raw", 9000)]):
    one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    one.bind(("", 31555))
    one.settimeout(5)
    one.connect(to)
sockets[1].send(b"echo")
print(sockets[1].recv(9).decode())`;
      const run = await mesh.hosts.run("a", ["/usr/bin/python3", "-c", script], {
        uid: UID.outside,
      });
      expect(run.stdout + run.stderr).toBe("echo\n");
    });

    test("a bridge that is created later is redirected too", async () => {
      const later = await addContainer(mesh.hosts, "a", 1);
      await eventually("the new container's requests are redirected", async () => {
        const body = await later.curl("http://web/status/201?later").catch(() => "");
        return body === "status 201\n";
      });
      expect(await identityAtB("/status/201?later")).toBe(HOST);
      await later.remove();
    });
  });
