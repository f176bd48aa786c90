// A rolling deployment on a real Mesos, with the app, resources and agent options of
// docs/tasks/mesos.md. The tasks run on host b. No route has retries for a request that an app received.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { Marathon } from "#test/e2e/support/marathon.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import {
  fromGuide,
  MESOS_SECRET,
  Mesos,
  MOUNT_CGROUPS_V1,
  mesosSource,
} from "#test/e2e/support/mesos.ts";
import {
  asClient,
  describeOnPlatforms,
  ServerFiles,
  untilText,
  untilUnprotected,
} from "#test/e2e/support/platforms.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS } from "#test/support/hosts/hosts.ts";

const suite = await describeOnPlatforms("a deployment on Mesos");
const APP = JSON.parse(fromGuide("upgradeStrategy"));
const BATCH = APP.instances * APP.upgradeStrategy.maximumOverCapacity;
const PORTS = Array.from({ length: APP.instances + BATCH }, (_, i) => 31_000 + i);

/** Sends POSTs on reused and on new connections, and GETs through the pod. Prints each outcome. */
const LOAD = `const http = require("http");
const send = (url, options) => {
  const next = (text) => { console.log(text); setTimeout(send, 10, url, options); };
  http.request(url, options, (response) => response.toArray().then((body) => next(response.statusCode + " " + body.join("")), next))
    .on("error", ({ code }) => next(code)).end(options.method && "order");
};
process.on("SIGTERM", () => { globalThis.setTimeout = () => {}; });
for (const agent of [undefined, undefined, false, false]) send("http://shop-api/", { method: "POST", agent });
for (const agent of [undefined, false]) send("http://shop-web/call/shop-api", { agent });`;

/** Sends plaintext to every port of the app, and prints each response. */
const OUTSIDER = `setInterval(() => {
  for (const port of [${PORTS}])
    require("http").get({ host: "${ADDRESS.b}", port, agent: false, signal: AbortSignal.timeout(900) }, () => console.log("open", port))
      .on("error", () => console.log("closed"));
}, 250);`;

suite("a rolling deployment on Mesos", () => {
  let files: ServerFiles;
  let mesh: Mesh;
  let mesos: Mesos;
  let marathon: Marathon;

  beforeAll(async () => {
    files = new ServerFiles();
    const source = mesosSource("b", files.write("credential", `ironmesh:${MESOS_SECRET}`));
    const sources = files.write("sources.yaml", { sources: [{ name: "mesos", mesos: source }] });
    mesh = await Mesh.up({
      serverArgs: ["--sources", sources],
      prepare: async (hosts) => {
        hosts.mountCgroups = MOUNT_CGROUPS_V1;
        mesos = await new Mesos(hosts, "b").start();
        marathon = await new Marathon(mesos).subscribe();
      },
    });
    await mesh.meshctl("host", "grant", "add", "b", "default/shop-api", "default/shop-web");
    const policies = fromGuide("STRICT").replace("serviceAccounts: [", "$&default/client, ");
    await mesh.apply(`${fromGuide("TaskWorkload")}---\n${policies}`);
  });

  afterAll(async () => {
    await mesh?.down();
    mesos?.removeCgroups();
    files.remove();
  });

  async function launch(version: string, port: number) {
    const id = await marathon.launchApp(APP.id, {
      name: `${version}-${port}`,
      ports: [{ number: port, name: APP.portDefinitions[0].name }],
      healthPath: APP.healthChecks[0].path,
      quietMs: 2_000,
    });
    await marathon.untilHealthy(id);
    return { id, port };
  }
  const linesOf = (log: string): string[] => mesh.log(log).trim().split("\n");
  const untilAllRespond = (version: string) =>
    untilText(
      "20 tasks",
      async () => `${new Set(mesh.log("load").match(RegExp(`${version}-\\d+`, "g"))).size} tasks`,
    );

  test("of 20 tasks under load and STRICT loses no request, and admits no plaintext", async () => {
    await marathon.launchPod("/shop/web", [
      { name: "web", ports: [{ number: 31_100, name: "http" }] },
    ]);
    const old = await Promise.all(PORTS.slice(BATCH).map((port) => launch("v1", port)));
    await untilText("called by shop-web", () => asClient(mesh, "http://shop-web/call/shop-api"));
    await untilText("called by client", () => asClient(mesh, "http://shop-api/"));
    const load = mesh.hosts.spawn("a", ["node", "-e", LOAD], { uid: UID.client, log: "load" });
    mesh.hosts.spawn("c", ["node", "-e", OUTSIDER], { uid: UID.outside, log: "outsider" });
    await untilAllRespond("v1");

    // Like Marathon, it kills an old task when a new one is healthy, and does not wait for the mesh.
    // The next task reuses the port at once.
    const replace = async (freePort: number): Promise<void> => {
      const task = old.pop();
      if (task === undefined) return;
      await launch("v2", freePort);
      await marathon.kill(task.id);
      await replace(task.port);
    };
    await Promise.all(PORTS.slice(0, BATCH).map(replace));
    await untilAllRespond("v2");

    // The program exits when its last request has a response.
    load.kill();
    await untilText("exit 0", async () => `exit ${load.exitCode}`);
    const served = /^200 (v\d-\d+ called by client|200 v\d-\d+ called by shop-web)$/;
    console.log(
      `${linesOf("load").length} requests, ${linesOf("outsider").length} plaintext attempts`,
    );
    const failures = linesOf("load").filter((line) => !served.test(line));
    if (failures.length > 0)
      for (const log of ["agent-a", "agent-b"])
        console.error(log, mesh.log(log).replace(/^.*"response_code":200.*\n/gm, ""));
    expect(failures).toEqual([]);
    expect([...new Set(linesOf("outsider"))]).toEqual(["closed"]);
    await untilUnprotected(mesh, 0);
  });
});
