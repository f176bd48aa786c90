// Tests Mesos tasks with real agents, real cgroups and both redirect backends. The master is a fake
// (test/support/server/mesos-master.ts). The test starts each task in the cgroup that Mesos'
// containerizer would create. All tasks have the uid of the workload `client`.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { ChildProcess } from "node:child_process";
import { mkdirSync } from "node:fs";
import { ADDRESS } from "../../support/hosts/hosts.ts";
import { MesosMaster } from "../../support/server/mesos-master.ts";
import { containerOf, type TestTask } from "../../support/server/mesos-messages.ts";
import { type Member, Mesh } from "../support/mesh.ts";
import {
  asClient,
  CONTAINERS,
  describeInFull,
  onlyCallers,
  ServerFiles,
  sourceOf,
  TASK_APP,
  untilText,
} from "../support/platforms.ts";
import { UID } from "../support/ports.ts";

const suite = await describeInFull("Mesos");
const ROOT = `ironmesh-test-${process.pid}`;
const V2 = "/sys/fs/cgroup";
/** Every task of this network gets the same address. */
const CNI_ADDRESS = "10.79.9.2";
const CNI_NETWORK = {
  cniVersion: "0.4.0",
  name: "tasks",
  type: "bridge",
  bridge: "mesos0",
  isDefaultGateway: true,
  ipam: { type: "static", addresses: [{ address: `${CNI_ADDRESS}/24`, gateway: "10.79.9.1" }] },
};
const rule = (name: string): string => `
---
apiVersion: ironmesh.dev/v1
kind: TaskWorkload
metadata: { name: ${name}, labels: { app: ${name} } }
spec:
  source: mesos
  mesos: { principal: marathon, name: ${name}.prod }
  serviceAccount: ${name}
  services: [{ name: ${name}, ports: [{ port: 80, protocol: HTTP }] }]`;

