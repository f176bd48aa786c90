// Tests headless services with a real ZooKeeper ensemble, whose members are written by mesh names.
// Each member binds to its own name and dials its peer by name, under STRICT mTLS.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { chownSync, mkdirSync, writeFileSync } from "node:fs";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { PeerPrograms } from "#test/support/hosts/peer-programs.ts";

const can = await canRun("a ZooKeeper ensemble");
const MEMBERS = ["a", "b"] as const;
const JARS = [
  "zookeeper",
  "zookeeper-jute",
  "slf4j-api",
  "slf4j-simple",
  "metrics-core",
  "snappy-java",
  "commons-cli",
  "commons-io",
  "netty-handler",
  "netty-common",
  "netty-transport",
];

const RESOURCES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: zk, labels: { app: zk } }
spec:
  hosts: [a, b]
  serviceAccount: zk
  process: { uid: ${UID.zookeeper} }
  probe: { tcpSocket: { port: 2181 } }
  services:
    - name: zk
      headless: true
      ports: [{ port: 2181, protocol: TCP }, { port: 2888, protocol: TCP }, { port: 3888, protocol: TCP }]
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: zk }
spec: { selector: { matchLabels: { app: zk } }, mtls: { mode: STRICT } }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: zk }
spec:
  selector: { matchLabels: { app: zk } }
  rules:
    - from: [{ source: { serviceAccounts: [zk] } }]
    - from: [{ source: { serviceAccounts: [client] } }]
      to: [{ operation: { ports: ["2181"] } }]
`;

if (can)
  describe("a headless service", () => {
    let mesh: Mesh;
    let java: readonly string[];

    beforeAll(async () => {
      mesh = await Mesh.up();
      const { root } = await PeerPrograms.unpack(mesh.hosts, "zookeeper");
      // test/peers/debian skips the packages that the machine has.
      const jars = JARS.flatMap((jar) => [root, ""].map((at) => `${at}/usr/share/java/${jar}.jar`));
      java = [
        "java",
        "-Xmx96m",
        "-XX:TieredStopAtLevel=1",
        "-XX:-UsePerfData",
        "-cp",
        jars.join(":"),
      ];
      for (const host of MEMBERS) await mesh.meshctl("host", "grant", "add", host, "default/zk");
      await mesh.apply(RESOURCES);
    });
    afterAll(() => mesh?.down());

    const asClient = async (...command: readonly string[]): Promise<string> =>
      (await mesh.hosts.run("a", command, { uid: UID.client }, 60_000)).stdout;

    function startMember(host: Member, id: number): void {
      const directory = mesh.stateOf(`zk-${host}`);
      mkdirSync(directory);
      chownSync(directory, UID.zookeeper, UID.zookeeper);
      writeFileSync(`${directory}/myid`, `${id}`);
      const config = [
        ...["tickTime=2000", "initLimit=10", "syncLimit=5", "clientPort=2181"],
        ...["admin.enableServer=false", `dataDir=${directory}`],
        ...MEMBERS.map((one, at) => `server.${at + 1}=${one}.zk.default.mesh:2888:3888`),
      ];
      writeFileSync(`${directory}/zoo.cfg`, config.join("\n"));
      const main = ["org.apache.zookeeper.server.quorum.QuorumPeerMain", `${directory}/zoo.cfg`];
      mesh.hosts.spawn(host, [...java, ...main], { uid: UID.zookeeper, log: `zk-${host}` });
    }

    test("resolves to the real addresses of its hosts before they are ready", async () => {
      const resolve = async (name: string) =>
        (await asClient("dig", "+short", name)).trim().split("\n").sort();
      expect(await resolve("zk")).toEqual([ADDRESS.a, ADDRESS.b]);
      expect(await resolve("b.zk.default.svc.cluster.local")).toEqual([ADDRESS.b]);
    });

    test("lets a ZooKeeper ensemble elect a leader, and serve a client by the service's name", async () => {
      MEMBERS.forEach((host, at) => void startMember(host, at + 1));
      const modeOf = async (host: Member) =>
        /Mode: (\w+)/.exec(
          await asClient("sh", "-c", `echo srvr | curl -sm 5 telnet://${host}.zk.default:2181`),
        )?.[1];
      const isElected = async () =>
        (await Promise.all(MEMBERS.map(modeOf))).sort().join() === "follower,leader";
      await eventually("a leader is elected", isElected, 40_000).catch((cause) => {
        throw new Error(`${cause}\n${mesh.log("zk-a").slice(-3_000)}`);
      });
      const cli = [...java, "org.apache.zookeeper.ZooKeeperMain", "-server"];
      await asClient(...cli, "zk:2181", "create", "/greeting", "hello");
      expect(await asClient(...cli, "b.zk.default.mesh:2181", "get", "/greeting")).toContain(
        "\nhello\n",
      );
    });

    test("stays under its policies, and warns about a route that its clients bypass", async () => {
      await asClient("sh", "-c", "echo x | curl -sm 5 telnet://b.zk.default:3888");
      await eventually("the client is denied", () =>
        mesh.refusalsOf("b").some((one) => one.downstream_peer_identity?.endsWith("/sa/client")),
      );
      const file = `${mesh.hosts.directory}/route.yaml`;
      writeFileSync(
        file,
        `apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: zk }
spec: { hosts: [zk], tcp: [{ route: [{ destination: { host: zk, port: { number: 2181 } } }] }] }`,
      );
      const { stdout, stderr } = await mesh.operate("apply", "-f", file);
      expect(stdout + stderr).toContain(
        "is headless, so clients that dial its names bypass its routes",
      );
    });
  });
