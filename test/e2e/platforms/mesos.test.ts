// Tests the tasks of a real Mesos with both redirect backends. Hosts a and b each run a cluster, which
// is a source of its own. All tasks have the uid of the workload `client`.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { TASK_WAIT_MS } from "#agent/proxy/connect-check/new-tasks.ts";
import { type Container, Marathon } from "#test/e2e/support/marathon.ts";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import {
  CNI_ADDRESS,
  MESOS_SECRET,
  Mesos,
  MOUNT_CGROUPS_V1,
  mesosSource,
} from "#test/e2e/support/mesos.ts";
import {
  asClient,
  describeOnPlatforms,
  keepCallingPlain,
  onlyCallers,
  ServerFiles,
  servicePorts,
  sourceOf,
  untilAcked,
  untilText,
  untilUnprotected,
} from "#test/e2e/support/platforms.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS } from "#test/support/hosts/hosts.ts";

const suite = await describeOnPlatforms("Mesos");
const rule = (name: string, host: Member, selector = `app: /prod/${name}`): string => `
---
apiVersion: ironmesh.dev/v1
kind: TaskWorkload
metadata: { name: ${name}, labels: { app: ${name} } }
spec:
  source: ${host}
  mesos: { principal: marathon, ${selector} }
  serviceAccount: ${name}
  services: [{ name: ${name}, ports: [{ port: 80, protocol: HTTP }] }]`;

