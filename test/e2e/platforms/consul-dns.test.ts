// Compares the mesh's answer for `NAME.service.consul` with Consul's own DNS, for each kind of instance.
// Consul is the client's resolver, and still answers for `NAME.service.dc1.consul`.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { appendFileSync, writeFileSync } from "node:fs";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { ON_CONSUL, startConsulWith } from "#test/e2e/support/two-servers.ts";
import { ADDRESS, ADDRESS6, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("Consul's DNS");

/** Servers on a and on c, which respond with the address that the client reached. */
const [PORT, OTHER_PORT] = [7201, 7202];
const METADATA = "169.254.169.254";
/** Nothing listens on these ports of b. */
const ZONE = {
  "db.cloud.test": [ADDRESS.c],
  "two.cloud.test": [ADDRESS.b, ADDRESS.c],
  "moving.cloud.test": [ADDRESS.c],
  "self.cloud.test": [ADDRESS.a],
  "member.cloud.test": [ADDRESS.b],
  "loopback.cloud.test": ["127.0.0.1"],
  "metadata.cloud.test": [METADATA],
};

interface Registration {
  readonly Service?: object;
  readonly [field: string]: unknown;
}
const at = (Address: string, more: object = {}): Registration => ({
  Service: { Address, ...more },
});
const check = (Status: string) => ({ Check: { Name: "check", Status } });
const tagged = (tag: string, Address: string) => ({
  TaggedAddresses: { [tag]: { Address, Port: 1 } },
});

/** The address that a client must reach, and the service's instances. */
const SERVICES: Record<string, readonly [string, ...Registration[]]> = {
  "host-name": [ADDRESS.c, { Service: { Address: "db.cloud.test", Tags: ["primary"] } }],
  "http-name": [ADDRESS.c, at("db.cloud.test", { Meta: { protocol: "http" } })],
  "absolute-name": [ADDRESS.c, at("db.cloud.test.")],
  "two-addresses": [ADDRESS.c, at("two.cloud.test")],
  "own-host": [ADDRESS.a, at("self.cloud.test")],
  moving: [ADDRESS.c, at("moving.cloud.test")],
  alias: [ADDRESS.c, at("node-address.service.consul")],
  "name-and-address": [ADDRESS.c, at("member.cloud.test"), at(ADDRESS.c)],
  "name-as-standby": [ADDRESS.c, at("db.cloud.test"), { ...at(ADDRESS.a), ...check("critical") }],
  "node-address": [ADDRESS.c, { Address: ADDRESS.c }],
  "node-name": [ADDRESS.c, { Address: "db.cloud.test" }],
  "node-tagged": [ADDRESS.c, { TaggedAddresses: { lan_ipv4: ADDRESS.c, wan: ADDRESS.a } }],
  "lan-tagged": [ADDRESS.c, at(ADDRESS.a, tagged("lan_ipv4", ADDRESS.c))],
  "ipv6-tagged": [ADDRESS6.c, at(ADDRESS6.a, tagged("lan_ipv6", ADDRESS6.c))],
  "wan-tagged": [ADDRESS.c, at(ADDRESS.c, tagged("wan", ADDRESS.a))],
  ipv6: [ADDRESS6.c, at(ADDRESS6.c)],
  "no-port": [ADDRESS.c, at(ADDRESS.c, { Port: 0 })],
  "weight-zero": [
    ADDRESS.c,
    { ...at(ADDRESS.c, { Weights: { Passing: 1, Warning: 0 } }), ...check("warning") },
  ],
  loopback: ["127.0.0.1", at("127.0.0.1")],
  "link-local": [METADATA, at(METADATA)],
};
const FORBIDDEN = {
  "to-loopback": at("loopback.cloud.test"),
  "to-metadata": at("metadata.cloud.test"),
  "to-hosts-file": at("only-in-hosts"),
  "to-mesh-name": at("web.default.mesh", { Port: 80 }),
};

const policy = (kind: string, spec: string): string => `
apiVersion: security.istio.io/v1
kind: ${kind}
metadata: { name: default }
spec: ${spec}
`;

if (can)
  describe("a service in Consul", () => {
    let mesh: Mesh;

    const run = (...command: string[]) => mesh.hosts.run("a", command, { uid: UID.client });
    const dig = async (...words: string[]) => (await run("dig", "+short", ...words)).stdout.trim();
    async function get(target: string): Promise<string> {
      const { code, stdout } = await run("curl", "-fsm", "20", target);
      return code === 0 ? stdout.trim() : "failed";
    }
    const setZone = (zone: Record<string, string[]>) =>
      mesh.world.run((kit, names) => {
        for (const [name, addresses] of Object.entries(names))
          kit.names.set(name, { addresses, ttl: 1 });
      }, zone);
    async function register(name: string, ...instances: readonly Registration[]): Promise<void> {
      for (const [i, instance] of instances.entries()) {
        const Service = { Service: name, Port: PORT, ...instance.Service };
        const body = JSON.stringify({
          Node: `${name}-${i}`,
          Address: ADDRESS.b,
          ...instance,
          Service,
        });
        const put = ["curl", "-sX", "PUT", "-d", body, `${ON_CONSUL.at(-1)}/v1/catalog/register`];
        expect((await mesh.hosts.run("c", put, { uid: 0 })).stdout.trim()).toBe("true");
      }
    }

    beforeAll(async () => {
      mesh = await Mesh.up({
        serverArgs: ON_CONSUL,
        prepare: (hosts) => {
          const etc = `/etc/netns/${hosts.namespaceOf("a")}`;
          writeFileSync(`${etc}/resolv.conf`, `nameserver ${ADDRESS6.c}\n`);
          appendFileSync(`${etc}/hosts`, "127.0.1.1 only-in-hosts self.cloud.test\n");
          return startConsulWith(hosts, [
            "-dns-port=53",
            `-recursor=${ADDRESS.c}`,
            `-hcl=addresses { dns = "${ADDRESS6.c}" }`,
          ]);
        },
      });
      await setZone(ZONE);
      await mesh.hosts.run("a", ["ip", "address", "add", METADATA, "dev", "lo"], { uid: 0 });
      for (const host of ["a", "c"] as const)
        await (await mesh.remote(host, 0)).run(
          (kit, ports) => {
            for (const port of ports)
              kit
                .createHttpServer(({ socket }, response) =>
                  response.end(socket.localAddress?.replace("::ffff:", "")),
                )
                .listen(port, "::");
          },
          [PORT, OTHER_PORT],
        );
      await mesh.apply(policy("PeerAuthentication", "{ mtls: { mode: STRICT } }"));
      for (const [name, [, ...instances]] of Object.entries(SERVICES))
        await register(name, ...instances);
      for (const [name, instance] of Object.entries(FORBIDDEN)) await register(name, instance);
      await register("member", at("member.cloud.test", { Port: BACKEND.http }));
      await eventually(
        "the mesh takes the last name",
        async () => (await dig("member.service.consul")).startsWith("240.240."),
        60_000,
      );
    });
    afterAll(() => mesh?.down());

    for (const [name, [address]] of Object.entries(SERVICES))
      test(`leads to the same machine as Consul's DNS, on every port: ${name}`, async () => {
        expect(await get(`${name}.service.dc1.consul:${PORT}`)).toBe(address);
        for (const port of [OTHER_PORT, PORT, PORT])
          expect(await get(`${name}.service.consul:${port}`)).toBe(address);
      });

    test("with a host name has the mesh's names, and keeps UDP, tags and SRV records", async () => {
      expect(await get("host-name.default.mesh")).toBe(ADDRESS.c);
      expect(await dig(`@${await dig("host-name.service.consul")}`, "example.org")).toBe(
        "192.0.2.53",
      );
      expect(await get(`primary.host-name.service.consul:${PORT}`)).toBe(ADDRESS.c);
      expect(await dig("host-name.service.consul", "SRV")).toBe(`1 1 ${PORT} db.cloud.test.`);
    });

    test("follows its host name to another machine", async () => {
      await setZone({ "moving.cloud.test": [ADDRESS.a] });
      await eventually(
        "the new address",
        async () => (await get(`moving.service.consul:${PORT}`)) === ADDRESS.a,
        60_000,
      );
    });

    test("cannot use a host name to reach loopback, a metadata service or a mesh name", async () => {
      for (const name of Object.keys(FORBIDDEN))
        for (const port of [80, PORT, OTHER_PORT])
          expect([name, await get(`${name}.service.consul:${port}/status/200`)]).toEqual([
            name,
            "failed",
          ]);
      expect(mesh.log("agent-a")).toContain(`${METADATA}: link-local`);
    });

    test("whose host name leads to a STRICT workload gets mTLS, and that workload's policies", async () => {
      const both = () =>
        Promise.all(
          ["dc1.consul", "consul"].map((zone) =>
            get(`member.service.${zone}:${BACKEND.http}/status/200`),
          ),
        );
      expect(await both()).toEqual(["status 200", "status 200"]);
      await mesh.apply(policy("AuthorizationPolicy", "{}"));
      expect(await both()).toEqual(["failed", "failed"]);
    });
  });
