// Tests that everything which worked under a name still works once the mesh answers for it. Real
// clients try each kind of port, name and source, before and after the declaration.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { appendFileSync } from "node:fs";
import { ADDRESS, ADDRESS6, canRun, eventually } from "../../support/hosts/hosts.ts";
import { Mesh } from "../support/mesh.ts";
import { BACKEND, UID } from "../support/ports.ts";
import { ON_CONSUL, startConsul } from "../support/two-servers.ts";

const can = process.env["IRONMESH_TIER"] === "full" && (await canRun("names that the mesh takes"));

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
      mesh = await Mesh.up([], [], ON_CONSUL, undefined, (hosts) => {
        const etc = `/etc/netns/${hosts.namespaceOf("a")}`;
        appendFileSync(`${etc}/resolv.conf`, "search corp.test\n");
        appendFileSync(`${etc}/hosts`, `${ADDRESS.c} other Listed # comment\n`);
        return startConsul(hosts);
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
      expect(mesh.log("agent-a")).toContain("PassthroughCluster|git.names.test:22");
    });

    test("keeps a UDP port that the ServiceEntry declares, and refuses the others", async () => {
      const query = async () => {
        const command = ["dig", "-4", "+short", "+tries=1", "@dns.names.test", "example.org"];
        return (await mesh.hosts.run("a", command, { uid: UID.client })).stdout.trim();
      };
      expect(await query()).toBe("192.0.2.53");
      const tcpOnly = entry("dns.names.test");
      await mesh.apply(tcpOnly);
      expect(await query()).toContain("connection refused");
      await mesh.apply(
        tcpOnly.replace("ports: [", "ports: [{ number: 53, name: dns, protocol: UDP }, "),
      );
      expect(await query()).toBe("192.0.2.53");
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
      await mesh.apply(`
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: { name: default }
spec: { outboundTrafficPolicy: { mode: REGISTRY_ONLY } }
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: wildcard }
spec: { hosts: ["*.names.test"], ports: [{ number: 80, name: http, protocol: HTTP }] }
`);
      expect(await get("telnet://git.names.test:22")).not.toBe("c");
      expect(await get("git.names.test")).toBe("c");
    });
  });
