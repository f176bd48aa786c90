// Runs Dask, JMX and Erlang on their default random ports, under STRICT and an allow-list. The three
// workloads share both hosts, and each has `dynamicPorts: ALL`.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { chownSync, mkdirSync } from "node:fs";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { clusterResources } from "#test/e2e/support/dynamic-ports.ts";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { WireCapture } from "#test/e2e/support/wire-capture.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const SUITE = "programs with random ports";
const USERS = { dask: 62_451, jmx: 62_452, erlang: 62_453 };
type App = keyof typeof USERS;
const SECRET = "the_secret_payload";

/** The second worker fetches the first one's result from its random port. */
const DASK_JOB = `
from distributed import Client
with Client("${ADDRESS.b}:8786") as client:
    client.wait_for_workers(2)
    made = client.submit(str, "${SECRET}", workers="${ADDRESS.b}")
    print(client.submit(str.strip, made, workers="${ADDRESS.a}").result())
`;

if ((await canRun(SUITE)) && !isSkipped(SUITE, needsProgram("dask", "erl", "javac")))
  describe(SUITE, () => {
    let mesh: Mesh;

    beforeAll(async () => {
      mesh = await Mesh.up();
      const apps = Object.entries(USERS);
      for (const [app, uid] of apps) {
        mkdirSync(mesh.stateOf(app));
        chownSync(mesh.stateOf(app), uid, uid);
      }
      for (const host of ["a", "b"])
        await mesh.meshctl("host", "grant", "add", host, ...apps.map(([app]) => `default/${app}`));
      await mesh.apply(apps.map(([app, uid]) => clusterResources(app, uid, "ALL")).join("---"));
    });
    afterAll(() => mesh?.down());

    const as = (app: App) => ({
      uid: USERS[app],
      env: { HOME: mesh.stateOf(app), TMPDIR: mesh.stateOf(app) },
    });
    const start = (host: Member, app: App, command: readonly string[]) =>
      mesh.hosts.spawn(host, command, { ...as(app), log: app });

    /** `client` runs on a, and must print SECRET, which it gets from b. */
    async function expectEncrypted(app: App, client: readonly string[]): Promise<void> {
      const filter = `tcp and host ${ADDRESS.a} and host ${ADDRESS.b}`;
      const wire = await WireCapture.start(mesh.hosts, ["--immediate-mode", filter]);
      const { stdout, stderr } = await mesh.hosts.run("a", client, as(app), 100_000);
      expect(stdout, `${stderr}${mesh.log(app)}`).toContain(SECRET);
      expect(await wire.stop()).not.toContain(SECRET);
      const read = ["tcpdump", "-Z", "root", "-nqr", `${mesh.hosts.directory}/wire.pcap`];
      const packets = (await mesh.hosts.run("c", read, { uid: 0 })).stdout.split("\n");
      const withData = packets.filter((line) => / tcp [1-9]/.test(line));
      expect(withData).not.toBeEmpty();
      expect(withData.filter((line) => !/\.(15008|15946)\b/.test(line))).toEqual([]);
    }

    /** Every listener on b refuses an outsider, and denies a member outside the allow-list. */
    async function expectClosed(app: App): Promise<void> {
      const { stdout } = await mesh.hosts.run("b", ["ss", "-Htlne"], { uid: 0 });
      const ports = stdout
        .split("\n")
        .filter((line) => line.includes(` uid:${USERS[app]} `) && !line.includes("127.0.0.1"))
        .map((line) => Number(/:(\d+) /.exec(line)?.[1]));
      expect(Math.max(...ports)).toBeGreaterThanOrEqual(32_768);
      for (const port of new Set(ports)) {
        const dial = ["socat", "-", `TCP:${ADDRESS.b}:${port}`];
        const outsider = await mesh.hosts.run("c", dial, { uid: UID.outside, input: "x" });
        expect(outsider.stderr).toContain("Connection refused");
        await mesh.hosts.run("a", dial, { uid: UID.client, input: "x" });
        await eventually(`port ${port} denies the member`, () =>
          mesh
            .refusalsOf("b")
            .some(
              (one) =>
                one.downstream_peer_identity?.endsWith("/sa/client") &&
                JSON.stringify(one).includes(`:${port}"`),
            ),
        );
      }
    }

    test("Erlang nodes call each other", async () => {
      const node = (name: string, code: string) => [
        "erl",
        "-noshell",
        "-name",
        name,
        "-eval",
        code,
      ];
      start("b", "erlang", node(`one@${ADDRESS.b}`, "io:format(started)"));
      await eventually("the node starts", () => mesh.log("erlang").includes("started"), 30_000);
      const call = `io:format(rpc:call('one@${ADDRESS.b}', erlang, atom_to_list, [${SECRET}])), halt()`;
      await expectEncrypted("erlang", node(`two@${ADDRESS.a}`, call));
      await expectClosed("erlang");
    });

    test("a JMX client follows the RMI registry to the random port", async () => {
      const source = new URL("../programs/JmxPeer.java", import.meta.url).pathname;
      await runOrThrow(["javac", "-d", mesh.stateOf("jmx"), source]);
      const java = ["java", "-Xmx64m", "-XX:-UsePerfData", "-cp", mesh.stateOf("jmx")];
      const remote = ["port=9999", "authenticate=false", "ssl=false"].map(
        (option) => `-Dcom.sun.management.jmxremote.${option}`,
      );
      // The lab's hosts share one host name.
      const own = [`-Djava.rmi.server.hostname=${ADDRESS.b}`, `-D${SECRET}`];
      start("b", "jmx", [...java, ...remote, ...own, "JmxPeer"]);
      await eventually("the JVM starts", () => mesh.log("jmx").includes("started"), 30_000);
      await expectEncrypted("jmx", [...java, "JmxPeer", `${ADDRESS.b}:9999`]);
      await expectClosed("jmx");
    });

    test("Dask's workers exchange a result", async () => {
      start("b", "dask", ["dask", "scheduler"]);
      await eventually("it starts", () => mesh.log("dask").includes("Scheduler at"), 30_000);
      for (const host of ["a", "b"] as const)
        start(host, "dask", ["dask", "worker", `${ADDRESS.b}:8786`]);
      await expectEncrypted("dask", ["/usr/bin/python3", "-c", DASK_JOB]);
      await expectClosed("dask");
    });
  });
