// Tests that everything which worked under a name still works once the mesh answers for it. Real
// clients try each kind of port, name and source, before and after the declaration.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { appendFileSync } from "node:fs";
import { addContainer, type Container } from "#test/e2e/support/container.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { ON_CONSUL, startConsul } from "#test/e2e/support/two-servers.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { ADDRESS, ADDRESS6, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("names that the mesh takes");

/** Servers on a and on c. `banner` sends first, as sshd does. */
const PORT = { declared: 7201, http: 80, banner: 22, closed: 7203 } as const;
/** The zone of the hosts' resolver. Nothing listens at the first address of `two`. */
const ZONE = {
  "git.names.test": [ADDRESS.c, ADDRESS6.c],
  "dns.names.test": [ADDRESS.c],
  "static.names.test": [ADDRESS.c],
  "private.names.test": [ADDRESS.c],
  "two.names.test": [ADDRESS.b, ADDRESS.c],
  "self.names.test": [ADDRESS.a],
  "member.names.test": [ADDRESS.b],
  "short.corp.test": [ADDRESS.c],
  "legacy.service.consul": [ADDRESS.c],
};

const entry = (host: string, rest = "resolution: DNS", namespace = "default"): string => `---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: ${host}, namespace: ${namespace} }
spec: { hosts: [${host}], ports: [{ number: ${PORT.declared}, name: http, protocol: HTTP }], ${rest} }
`;
const CONSUL = ON_CONSUL.at(-1);
const REGISTRY_ONLY = `
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: { name: default }
spec: { outboundTrafficPolicy: { mode: REGISTRY_ONLY } }
`;
const STRICT = `
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: default }
spec: { mtls: { mode: STRICT } }
`;