suite("Mesos tasks", () => {
  const running = new Map<string, { id: string; by: Marathon; host: Member; port: number }>();
  const mesos = {} as Record<Member, Mesos>;
  const marathon = {} as Record<Member, Marathon>;
  let intruder: Marathon;
  let files: ServerFiles;
  let mesh: Mesh;

  beforeAll(async () => {
    files = new ServerFiles();
    const credential = files.write("credential", `ironmesh:${MESOS_SECRET}`);
    const members = ["a", "b"] as const;
    const sources = members.map((name) => ({ name, mesos: mesosSource(name, credential) }));
    mesh = await Mesh.up({
      agentArgsOnA: ["--redirect", "iptables"],
      agentArgs: ["--redirect", "nft"],
      serverArgs: ["--sources", files.write("sources.yaml", { sources })],
      prepare: async (hosts) => {
        hosts.mountCgroups = MOUNT_CGROUPS_V1;
        for (const host of members) {
          mesos[host] = await new Mesos(hosts, host).start();
          marathon[host] = await new Marathon(mesos[host]).subscribe();
        }
        intruder = await new Marathon(mesos.a, "intruder").subscribe();
      },
    });
  });

  afterAll(async () => {
    await mesh?.down();
    for (const cluster of Object.values(mesos)) cluster.removeCgroups();
    files.remove();
  });

  /** Starts `api.1` as an instance of the app /prod/api, unless `more` has another `app` or a `pod`. */
  async function launch(
    name: string,
    host: Member,
    port: number,
    more: Partial<Container> & { app?: string; pod?: string; by?: Marathon } = {},
  ) {
    const { app = `/prod/${name.split(".")[0]}`, pod, by = marathon[host] } = more;
    const container = { name, ports: [{ number: port }], ...more };
    const id = await (pod === undefined
      ? by.launchApp(app, container)
      : by.launchPod(pod, [container, { name: "agent", ports: [] }]));
    running.set(name, { id, by, host, port });
  }

  async function end(name: string): Promise<void> {
    const task = running.get(name);
    await task?.by.kill(task.id);
  }

  /** The agent's uid is exempt from the redirect, so this reaches the task itself. */
  async function at(name: string, path: string): Promise<string> {
    const { host = "a", port } = running.get(name) ?? {};
    const curl = ["curl", "-sS", "-m", "10", `http://127.0.0.1:${port}${path}`];
    return (await mesh.hosts.run(host, curl, { uid: UID.agent })).stdout;
  }
  const callFrom = (name: string, target: string) => at(name, `/call/${target}`);

  const plainCall = (port: number) =>
    mesh.hosts.run("c", ["curl", "-sm5", `${ADDRESS.b}:${port}`], { uid: UID.outside });

  test("are plaintext endpoints under their discovery name, without any resource", async () => {
    await launch("api.1", "b", 31_001, { healthPath: "/health" });
    await untilText("200 api.1 called by undefined", () => asClient(mesh, "http://api-prod/"));
  });

  test("do not join the service of another app by a label", async () => {
    await launch("other.1", "b", 31_030, { labels: { "ironmesh.service": "api-prod" } });
    await untilText("other.1", () => at("other.1", "/"));
    await untilText("/prod/other is left out", () => mesh.meshctl("status"));
    await untilAcked(mesh);
    for (let i = 0; i < 8; i++) expect(await asClient(mesh, "http://api-prod/")).toContain("api.1");
    await end("other.1");
  });

  test("keep port 80 on their first port beside VIPs, and get no service port from a low dynamic one", async () => {
    const labels = { "VIP_3798f247-30d5-46d5-a131-ed2900df4fe6": "first:81", VIP_1: "/second:82" };
    const ports = [{ number: 6416, labels }, { number: 6417 }];
    await launch("vips.1", "b", 6416, { ports, labels: { vip_port0: "tcp://third:83" } });
    for (const target of ["vips-prod", "first:81", "second:82", "third:83"])
      await untilText("200 vips.1", () => asClient(mesh, `http://${target}/`));
    expect(await servicePorts(mesh, "vips-prod")).toEqual([80]);
    await end("vips.1");
  });

  test("are an error on a host that lacks the grant", async () => {
    await launch("front.1", "a", 31_002);
    await mesh.apply(
      rule("api", "b") +
        rule("front", "a") +
        onlyCallers("api", "front", "api") +
        onlyCallers("front", "api", "front"),
    );
    await untilUnprotected(mesh, 2, "host a is not granted default/front");
    expect(await asClient(mesh, "http://api/")).toStartWith("503");
  });

  test("send and receive requests over mTLS, each with the identity of its cgroup", async () => {
    await mesh.meshctl("host", "grant", "add", "a", "default/front");
    await mesh.meshctl("host", "grant", "add", "b", "default/api");
    await untilText("200 api.1 called by front", () => callFrom("front.1", "api"));
    await untilText("200 front.1 called by api", () => callFrom("api.1", "front"));
    await untilText("403", () => asClient(mesh, "http://api/"));
    // The executor's health check connects the same way.
    expect(await callFrom("front.1", "127.0.0.1:31002")).toBe("200 front.1 called by front");
    await untilAcked(mesh);
    const plain = await plainCall(31_001);
    expect([plain.stdout, plain.code === 0]).toEqual(["", false]);
    await untilUnprotected(mesh, 0);
  });

  test("of another framework get neither the identity nor the traffic, regardless of their name", async () => {
    await launch("front.2", "a", 31_003, {
      by: intruder,
      labels: { "ironmesh.service": "api", app: "front" },
    });
    await untilText("2 tasks", async () => `${(await sourceOf(mesh))?.tasks} tasks`);
    await untilText("403", () => callFrom("front.2", "api"));
    for (let i = 0; i < 6; i++) expect(await callFrom("front.1", "api")).toContain("api.1 called");
    await end("front.2");
  });

  test("of a pod or of a similar id do not get the identity of an app's name", async () => {
    await mesh.meshctl("host", "grant", "add", "b", "default/admin", "default/db");
    await mesh.apply(rule("admin", "b", "name: admin") + rule("db", "b", "name: db.prod"));
    await launch("admin", "b", 31_010, { pod: "/tenant/pod" });
    await launch("similar", "b", 31_011, { app: "/db.prod" });
    // Once this later task has its identity, the host knows the earlier ones too.
    await launch("real", "b", 31_012, { app: "/admin" });
    await untilText("real called by admin", () => callFrom("real", "admin"));
    for (const name of ["admin", "similar"]) {
      await untilText("200 real", () => callFrom(name, "admin"));
      expect(await callFrom(name, "admin")).not.toMatch(/by (admin|db)/);
    }
    await Promise.all(["admin", "similar", "real"].map(end));
  });

  test("of a pod share one identity, and the executor's port rejects plaintext", async () => {
    await mesh.meshctl("host", "grant", "add", "b", "default/cart");
    await mesh.apply(rule("cart", "b", "pod: /prod/cart") + onlyCallers("cart", "front", "cart"));
    await launch("main", "b", 31_013, { pod: "/prod/cart" });
    await untilText("200 main called by front", () => callFrom("front.1", "cart"));
    await untilText("200 main called by cart", () => callFrom("main", "cart"));
    await untilAcked(mesh);
    expect((await plainCall(31_013)).stdout).toBe("");
    await untilUnprotected(mesh, 0);
    await end("main");
  });

  test("are an error if Mesos gives them one of the agent's ports", async () => {
    await launch("api.3", "b", 15_008, { startFile: "/never" });
    await untilUnprotected(mesh, 1, "port 15008 of host b belongs to the agent");
    expect(await callFrom("front.1", "api")).toBe("200 api.1 called by front");
    await end("api.3");
  });

  test("reject plaintext from the start if they were reported before they listen", async () => {
    await launch("api.5", "b", 31_008, { startFile: `${files.directory}/start` });
    await untilText("31008", async () => (await mesh.redirect("b", "plan")).stdout);
    await untilText(
      "the rules are as planned",
      async () => (await mesh.redirect("b", "status", "--redirect", "nft")).stdout,
    );
    files.write("start", "");
    await untilText("api.5", () => at("api.5", "/"));
    expect((await plainCall(31_008)).stdout).toBe("");
    await end("api.5");
  });

  test.each([
    ["front", "a", 31_020, "api"],
    ["api", "b", 31_021, "front"],
  ] as const)(
    "that start before their report get their identity for the first call, and take no plaintext: %s",
    async (app, host, port, firstCall) => {
      const name = `${app}.7`;
      const stopCalling = await keepCallingPlain(mesh, host, port);
      mesos[host].signalRelay("SIGSTOP");
      await launch(name, host, port, { firstCall });
      await untilText(name, () => at(name, "/"));
      // Other programs do not wait.
      const other = await callFrom(`${app}.1`, firstCall);
      const early = await at(name, "/first");
      mesos[host].signalRelay("SIGCONT");
      await untilText("first:", () => at(name, "/first"));
      await untilAcked(mesh);
      const expected = `200 ${firstCall}.1 called by ${app}`;
      const seen = [stopCalling(), other, early, await at(name, "/first")];
      await end(name);
      expect(seen).toEqual([[], expected, "waiting", `first: ${expected}`]);
      await untilText(
        "false",
        async () => `${(await mesh.endpointsAt(host)).includes(`:${port}`)}`,
      );
      await untilAcked(mesh);
    },
  );

  test("stay closed and without an identity for as long as no report comes", async () => {
    mesos.b.signalRelay("SIGSTOP");
    await launch("api.6", "b", 31_009, { firstCall: "front" });
    await untilText("api.6", () => at("api.6", "/"));
    await Bun.sleep(TASK_WAIT_MS);
    const seen = [(await plainCall(31_009)).stdout, await at("api.6", "/first")];
    mesos.b.signalRelay("SIGCONT");
    await untilText("called by api", () => callFrom("api.6", "front"));
    await end("api.6");
    expect(seen).toEqual(["", "waiting"]);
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
    const call = async () =>
      (
        await mesh.hosts.run("a", ["curl", "-sS", "-m", "10", `${CNI_ADDRESS}:8080/call/${vip4}`], {
          uid: UID.agent,
        })
      ).stdout;
    await launch("front.5", "a", 8080, { network: "tasks", labels: { "ironmesh.service": "cni" } });
    await untilText("200 api.1 called by front", call);
    // Its port has no label `network-scope`, and no mapping to the host.
    await untilText("200 front.5", () => asClient(mesh, "http://cni:8080/"));
    await untilUnprotected(mesh, 1, "has no host port for front:80");
    mesos.a.signalRelay("SIGSTOP");
    await end("front.5");
    await launch("front.6", "a", 8080, { network: "tasks", by: intruder });
    await Bun.sleep(TASK_WAIT_MS + 1_000);
    const unreported = await call();
    mesos.a.signalRelay("SIGCONT");
    await untilText("403", call);
    expect(unreported).toBe("");
    await end("front.6");
    await untilUnprotected(mesh, 0);
  });

  test("receive no requests while unhealthy, but can still send them", async () => {
    await at("api.1", "/break");
    await untilText("503", () => callFrom("front.1", "api"));
    expect(await callFrom("api.1", "front")).toBe("200 front.1 called by api");
    await at("api.1", "/mend");
    await untilText("200", () => callFrom("front.1", "api"));
    const calls = new Set(mesh.log("mesos-b").match(/(?<=Processing call )\w+/g));
    // GET_HEALTH is from this test.
    expect([...calls].sort()).toEqual(["GET_EXECUTORS", "GET_HEALTH", "SUBSCRIBE"]);
  });

  test("are an error while their cgroup has no class id, as without the isolator", async () => {
    const cgroup = `/sys/fs/cgroup/net_cls/${mesos.a.cgroupRoot}/*/net_cls.classid`;
    const onA = async (script: string) =>
      (await mesh.hosts.run("a", ["sh", "-c", script], { uid: 0 })).stdout;
    await untilText("1", () => onA(`ls ${cgroup} | wc -l`));
    const classId = Number(await onA(`cat ${cgroup}`));
    await onA(`echo 0 | tee ${cgroup}`);
    await untilUnprotected(mesh, 1, "is not protected on host a: this host has no cgroup");
    await onA(`echo ${classId} | tee ${cgroup}`);
    await untilUnprotected(mesh, 0);
    await untilText("200 api.1 called by front", () => callFrom("front.1", "api"));
  });

  test("keep their identities while the master is down, across server and agent restarts", async () => {
    await untilUnprotected(mesh, 0);
    for (const cluster of Object.values(mesos)) cluster.signalRelay("SIGKILL");
    await mesh.kill("server");
    mesh.startServer();
    await untilText("UNREACHABLE", async () => (await mesh.operate("status")).stdout);
    await mesh.apply(rule("later", "a")); // creates a new config version from the stored state
    expect(await callFrom("front.1", "api")).toBe("200 api.1 called by front");
    await mesh.kill("a");
    mesh.startAgent("a");
    await untilText("200 api.1 called by front", () => callFrom("front.1", "api"));
  });

  test("do not pass on their identity when Mesos reuses a class id while the master is down", async () => {
    const classIds = async () => {
      const script = `cat /sys/fs/cgroup/net_cls/${mesos.a.cgroupRoot}/*/net_cls.classid || echo none`;
      return (await mesh.hosts.run("a", ["sh", "-c", script], { uid: 0 })).stdout;
    };
    const before = await classIds();
    await end("front.1");
    await untilText("none", classIds);
    await launch("other.1", "a", 31_007);
    expect(await classIds()).toBe(before);
    await untilText("other.1", () => at("other.1", "/"));
    expect(await callFrom("other.1", "api")).toBe("");
  });
});
