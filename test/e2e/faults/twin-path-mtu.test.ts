// A datagram beyond the path MTU is fragmented only if its sender allows that. Each program runs on
// an undeclared port and on a declared one, and must give the same result.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { chownSync, copyFileSync, mkdirSync, writeFileSync } from "node:fs";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { addContainer } from "#test/e2e/support/container.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { ADDRESS, ADDRESS6, canRun, eventually, type HostName } from "#test/support/hosts/hosts.ts";
import { PeerPrograms } from "#test/support/hosts/peer-programs.ts";

const can = await canRun("fragments at the path MTU");
const MTU = 1_460;
const ECHO = { undeclared: 7001, declared: 7002 };
const QUIC = { undeclared: 4433, declared: 4434 };
const GATEWAY_PORT = 4435;
const FILE_BYTES = 10_000_000;
const LIMIT_MS = 120_000;
const FAMILIES = [
  { name: "IPv4", at: ADDRESS, ip: "ip -4", vip: "vip4", fitting: MTU - 28 },
  { name: "IPv6", at: ADDRESS6, ip: "ip -6", vip: "vip6", fitting: MTU - 48 },
] as const;

const resources = (external: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: files }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.datagrams} }
  services:
    - name: files
      ports:
        - { port: ${ECHO.declared}, name: echo, protocol: UDP }
        - { port: ${QUIC.declared}, name: quic, protocol: UDP }
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: external }
spec:
  hosts: [external.corp.test]
  resolution: STATIC
  endpoints: [{ address: "${external}" }]
  ports: [{ number: ${ECHO.declared}, name: echo, protocol: UDP }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: edge }
