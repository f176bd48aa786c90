// Compares what a UDP program observes with and without the mesh (docs/reference/socket-behavior.md).
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, ADDRESS6, canRun, eventually, type HostName } from "#test/support/hosts/hosts.ts";

const can = await canRun("UDP socket behavior");
const PORT = {
  member: 5301,
  external: 5302,
  undeclared: 5303,
  gateway: 5304,
  echo: 5305,
  destination: 5306,
};

describe.each(can ? ["IPv4", "IPv6"] : [])("a UDP program between %s hosts", (family) => {
  const address = family === "IPv4" ? ADDRESS : ADDRESS6;
  let mesh: Mesh;
  let observer: string[];
  const run = async (host: HostName, verb: string, to: string, port: number): Promise<unknown> => {
    const { stdout, stderr } = await mesh.hosts.run(host, [...observer, verb, to, `${port}`], {
      uid: UID.client,
    });
    return stderr || JSON.parse(stdout);
  };

  beforeAll(async () => {
    mesh = await Mesh.up({
      agentArgs: ["--workers", "1"],
      addresses: family === "IPv4" ? undefined : address,
    });
    const source = new URL("../programs/udp-observer.py", import.meta.url).pathname;
    observer = ["/usr/bin/python3", mesh.hosts.publicDir.copy(source, "udp-observer.py")];
    for (const [host, log] of [
      ["b", "member"],
      ["b", "undeclared"],
      ["c", "external"],
    ] as const) {
      mesh.hosts.spawn(host, [...observer, "serve", `${PORT[log]}`], { uid: UID.datagrams, log });
      await eventually("the server listens", () => mesh.log(log).includes("listening"));
    }
    await mesh.meshctl("host", "grant", "add", "a", "default/edge");
    await mesh.apply(resources(address.c));
    await eventually(
      "the gateway serves",
      async () => typeof (await run("c", "observe", address.a, PORT.gateway)) === "object",
    );
  });
  afterAll(() => mesh?.down());

  test("sees the same DSCP, ECN, TTL and datagram boundaries on every path", async () => {
    const direct = await run("a", "observe", address.b, PORT.undeclared);
    expect(JSON.stringify(direct)).toContain("1 138 7, reply 117 249");
    const [member, external] = [
      await mesh.vipOf("marks.default.mesh"),
      await mesh.vipOf("marks.example.com"),
    ];
    const plain = [
      ["a", external.vip4, PORT.external],
      ["a", external.vip6, PORT.external],
      ["c", address.b, PORT.member],
    ] as const;
    const encrypted = [
      ["a", member.vip4, PORT.member],
      ["a", member.vip6, PORT.member],
      ["b", address.b, PORT.member],
      ["c", address.a, PORT.gateway],
    ] as const;
    for (const path of [...plain, ...encrypted])
      expect([path, await run(path[0], "observe", path[1], path[2])]).toEqual([path, direct]);
  });

  test("receives broadcast and multicast unless a policy restricts its port", async () => {
    const untilAnswered = async (expected: boolean): Promise<void> => {
      for (const to of family === "IPv4" ? ["255.255.255.255", "224.0.0.1"] : ["ff02::1"])
        await eventually(
          `a reply from ${to}: ${expected}`,
          async () => (await run("a", "broadcast", to, PORT.member)) === expected,
        );
    };
    await untilAnswered(true);
    for (const [kind, spec] of [
      ["PeerAuthentication", { mtls: { mode: "STRICT" } }],
      ["AuthorizationPolicy", {}],
    ] as const) {
      const metadata = { name: "closed" };
      await mesh.apply(
        JSON.stringify({ apiVersion: "security.istio.io/v1", kind, metadata, spec }),
      );
      await untilAnswered(false);
      await mesh.meshctl("delete", kind, metadata.name, "--now", "--yes");
      await untilAnswered(true);
    }
  });

  test("gets ECONNREFUSED once the server has exited, and no ICMP error quotes a member's datagram", async () => {
    const refused = "Connection refused";
    const filter = "icmp[0] = 3 or (icmp6 and ip6[40] = 1)";
    const tap = mesh.hosts.spawn(
      "c",
      ["tcpdump", "-i", "to-b", "-nl", "--immediate-mode", filter],
      { uid: 0, log: "icmp" },
    );
    await eventually("tcpdump listens", () => mesh.log("icmp").includes("listening on"));
    const ofMember = await run("a", "closed", address.b, PORT.member);
    expect(await run("a", "closed", address.b, PORT.undeclared)).toBe(refused);
    await eventually("the direct error is captured", () =>
      mesh.log("icmp").includes(`port ${PORT.undeclared}`),
    );
    tap.kill();
    expect(mesh.log("icmp")).not.toContain(`port ${PORT.member}`);
    expect(ofMember).toBe(refused);
    for (const host of ["a", "b", "c"] as const)
      expect([host, await run(host, "closed", address.b, PORT.member)]).toEqual([host, refused]);
    const { vip4 } = await mesh.vipOf("marks.example.com");
    expect(await run("a", "closed", vip4, PORT.external)).toBe(refused);
  });

  if (family === "IPv4")
    test("keeps its source port through an outage", async () => {
      const [client, app] = await Promise.all([
        mesh.remote("a", UID.client),
        mesh.remote("b", UID.datagrams),
      ]);
      await app.run((kit, port) => kit.echoDatagrams(port), PORT.echo);
      const options = {
        host: (await mesh.vipOf("marks.default.mesh")).vip4,
        port: PORT.echo,
        sizes: [9],
        socket: "kept",
        withinMs: 500,
      };
      const isEchoed = async () =>
        (await client.run((kit, given) => kit.datagrams(given), options)).length > 0;
      await eventually("a reply arrives", isEchoed);
      await mesh.hosts.cut("b");
      for (let i = 0; i < 20; i++) await isEchoed();
      expect(await isEchoed()).toBe(false);
      await mesh.hosts.run("c", ["ip", "link", "set", "to-b", "master", "eth0"], { uid: 0 });
      await eventually("replies arrive again", isEchoed);
      expect(await app.run((kit) => kit.sources)).toHaveLength(1);
    });

  if (family === "IPv4")
    test("sees the dialled address although its host prefers another, and may reply from either", async () => {
      const [log, preferred] = ["destination", "10.79.1.102"];
      mesh.hosts.spawn("b", [...observer, "serve-destination", `${PORT.destination}`], {
        uid: UID.datagrams,
        log,
      });
      await eventually("the server listens", () => mesh.log(log).includes("listening"));
      const script = `ip address add ${preferred}/32 dev eth0 && ip route add ${address.a} dev eth0 src ${preferred}`;
      expect((await mesh.hosts.run("b", ["sh", "-c", script], { uid: 0 })).code).toBe(0);
      expect(await run("a", "destination", address.b, PORT.destination)).toEqual([
        address.b,
        address.b,
      ]);
    });
});

const resources = (external: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: marks }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.datagrams} }
  services: [{ name: marks, ports: [{ port: ${PORT.member}, protocol: UDP }, { port: ${PORT.echo}, protocol: UDP }, { port: ${PORT.destination}, protocol: UDP }] }]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: external-marks }
spec:
  hosts: [marks.example.com]
  ports: [{ number: ${PORT.external}, name: udp, protocol: UDP }]
  resolution: STATIC
  endpoints: [{ address: "${external}" }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: edge }
spec: { hosts: [a], serviceAccount: edge, process: { agent: true } }
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: public }
spec: { gatewayClassName: istio, listeners: [{ name: marks, port: ${PORT.gateway}, protocol: UDP }] }
---
apiVersion: gateway.networking.k8s.io/v1alpha2
kind: UDPRoute
metadata: { name: marks }
spec: { parentRefs: [{ name: public }], rules: [{ backendRefs: [{ name: marks, port: ${PORT.member} }] }] }
`;