suite("Mesos tasks", () => {
  const master = new MesosMaster();
  const running = new Map<string, { task: TestTask; child: ChildProcess; cgroup: string }>();
  let files: ServerFiles;
  let mesh: Mesh;
  let v1 = "";
  let freezer = "";

  beforeAll(async () => {
    files = new ServerFiles();
    v1 = `${files.directory}/net_cls`;
    freezer = `${files.directory}/freezer`;
    for (const directory of [v1, freezer]) mkdirSync(directory);
    const socket = `${files.directory}/master.sock`;
    await master.listen(socket);
    Object.assign(master, { agents: [ADDRESS.a, ADDRESS.b], principals: ["marathon", "intruder"] });
    const mesos = {
      addresses: [`http://${ADDRESS.c}:5050`],
      cgroupRoot: ROOT,
      healthInterval: "200ms",
    };
    const sources = files.write("sources.yaml", { sources: [{ name: "mesos", mesos }] });
    const relay = `const net = require("net"); net.createServer((a) => { const b = net.connect("${socket}");
      for (const [from, to] of [[a, b], [b, a]]) from.on("error", () => {}).on("close", () => to.destroy()).pipe(to); }).listen(5050);`;
    const args = [
      ["--redirect", "iptables"],
      ["--redirect", "nft"],
      ["--sources", sources],
    ] as const;
    mesh = await Mesh.up(...args, undefined, async (hosts) => {
      hosts.mountCgroups = `mount -t cgroup2 none ${V2}; mount -t cgroup -o net_cls,net_prio none ${v1}; mount -t cgroup -o freezer none ${freezer}`;
      hosts.spawn("c", ["node", "-e", relay], { uid: 0, log: "relay" });
    });
  });

  afterAll(async () => {
    for (const id of running.keys()) await end(id);
    await mesh?.hosts.run("c", ["rmdir", `${V2}/${ROOT}`, `${v1}/${ROOT}`, `${freezer}/${ROOT}`], {
      uid: 0,
    });
    await mesh?.down();
    master.close();
    files.remove();
  });

  /**
   * Starts a task. With `classId` it runs in a cgroup v1, as the `cgroups/net_cls` isolator creates
   * it. With `isSilent` the master does not report it.
   */
  function launch(
    id: string,
    host: Member,
    port: number,
    more: Partial<TestTask> & { classId?: number; isSilent?: true } = {},
  ) {
    const { classId, isSilent, ...rest } = more;
    const task = {
      id,
      name: `${id.split(".")[0]}.prod`,
      agent: ADDRESS[host],
      ports: [{ number: port }],
      ...rest,
    };
    const cgroup = `${classId === undefined ? V2 : v1}/${ROOT}/${containerOf(id)}`;
    const script = `mkdir -p ${cgroup}; ${classId === undefined ? "" : `echo ${classId} > ${cgroup}/net_cls.classid;`}
      echo $$ > ${cgroup}/cgroup.procs; exec setpriv --reuid ${UID.client} --regid ${UID.client} --clear-groups node -e "$0"`;
    if (!isSilent) master.put({ ...task, state: "TASK_STAGING" });
    const as = { uid: 0, log: id, env: { NAME: id, PORT: `${port}` } };
    running.set(id, {
      task,
      cgroup,
      child: mesh.hosts.spawn(host, ["sh", "-ec", script, TASK_APP], as),
    });
    if (!isSilent) master.put(task);
    return task;
  }

  async function end(id: string): Promise<void> {
    const { task, child, cgroup } = running.get(id) ?? {};
    if (task === undefined || child === undefined || cgroup === undefined) return;
    running.delete(id);
    if (master.tasks.has(id)) master.put({ ...task, state: "TASK_KILLED" });
    if (child.kill("SIGKILL")) await new Promise((resolve) => child.once("exit", resolve));
    await mesh.hosts.run("c", ["rmdir", cgroup], { uid: 0 });
  }

  /** The agent's uid is exempt from the redirect, so this reaches the task itself. */
  async function callFrom(id: string, target: string): Promise<string> {
    const { agent, ports = [] } = running.get(id)?.task ?? {};
    const url = `http://127.0.0.1:${ports[0]?.number}/call/${target}`;
    const host = agent === ADDRESS.a ? "a" : "b";
    return (await mesh.hosts.run(host, ["curl", "-sS", "-m", "10", url], { uid: UID.agent }))
      .stdout;
  }

  const plainCall = (port: number) =>
    mesh.hosts.run("c", ["curl", "-sm5", `${ADDRESS.b}:${port}`], { uid: UID.outside });

  test("are plaintext endpoints under their discovery name, without any resource", async () => {
    launch("api.1", "b", 31_001);
    await untilText("200 api.1 called by undefined", () => asClient(mesh, "http://api-prod/"));
  });

  test("get no identity on a host that lacks the grant", async () => {
    launch("front.1", "a", 31_002);
    await mesh.apply(
      rule("api") +
        rule("front") +
        onlyCallers("api", "front", "api") +
        onlyCallers("front", "api", "front"),
    );
    await untilText("host a is not granted default/front", () => mesh.meshctl("status"));
    expect(await asClient(mesh, "http://api/")).toStartWith("503");
  });

  test("send and receive requests over mTLS, each with the identity of its cgroup", async () => {
    await mesh.meshctl("grant", "add", "a", "default/front");
    await mesh.meshctl("grant", "add", "b", "default/api");
    await untilText("200 api.1 called by front", () => callFrom("front.1", "api"));
    await untilText("200 front.1 called by api", () => callFrom("api.1", "front"));
    await untilText("403", () => asClient(mesh, "http://api/"));
    // The executor's health check connects the same way.
    expect(await callFrom("front.1", "127.0.0.1:31002")).toBe("200 front.1 called by front");
    const plain = await plainCall(31_001);
    expect([plain.stdout, plain.code === 0]).toEqual(["", false]);
  });

  test("of another framework get neither the identity nor the traffic, regardless of their name", async () => {
    launch("front.2", "a", 31_003, {
      principal: "intruder",
      labels: { "ironmesh.service": "api", app: "front" },
    });
    await untilText("3 tasks", async () => `${(await sourceOf(mesh))?.tasks} tasks`);
    await untilText("403", () => callFrom("front.2", "api"));
    for (let i = 0; i < 6; i++) expect(await callFrom("front.1", "api")).toContain("api.1 called");
    await end("front.2");
  });

  test("get the identity of the parent cgroup's Workload until the master reports them", async () => {
    await mesh.meshctl("grant", "add", "a", "default/unknown");
    await mesh.apply(`{ apiVersion: ironmesh.dev/v1, kind: Workload, metadata: { name: unknown },
      spec: { hosts: [a], serviceAccount: unknown, process: { cgroups: [${ROOT}] } } }`);
    launch("front.3", "a", 31_004, { isSilent: true });
    await untilText("200", () => callFrom("front.3", "web/unreported"));
    expect((await mesh.accessOf("b", "/unreported")).downstream_peer_identity).toEndWith(
      "/sa/unknown",
    );
    expect(await callFrom("front.1", "api")).toBe("200 api.1 called by front");
    await end("front.3");
  });

  test("reject plaintext from the start if they were reported while staging", async () => {
    const task = { id: "api.5", name: "api.prod", agent: ADDRESS.b, ports: [{ number: 31_008 }] };
    master.put({ ...task, state: "TASK_STAGING" });
    await untilText("31008", async () => (await mesh.redirect("b", "plan")).stdout);
    await untilText(
      "as planned",
      async () => (await mesh.redirect("b", "status", "--redirect", "nft")).stdout,
    );
    launch("api.5", "b", 31_008, { isSilent: true });
    await untilText("403", () => callFrom("api.5", "api"));
    expect((await plainCall(31_008)).stdout).toBe("");
    await end("api.5");
  });

  test("accept plaintext until they are reported, and then those connections are reset", async () => {
    const task = launch("api.6", "b", 31_009, { isSilent: true });
    await untilText("api.6 called by undefined", async () => (await plainCall(31_009)).stdout);
    const hold = `const socket = require("net").connect(31009, "${ADDRESS.b}", () => console.log("open"));
      socket.on("error", ({ code }) => console.log(code)).write("GET / HTTP/1.1\\r\\n");`;
    mesh.hosts.spawn("c", ["node", "-e", hold], { uid: UID.outside, log: "early" });
    await untilText("open", async () => mesh.log("early"));
    master.put(task);
    await untilText("ECONNRESET", async () => mesh.log("early"));
    expect((await plainCall(31_009)).stdout).toBe("");
    await end("api.6");
  });

  test("are counted under their TaskWorkload's name, so a new task adds no series", async () => {
    const requests = (host: Member, ...labels: string[]) =>
      mesh.metric(host, "istio_requests_total", ...labels);
    for (const host of ["a", "b"] as const) {
      expect(
        await requests(host, 'source_workload="front"', 'destination_workload="api"'),
      ).toBeGreaterThan(0);
      expect(
        (await requests(host, '_workload="api-')) + (await requests(host, '_workload="front-')),
      ).toBe(0);
    }
    // The client's agent may still list the task that the previous test killed.
    await untilText("called by front", () => callFrom("front.1", "api"));
    // The server accepts the hosts' reports under these names. The command exits with 1 for a
    // minute after the denials of earlier tests.
    const edges = async () => (await mesh.operate("edges", "--workloads")).stdout;
    await untilText(
      "true",
      async () => `${/^\S*front\S* +\S*api\b/m.test(await edges())} ${await edges()}`,
    );
  });

  test("in a CNI network have their own identity, which a task that reuses the address does not inherit", async () => {
    const { vip4 } = await mesh.vipOf("api");
    const inCni = async (id: string, more: object = {}) => {
      const task = { id, name: "front.prod", agent: ADDRESS.a, ...more };
      const cgroup = `${freezer}/${ROOT}/${containerOf(id)}`;
      const script = `mkdir -p ${cgroup}; echo $$ > ${cgroup}/cgroup.procs; exec unshare -n env NAME=${id} PORT=80 node -e "$0"`;
      const child = mesh.hosts.spawn("a", ["sh", "-ec", script, `${TASK_APP}; console.log("up")`], {
        uid: 0,
        log: id,
      });
      running.set(id, { task, child, cgroup });
      await untilText("up", async () => mesh.log(id));
      const env = {
        CNI_COMMAND: "ADD",
        CNI_CONTAINERID: id,
        CNI_IFNAME: "eth0",
        CNI_NETNS: `/proc/${child.pid}/ns/net`,
        CNI_PATH: `${CONTAINERS}/usr/lib/cni`,
      };
      const added = await mesh.hosts.run("a", [`${env.CNI_PATH}/bridge`], {
        uid: 0,
        env,
        input: JSON.stringify(CNI_NETWORK),
      });
      expect(added.stdout).toContain(CNI_ADDRESS);
      master.put(task);
    };
    const call = async () =>
      (
        await mesh.hosts.run("a", ["curl", "-sS", "-m", "10", `${CNI_ADDRESS}/call/${vip4}`], {
          uid: UID.agent,
        })
      ).stdout;
    await inCni("front.5");
    await untilText("200 api.1 called by front", call);
    master.isFrozen = true;
    const ended = master.tasks.get("front.5") as TestTask;
    master.tasks.delete("front.5");
    await end("front.5");
    await inCni("front.6", { principal: "intruder" });
    await untilText("403", call);
    master.isFrozen = false;
    master.put({ ...ended, state: "TASK_KILLED" });
    await end("front.6");
  });

  test("in cgroups v1 get their identity by net_cls", async () => {
    launch("api.2", "b", 31_005, { classId: 0x12_0001 });
    launch("front.4", "a", 31_006, { classId: 0x12_0002 });
    for (const id of ["api.1", "front.1"]) await end(id);
    await untilText("200 api.2 called by front", () => callFrom("front.4", "api"));
    await untilText("200 front.4 called by api", () => callFrom("api.2", "front"));
  });

  test("receive no requests while unhealthy, but can still send them", async () => {
    const task = master.tasks.get("api.2") as TestTask;
    master.put({ ...task, healthy: false });
    await untilText("503", () => callFrom("front.4", "api"));
    expect(await callFrom("api.2", "front")).toBe("200 front.4 called by api");
    // The executor's health check connects the same way.
    expect(await callFrom("api.2", "127.0.0.1:31005")).toBe("200 api.2 called by api");
    master.put({ ...task, healthy: true });
    await untilText("200", () => callFrom("front.4", "api"));
  });

  test("keep their identities while the master is down, across server and agent restarts", async () => {
    master.isFrozen = true;
    master.drop();
    await mesh.kill("server");
    mesh.startServer();
    await untilText("UNREACHABLE", () => mesh.meshctl("status"));
    await mesh.apply(rule("later")); // creates a new config version from the stored state
    expect(await callFrom("front.4", "api")).toBe("200 api.2 called by front");
    await mesh.kill("a");
    mesh.startAgent("a");
    await untilText("200 api.2 called by front", () => callFrom("front.4", "api"));
  });

  test("do not pass on their identity when Mesos reuses a class id while the master is down", async () => {
    await end("front.4");
    launch("other.1", "a", 31_007, { classId: 0x12_0002, isSilent: true });
    await untilText("403", () => callFrom("other.1", "api"));
  });
});