if (can)
  describe("a name that the mesh answers for", () => {
    let mesh: Mesh;

    beforeAll(async () => {
      mesh = await Mesh.up({
        serverArgs: ON_CONSUL,
        prepare: (hosts) => {
          const etc = `/etc/netns/${hosts.namespaceOf("a")}`;
          appendFileSync(`${etc}/resolv.conf`, "search corp.test\n");
          appendFileSync(`${etc}/hosts`, `${ADDRESS.c} other Listed # comment\n`);
          return startConsul(hosts);
        },
      });
      await mesh.world.run((kit, zone) => {
        for (const [name, addresses] of Object.entries(zone))
          kit.names.set(name, { addresses, ttl: 60 });
      }, ZONE);
      for (const host of ["a", "c"] as const)
        await (await mesh.remote(host, 0)).run(
          (kit, port, name) => {
            for (const one of [port.declared, port.http])
              kit.createHttpServer((_, response) => response.end(name)).listen(one, "::");
            kit
              .createServer((socket) => socket.on("error", () => {}).end(name))
              .listen(port.banner, "::");
          },
          PORT,
          host,
        );
      await mesh.apply(STRICT);
    });
    afterAll(() => mesh?.down());

    /** The response's body, or curl's exit code: 7 if the connection was refused. */
    async function get(target: string): Promise<string> {
      const command = ["curl", "-s", "-m", "10", ...target.split(" ")];
      const { code, stdout } = await mesh.hosts.run("a", command, { uid: UID.client });
      return code === 0 ? stdout.trim() : `exit ${code}`;
    }
    async function getAll(targets: readonly string[]): Promise<Record<string, string>> {
      const found: Record<string, string> = {};
      for (const target of targets) found[target] = await get(target);
      return found;
    }
    const resolved = async (name: string): Promise<string> =>
      (await mesh.hosts.run("a", ["dig", "+short", name], { uid: UID.client })).stdout.trim();
    const consul = (path: string, body = "") =>
      mesh.hosts.run("c", ["curl", "-fsX", "PUT", "-d", body, `${CONSUL}/v1/${path}`], { uid: 0 });

    test("keeps its other ports when a ServiceEntry declares one", async () => {
      const expected = {
        [`telnet://git.names.test:${PORT.closed}`]: "exit 7",
        [`git.names.test:${PORT.declared}`]: "c",
        "git.names.test": "c",
        "-6 git.names.test": "c",
        "-H host:web git.names.test": "c",
        "telnet://git.names.test:22": "c",
        "telnet://static.names.test:22": "c",
        "telnet://two.names.test:22": "c",
        "telnet://short:22": "c",
        "telnet://self.names.test:22": "a",
        [`self.names.test:${PORT.declared}`]: "a",
        [`private.names.test:${PORT.declared}`]: "c",
        // A workload's STRICT port, which needs the client's identity.
        [`member.names.test:${BACKEND.http}/status/200`]: "status 200",
      };
      expect(await getAll(Object.keys(expected))).toEqual(expected);
      await mesh.apply(
        [
          ...["git", "self", "member"].map((name) => entry(`${name}.names.test`)),
          entry("short"),
          entry("two.names.test", "resolution: DNS_ROUND_ROBIN"),
          entry("static.names.test", "resolution: STATIC, endpoints: [{ address: 192.0.2.1 }]"),
          entry("private.names.test", 'resolution: DNS, exportTo: ["."]', "elsewhere"),
        ].join(""),
      );
      expect(await resolved("git.names.test")).toStartWith("240.240.");
      expect(await resolved("private.names.test")).toBe(ADDRESS.c);
      expect(await getAll(Object.keys(expected))).toEqual(expected);
      await eventually("the connection is logged", () =>
        mesh.log("agent-a").includes("PassthroughCluster|git.names.test:22"),
      );
    });

    test("gets mTLS if a declared port leads to a STRICT workload", async () => {
      for (const rest of [
        "resolution: DNS",
        "resolution: DNS_ROUND_ROBIN",
        "resolution: NONE",
        `resolution: STATIC, endpoints: [{ address: ${ADDRESS.b} }]`,
      ]) {
        await mesh.apply(
          entry("member.names.test", rest).replace(`${PORT.declared}`, `${BACKEND.http}`),
        );
        const body = await get(`member.names.test:${BACKEND.http}/status/200`);
        expect([rest, body]).toEqual([rest, "status 200"]);
      }
    });

    test("has no other ports if only the mesh knows it", async () => {
      expect(await get("telnet://retried.test:22")).toBe("exit 7");
      expect(await get("telnet://web:22")).toBe("exit 7");
    });

    test("may have any name as its endpoint that curl resolves", async () => {
      const endpoints = {
        "web.default.mesh": "status 200",
        "web.default.svc.cluster.local": "status 200",
        web: "status 200",
        short: "c",
        listed: "c",
        localhost: "a",
      };
      const names = Object.keys(endpoints);
      const bodies = async (targets: readonly string[]) =>
        Object.values(await getAll(targets.map((one) => `${one}/status/200`)));
      expect(await bodies(names)).toEqual(Object.values(endpoints));
      const aliases = names.map((address, at) =>
        entry(
          `alias${at}.test`,
          `resolution: DNS, endpoints: [{ address: ${address}, ports: { http: 80 } }]`,
        ),
      );
      await mesh.apply(aliases.join(""));
      expect(await bodies(names.map((_, at) => `alias${at}.test:${PORT.declared}`))).toEqual(
        Object.values(endpoints),
      );
    });

    test("keeps its other ports when Consul lists it, and gives 503 once an operator takes it out", async () => {
      const declared = `legacy.service.consul:${PORT.declared}`;
      const expected = { [declared]: "c", "telnet://legacy.service.consul:22": "c" };
      expect(await getAll(Object.keys(expected))).toEqual(expected);
      const instance = {
        Name: "legacy",
        Address: ADDRESS.c,
        Port: PORT.declared,
        Meta: { protocol: "http" },
      };
      await consul("agent/service/register", JSON.stringify(instance));
      await eventually("the mesh takes the name", async () =>
        (await resolved("legacy.service.consul")).startsWith("240.240."),
      );
      expect(await getAll(Object.keys(expected))).toEqual(expected);
      const query = ["dig", "-4", "+short", "@legacy.service.consul", "example.org"];
      expect((await mesh.hosts.run("a", query, { uid: UID.client })).stdout).toBe("192.0.2.53\n");
      const until = (code: string) =>
        eventually(`status ${code}`, async () => (await mesh.curl(declared)).code === code);
      await consul("agent/service/maintenance/legacy?enable=true");
      await until("503");
      await consul("agent/service/maintenance/legacy?enable=false");
      await until("200");
      await consul("agent/service/deregister/legacy");
      await until("503");
      await mesh.apply(entry("legacy.service.consul", "resolution: NONE"));
      expect(await resolved("legacy.service.consul")).toBe(ADDRESS.c);
    });

    test("loses its other ports under REGISTRY_ONLY, except those of a wildcard above it", async () => {
      await mesh.apply(`${REGISTRY_ONLY}---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: wildcard }
spec: { hosts: ["*.names.test"], ports: [{ number: 80, name: http, protocol: HTTP }] }
`);
      expect(await get("telnet://git.names.test:22")).not.toBe("c");
      expect(await get("git.names.test")).toBe("c");
    });
  });

/** Echo servers on every host. A Workload of b declares `guarded`. */
const UDP = { echo: 7211, guarded: 7212, closed: 7213 } as const;
const GUARDED = `---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: stats }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.datagrams} }
  services: [{ name: stats, ports: [{ port: ${UDP.guarded}, protocol: UDP }] }]
`;