spec: { hosts: [a], serviceAccount: edge, process: { agent: true } }
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: public }
spec: { gatewayClassName: istio, listeners: [{ name: quic, port: ${GATEWAY_PORT}, protocol: UDP }] }
---
apiVersion: gateway.networking.k8s.io/v1alpha2
kind: UDPRoute
metadata: { name: files }
spec: { parentRefs: [{ name: public }], rules: [{ backendRefs: [{ name: files, port: ${QUIC.declared} }] }] }
`;
const CADDYFILE = `{
  admin off
  auto_https off
  default_sni files
}
https://:${QUIC.undeclared}, https://:${QUIC.declared} {
  tls cert key
  file_server
}`;
/** Counts before conntrack reassembles. */
const COUNTER = `add table inet wire; delete table inet wire; table inet wire { counter fragments {}; chain in {
  type filter hook prerouting priority -500
  iif eth0 ip frag-off & 0x3fff != 0 counter name fragments
  iif eth0 exthdr frag exists counter name fragments
}; }`;

for (const { name, at, ip, vip, fitting } of FAMILIES)
  timed(can, `${name} at an MTU of 1,460`, () => {
    let mesh: Mesh;
    let env: Record<string, string>;

    async function sh(host: HostName, script: string, uid = 0): Promise<string> {
      const command = ["sh", "-ec", `cd; ${script}`];
      const { code, stdout, stderr } = await mesh.hosts.run(host, command, { uid, env }, 30_000);
      if (code !== 0) throw new Error(`${script}: ${stderr.slice(-1_000)}`);
      return stdout.trim();
    }
    async function start(host: HostName, log: string, script: string, ready: string) {
      const as = { uid: UID.datagrams, env, log };
      mesh.hosts.spawn(host, ["sh", "-ec", `cd; exec ${script}`], as);
      await eventually(`${log} starts`, () => mesh.log(log).includes(ready), 30_000);
    }
    const onHosts = (hosts: readonly HostName[], script: string) =>
      Promise.all(hosts.map((host) => sh(host, script)));
    const onMembers = (script: string) => onHosts(["a", "b"], script);
    /** Each run discovers the path anew. */
    const forgetPaths = () => onMembers(`${ip} route flush cache; nft '${COUNTER}'; sleep 1.1`);

    beforeAll(async () => {
      mesh = await Mesh.up({ addresses: at });
      const home = mesh.stateOf("home");
      env = { ...(await PeerPrograms.unpack(mesh.hosts, "quic")).env, HOME: home };
      mkdirSync(home);
      chownSync(home, UID.datagrams, UID.datagrams);
      copyFileSync((await runOrThrow(["bash", "test/peers/caddy"])).trim(), `${home}/caddy`);
      copyFileSync("test/e2e/programs/dont-fragment.py", `${home}/sizes.py`);
      writeFileSync(`${home}/Caddyfile`, CADDYFILE);
      await sh(
        "b",
        `head -c ${FILE_BYTES} /dev/zero >file; mkdir received
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=files -keyout key -out cert`,
        UID.datagrams,
      );
      await start("b", "caddy", "./caddy run", "serving initial configuration");
      for (const host of ["b", "c"] as const)
        for (const port of Object.values(ECHO))
          await start(host, host + port, `python3 sizes.py serve ${at[host]} ${port}`, "listens");
      await mesh.meshctl("host", "grant", "add", "a", "default/edge");
      await mesh.apply(resources(at.c));
    }, LIMIT_MS);
    afterAll(() => mesh?.down(), LIMIT_MS);

    async function arrivals(address: string, port: number): Promise<string[]> {
      await forgetPaths();
      const call = `python3 sizes.py call ${address} ${port} ${fitting} ${fitting + 1} 4000`;
      const lines = (await sh("a", call, UID.client)).split("\n");
      // See "UDP and the path MTU" in docs/reference/socket-behavior.md.
      return name === "IPv6" ? lines.filter((line) => /^(want|dont) /.test(line)) : lines;
    }

    /** Returns the number of fragments on the link. `client` runs a script. */
    async function download(
      address: string,
      port: number,
      client = (script: string) => sh("a", script),
    ): Promise<number> {
      await forgetPaths();
      const get = `gtlsclient -q --exit-on-all-streams-close --download=received ${address} ${port} https://files/file`;
      expect(await client(`${get}; wc -c <received/file; rm received/file`)).toBe(`${FILE_BYTES}`);
      const counters = await onMembers("nft list counter inet wire fragments");
      return counters.reduce((sum, text) => sum + Number(/packets (\d+)/.exec(text)?.[1]), 0);
    }

    async function narrowLinks(): Promise<void> {
      for (const host of ["a", "b", "c"] as const) await sh(host, `ip link set eth0 mtu ${MTU}`);
    }
    /** Host c routes between a and b, and reports its MTU by ICMP. */
    async function narrowPath(): Promise<void> {
      await sh(
        "c",
        `ip link set eth0 mtu 1500; sysctl net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
        nft 'table inet router { chain out { type filter hook output priority 0
          icmp type redirect drop; icmpv6 type nd-redirect drop; }
          chain in { type filter hook prerouting priority -500
          ip daddr ${ADDRESS.c} meta l4proto udp meta length gt ${MTU} drop; }; }'
        for to in ${at.a} ${at.b}; do ${ip} route add $to dev eth0 mtu lock ${MTU}; done`,
      );
      await onMembers(`ip link set eth0 mtu 1500; ${ip} route add ${at.c} dev eth0 mtu ${MTU}`);
      await sh("a", `${ip} route add ${at.b} via ${at.c}`);
      await sh("b", `${ip} route add ${at.a} via ${at.c}`);
    }

    const ENDPOINTS = [
      ["with an agent", at.b, "files.default.mesh"],
      ["without an agent", at.c, "external.corp.test"],
    ] as const;
    async function compareArrivals(real: string, host: string): Promise<void> {
      const withoutMesh = await arrivals(real, ECHO.undeclared);
      expect(withoutMesh).toContain("want up 4000");
      expect(withoutMesh).not.toContain(`probe up ${fitting + 1}`);
      expect(await arrivals(real, ECHO.declared)).toEqual(withoutMesh);
      expect(await arrivals((await mesh.vipOf(host))[vip], ECHO.declared)).toEqual(withoutMesh);
    }

    test("a gateway sends no fragments to a QUIC client behind a narrower path", async () => {
      await sh("c", `nft '${COUNTER}'`);
      await sh("a", `${ip} route add ${at.c} dev eth0 mtu 1400`);
      expect(await download(at.a, GATEWAY_PORT, (script) => sh("c", script))).toBe(0);
      await sh("a", `${ip} route del ${at.c}`);
      expect(await sh("c", "nft list counter inet wire fragments")).toContain("packets 0 ");
    });

    if (name === "IPv4")
      test("a container's QUIC connection has no fragments", async () => {
        await narrowLinks();
        const box = await addContainer(mesh.hosts, "a");
        const variables = Object.entries(env).map(([key, value]) => `${key}=${value}`);
        const inBox = async (script: string) =>
          (await box.exec("env", ...variables, "sh", "-ec", `cd; ${script}`)).trim();
        try {
          await eventually("the bridge is redirected", async () =>
            (await sh("a", "ip rule")).includes("docker0"),
          );
          const { vip4 } = await mesh.vipOf("files.default.mesh");
          expect({
            withoutMesh: await download(at.b, QUIC.undeclared, inBox),
            virtualIp: await download(vip4, QUIC.declared, inBox),
          }).toEqual({ withoutMesh: 0, virtualIp: 0 });
        } finally {
          await box.remove();
        }
      });

    for (const [narrow, where] of [
      [narrowLinks, "on the link"],
      [narrowPath, "at a router"],
    ] as const) {
      test(`${where}: a download from quic-go to ngtcp2 has no fragments`, async () => {
        await narrow();
        expect({
          withoutMesh: await download(at.b, QUIC.undeclared),
          realAddress: await download(at.b, QUIC.declared),
          virtualIp: await download((await mesh.vipOf("files.default.mesh"))[vip], QUIC.declared),
        }).toEqual({ withoutMesh: 0, realAddress: 0, virtualIp: 0 });
      });

      if (name === "IPv6" && narrow === narrowLinks) continue;
      for (const [kind, real, host] of ENDPOINTS)
        test(`${where}: the same datagrams reach and leave an endpoint ${kind}`, () =>
          compareArrivals(real, host));
    }
    if (name === "IPv6") return;

    test("after one long datagram, a sender gets EMSGSIZE only if it forbids fragments", async () => {
      const first = (host: string, port: number): Promise<string> =>
        sh("a", `python3 sizes.py first ${host} ${port} ${fitting} ${fitting + 1}`, UID.client);
      await forgetPaths();
      const withoutMesh = await first(at.c, ECHO.undeclared);
      expect(withoutMesh).toContain(`do ${fitting + 1} EMSGSIZE ${MTU}`);
      expect(withoutMesh).toContain(`want ${fitting + 1} arrives`);
      await forgetPaths();
      await sh(
        "a",
        `python3 sizes.py first external.corp.test ${ECHO.declared} ${fitting + 1}`,
        UID.client,
      );
      expect(await first("external.corp.test", ECHO.declared)).toBe(withoutMesh);
    });

    test("the same datagrams arrive if both hosts exempt them from conntrack", async () => {
      const ports = `{ ${Object.values(ECHO)} }`;
      await onMembers(`nft 'table inet untracked { chain out { type filter hook output priority raw
        udp dport ${ports} notrack; udp sport ${ports} notrack; }; }'`);
      await compareArrivals(at.b, "files.default.mesh");
    });
  });