for (const backend of can ? withRepeats("nft", "iptables") : [])
  describe(`UDP to a name that the mesh answers for, with the ${backend} redirect`, () => {
    let mesh: Mesh;
    let box: Container;

    beforeAll(async () => {
      mesh = await Mesh.up({
        agentArgs: ["--redirect", backend],
        prepare: async (hosts) => {
          box = await addContainer(hosts, "a");
          // Docker's DNAT rules match every local address, and so virtual IPs too.
          await box.publishDatagrams(53);
        },
      });
      await mesh.world.run((kit, zone) => {
        for (const [name, addresses] of Object.entries(zone))
          kit.names.set(name, { addresses, ttl: 60 });
      }, ZONE);
      for (const host of ["a", "b", "c"] as const)
        await (await mesh.remote(host, 0)).run(async (kit, { echo, guarded }) => {
          for (const port of [echo, guarded]) await kit.hearDatagrams(port);
        }, UDP);
    });
    afterAll(async () => {
      await box?.remove();
      await mesh?.down();
    });

    const run = async (...command: readonly string[]): Promise<string> =>
      (await mesh.hosts.run("a", command, { uid: UID.client })).stdout.trim();
    const dig = (...args: readonly string[]) => run("dig", "+short", "+tries=1", ...args);
    /** Sends 100 datagrams at once, and prints the number of replies, or the error. */
    const client = (name: string, port: number, family = 4): string[] => [
      "node",
      "-e",
      `const socket = require("dgram").createSocket("udp${family}");
      let replies = 0;
      const end = (text) => { console.log(String(text)); process.exit(); };
      socket.on("error", ({ code }) => end(code)).on("message", () => ++replies === 100 && end(100));
      socket.connect(${port}, "${name}", () => { for (let i = 0; i < 100; i++) socket.send("x"); });
      socket.on("connect", () => setTimeout(() => end(replies), 2000));`,
    ];
    const echo = (name: string, port: number = UDP.echo, family = 4) =>
      run(...client(`${name}.names.test`, port, family));
    const refusal = (name: string, family: string, port: number) =>
      dig(family, "-p", `${port}`, `@${name}`, "example.org");

    test("reaches the undeclared ports of the real machine, and its closed ports refuse", async () => {
      const check = async () => {
        expect(await echo("git")).toBe("100");
        expect(await echo("git", UDP.echo, 6)).toBe("100");
        expect(await echo("self")).toBe("100");
        expect(await dig("-4", "@dns.names.test", "example.org")).toBe("192.0.2.53");
        for (const family of ["-4", "-6"])
          expect(await refusal("git.names.test", family, UDP.closed)).toContain("refused");
      };
      await check();
      await mesh.apply(
        ["git", "dns", "self", "member"].map((name) => entry(`${name}.names.test`)).join(""),
      );
      expect(await dig("git.names.test")).toStartWith("240.240.");
      expect(await dig("git.names.test", "AAAA")).toStartWith("2001:2:");
      await check();
      // An echo server of this host listens on all addresses, and must not reply.
      expect(await refusal("web", "-4", UDP.echo)).toContain("refused");
    });

    test("passes a container's datagrams to other machines, but not to its host", async () => {
      const from = async (name: string) =>
        (await box.exec(...client(await dig(`${name}.names.test`), UDP.echo))).trim();
      await eventually("the container gets replies", async () => (await from("git")) === "100");
      expect(await from("self")).toBe("0");
      const answer = await box.exec(
        "dig",
        "+short",
        `@${await dig("dns.names.test")}`,
        "example.org",
      );
      expect(answer.trim()).toBe("192.0.2.53");
    });

    test("keeps the policies of a workload's port", async () => {
      await mesh.apply(`${STRICT}${GUARDED}`);
      // A flow queues only 64 datagrams while its session is dialled.
      expect(Number(await echo("member", UDP.guarded))).toBeGreaterThanOrEqual(64);
      expect(await echo("git")).toBe("100");
      await mesh.apply(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: nobody }
spec: {}
`);
      expect(await echo("member", UDP.guarded)).toBe("0");
    });

    test("reaches only declared ports under REGISTRY_ONLY", async () => {
      await mesh.apply(REGISTRY_ONLY);
      expect(await refusal("dns.names.test", "-4", 53)).toContain("refused");
      expect(await refusal("git.names.test", "-6", UDP.echo)).toContain("refused");
      await mesh.apply(
        entry("dns.names.test").replace(
          "ports: [",
          "ports: [{ number: 53, name: dns, protocol: UDP }, ",
        ),
      );
      expect(await dig("-4", "@dns.names.test", "example.org")).toBe("192.0.2.53");
    });
  });
