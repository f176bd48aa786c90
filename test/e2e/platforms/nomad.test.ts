// Tests the Nomad source against a real Nomad with ACLs on host b. Nomad starts the allocations,
// creates their cgroups and runs their checks.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { ChildProcess } from "node:child_process";
import { spawnSync } from "node:child_process";
import { existsSync, mkdirSync, readFileSync } from "node:fs";
import { cgroupRoot } from "#agent/os/host/slice.ts";
import { TASK_WAIT_MS } from "#agent/proxy/connect-check/new-tasks.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import {
  asClient,
  CONTAINERS,
  describeOnPlatforms,
  keepCallingPlain,
  nomadRule,
  onlyCallers,
  PLATFORMS,
  ServerFiles,
  servicePorts,
  sourceOf,
  TASK_APP,
  untilAcked,
  untilText,
  untilUnprotected,
} from "#test/e2e/support/platforms.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS } from "#test/support/hosts/hosts.ts";

const suite = await describeOnPlatforms("Nomad");
const ROOT = `ironmeshtest${process.pid}.slice`;
const URL = `http://${ADDRESS.b}:4646`;
const NODE = spawnSync("which", ["node"]).stdout.toString().trim();
const RESERVED_PORT = 11_990;
const config = (directory: string): string => `
data_dir = "${directory}/nomad"
disable_update_check = true
advertise { http = "${ADDRESS.b}" rpc = "${ADDRESS.b}" serf = "${ADDRESS.b}" }
acl { enabled = true }
# A missed heartbeat on a busy machine would replace the tasks.
server { enabled = true bootstrap_expect = 1 num_schedulers = 1 heartbeat_grace = "1h" }
client {
  enabled = true network_interface = "eth0" cgroup_parent = "${ROOT}" cpu_total_compute = 4000
  reserved { reserved_ports = "${RESERVED_PORT}" }
  min_dynamic_port = 10000 max_dynamic_port = 12000 cni_path = "${CONTAINERS}/usr/lib/cni" cni_config_dir = "${directory}"
  options { "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean" "driver.allowlist" = "raw_exec" }
}
consul { auto_advertise = false server_auto_join = false client_auto_join = false }
plugin "raw_exec" { config { enabled = true } }`;
const OVERLAY = {
  cniVersion: "0.4.0",
  name: "overlay",
  plugins: [
    {
      type: "bridge",
      bridge: "overlay0",
      isDefaultGateway: true,
      ipam: { type: "static", addresses: [{ address: "10.79.9.2/24", gateway: "10.79.9.1" }] },
    },
  ],
};
/** The ACL policy from docs/tasks/platforms.md. */
const POLICY = 'namespace "default" { capabilities = ["read-job"] }\nnode { policy = "read" }';

/** Allows Nomad's health checks, which have the host's identity. */
const CHECKS = `---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: checks }
spec: { selector: { matchLabels: { app: front } }, rules: [{ to: [{ operation: { paths: [/health] } }] }] }`;

function jobOf(
  name: string,
  hasCheck: boolean,
  more: { job?: object; group?: object; task?: object } = {},
) {
  const check = { Type: "http", Path: "/health", Interval: 1e9, Timeout: 5e9 };
  const task = {
    Name: "app",
    Driver: "raw_exec",
    Env: { NAME: name },
    Config: {
      command: NODE,
      args: ["-e", TASK_APP],
    },
  };
  const group = {
    Name: "main",
    Tasks: [{ ...task, ...more.task }],
    Networks: [{ DynamicPorts: [{ Label: "http" }] }],
    Services: [
      {
        Name: `${name}-found`,
        Provider: "nomad",
        PortLabel: "http",
        Checks: hasCheck ? [check] : [],
      },
    ],
  };
  return {
    Job: { ID: name, Datacenters: ["dc1"], TaskGroups: [{ ...group, ...more.group }], ...more.job },
  };
}

suite("Nomad allocations", () => {
  /** Nomad moves its executors here when a task ends. On a real host systemd creates it. */
  const initScope = `${cgroupRoot()}/init.scope`;
  const hadInitScope = existsSync(initScope);
  let files: ServerFiles;
  let mesh: Mesh;
  let nomad: ChildProcess;
  let token = "";

  async function request(method: string, path: string, body: object = {}): Promise<string> {
    const args = ["-sS", "-X", method, "-H", `x-nomad-token: ${token}`, "-d", "@-", URL + path];
    return (await mesh.hosts.run("c", ["curl", ...args], { uid: 0, input: JSON.stringify(body) }))
      .stdout;
  }
  const allocationOf = async (job: string): Promise<{ ID: string; port: number }> => {
    const [{ ID }] = JSON.parse(await request("GET", `/v1/job/${job}/allocations`));
    const { AllocatedResources } = JSON.parse(await request("GET", `/v1/allocation/${ID}`));
    return { ID, port: AllocatedResources.Shared.Ports[0].Value };
  };
  /** The agent's uid is exempt from the redirect, so this reaches the task itself. */
  async function at(job: string, path: string): Promise<string> {
    const url = `http://127.0.0.1:${(await allocationOf(job)).port}${path}`;
    return (await mesh.hosts.run("b", ["curl", "-sS", "-m", "10", url], { uid: UID.agent })).stdout;
  }

  function writeSources(healthInterval: string): string {
    const tokenFile = `${files.directory}/token`;
    const source = { addresses: [URL], tokenFile, cgroupRoot: ROOT, healthInterval };
    return files.write("sources.yaml", { sources: [{ name: "nomad", nomad: source }] });
  }

  beforeAll(async () => {
    files = new ServerFiles();
    mkdirSync(initScope, { recursive: true });
    files.write("overlay.conflist", OVERLAY);
    files.write("token", "00000000-0000-0000-0000-000000000000");
    const sources = writeSources("300ms");
    mesh = await Mesh.up({
      serverArgs: ["--sources", sources],
      prepare: async (hosts) => {
        hosts.mountCgroups = "mount -t cgroup2 none /sys/fs/cgroup";
        const command = [
          // Nomad creates its network namespaces there.
          ...[
            "sh",
            "-ec",
            'mount -t tmpfs none /run; mount -t tmpfs none /var/lib; exec "$@"',
            "sh",
          ],
          `${PLATFORMS}/bin/nomad`,
          "agent",
          "-config",
          files.write("nomad.hcl", config(files.directory)),
        ];
        nomad = hosts.spawn("b", command, { uid: 0, log: "nomad" });
      },
    });
    await untilText("SecretID", async () => (token = await request("POST", "/v1/acl/bootstrap")));
    token = JSON.parse(token).SecretID;
  });

  afterAll(async () => {
    await mesh?.down();
    // The task in a CNI network is outside the hosts' namespaces.
    spawnSync("sh", ["-c", `kill -9 $(cat ${cgroupRoot()}/${ROOT}/*/cgroup.procs)`]);
    const directories = [`${cgroupRoot()}/${ROOT}`, ...(hadInitScope ? [] : [initScope])];
    const remove = () => spawnSync("find", [...directories, "-depth", "-type", "d", "-delete"]);
    await untilText("gone", async () => (remove() && directories.some(existsSync) ? "" : "gone"));
    files.remove();
  });

  test("are not read with a wrong token, and are read once the token file is corrected", async () => {
    await untilText("answered 403", () => mesh.meshctl("status"));
    await request("POST", "/v1/acl/policy/mesh", { Name: "mesh", Rules: POLICY });
    const made = await request("POST", "/v1/acl/token", { Type: "client", Policies: ["mesh"] });
    files.write("token", JSON.parse(made).SecretID);
    for (const job of [jobOf("api", false), jobOf("front", true)])
      expect(await request("POST", "/v1/jobs", job)).toContain("EvalID");
    await untilText(
      "200 api called by undefined",
      () => asClient(mesh, "http://api-found/"),
      60_000,
    );
    await untilText("200 front called by undefined", () => asClient(mesh, "http://front-found/"));
    expect(await sourceOf(mesh)).toMatchObject({ type: "nomad", state: "synced", tasks: 2 });
  });

  test("send and receive requests over mTLS, each with the identity of its cgroup", async () => {
    await mesh.meshctl("host", "grant", "add", "b", "default/api", "default/front");
    await mesh.apply(
      nomadRule("api") +
        nomadRule("front") +
        onlyCallers("api", "front") +
        onlyCallers("front", "client") +
        CHECKS,
    );
    await untilText("200 front called by client", () => asClient(mesh, "http://front/"));
    await untilText("200 200 api called by front", () => asClient(mesh, "http://front/call/api"));
    expect(await asClient(mesh, "http://api/")).toStartWith("403");
    expect(await at("api", "/call/api")).toStartWith("403");
  });

  test("receive no requests while Nomad's check fails", async () => {
    await at("front", "/break");
    await untilText("503", () => asClient(mesh, "http://front/"));
    await at("front", "/mend");
    await untilText("200", () => asClient(mesh, "http://front/"));
  });

  test("stay unchanged while Nomad is down, also across a restart of the server", async () => {
    // The result of a check that failed a moment ago may still be in flight.
    let fine = 0;
    await untilText("steady", async () => {
      fine = (await asClient(mesh, "http://front/")).startsWith("200") ? fine + 1 : 0;
      return fine > 10 ? "steady" : "";
    });
    nomad.kill("SIGSTOP");
    await mesh.kill("server");
    mesh.startServer();
    await untilText("STARTING", () => mesh.meshctl("status"));
    await mesh.apply(nomadRule("later")); // creates a new config version from the stored state
    expect(await asClient(mesh, "http://front/call/api")).toBe("200 200 api called by front");
    nomad.kill("SIGCONT");
    await untilText("synced", () => mesh.meshctl("status"));
  });

  test("keep their identity when Nomad restarts a task", async () => {
    const { ID } = await allocationOf("front");
    await request("POST", `/v1/client/allocation/${ID}/restart`);
    await untilText('"Restarts":1', () => request("GET", `/v1/allocation/${ID}`));
    await untilText("200 200 api called by front", () => asClient(mesh, "http://front/call/api"));
  });

  async function submit(name: string, more: Parameters<typeof jobOf>[2]): Promise<void> {
    expect(await request("POST", "/v1/jobs", jobOf(name, false, more))).toContain("EvalID");
  }

  test("get a service port from a static port, and none from a dynamic one, in any range", async () => {
    await submit("db", {
      group: { Networks: [{ ReservedPorts: [{ Label: "http", Value: 27_017 }] }] },
    });
    await untilText("200 db called", () => asClient(mesh, "http://db-found:27017/"));
    expect(await servicePorts(mesh, "db-found")).toEqual([80, 27_017]);
    expect(await servicePorts(mesh, "front-found")).toEqual([80]);
  });

  test("are protected on a port that a task's resources request", async () => {
    await mesh.meshctl("host", "grant", "add", "b", "default/old");
    await mesh.apply(nomadRule("old") + onlyCallers("old", "client"));
    const Networks = [{ ReservedPorts: [{ Label: "http", Value: 27_018 }] }];
    await submit("old", {
      group: { Networks: [], Services: [] },
      task: {
        Resources: { Networks },
        Services: [{ Name: "old-found", Provider: "nomad", PortLabel: "http" }],
      },
    });
    await untilText("200 old called by client", () => asClient(mesh, "http://old/"));
    expect(await servicePorts(mesh, "old-found")).toEqual([80, 27_018]);
    await untilAcked(mesh);
    const plain = ["curl", "-sm5", `${ADDRESS.b}:27018`];
    expect((await mesh.hosts.run("c", plain, { uid: UID.outside })).stdout).toBe("");
  });

  test("of a batch job have their identity in their first call, in 20 of 20 runs", async () => {
    await mesh.meshctl("host", "grant", "add", "b", "default/batch");
    await mesh.apply(nomadRule("batch") + onlyCallers("api", "front", "batch"));
    await untilAcked(mesh);
    const results = files.write("results", "");
    // One write per line, because the runs overlap.
    const args = ["-c", `echo "$(curl -s http://api/)" >>${results}`];
    await submit("batch", {
      job: { Type: "batch", ParameterizedJob: {} },
      group: { Services: [] },
      task: { Config: { command: "/bin/sh", args } },
    });
    const lines = () => readFileSync(results, "utf8").split("\n").slice(0, -1);
    for (let run = 1; run <= 20; run++) {
      await request("POST", "/v1/job/batch/dispatch");
      if (run % 5 === 0) await untilText("true", async () => `${lines().length >= run}`);
    }
    expect(lines()).toEqual(Array(20).fill("api called by batch"));
  }, 300_000);

  test("take no plaintext while the server has not reported them", async () => {
    await mesh.meshctl("host", "grant", "add", "b", "default/early");
    await mesh.apply(nomadRule("early") + onlyCallers("early", "client"));
    await untilAcked(mesh);
    const stopCalling = await keepCallingPlain(mesh, "b", 8_099);
    mesh.signalServer("SIGSTOP");
    await submit("early", {
      group: { Networks: [{ ReservedPorts: [{ Label: "http", Value: 8_099 }] }] },
    });
    await untilText("early called", () => at("early", "/"));
    mesh.signalServer("SIGCONT");
    await untilText("200 early called by client", () => asClient(mesh, "http://early/"));
    await untilAcked(mesh);
    expect(stopCalling()).toEqual([]);
  });

  /** The response to a plaintext request from outside the mesh. Empty: there is none. */
  const asStranger = async (port: number): Promise<string> =>
    (await mesh.hosts.run("c", ["curl", "-sm2", `${ADDRESS.b}:${port}`], { uid: UID.outside }))
      .stdout;
  const datagramTo = async (port: number): Promise<string> => {
    const script = `const socket = require("dgram").createSocket("udp4").on("message", (text) => console.log("" + text));
      socket.send("echo", ${port}, "${ADDRESS.b}"); setTimeout(() => socket.close(), 1500);`;
    return (await mesh.hosts.run("c", ["node", "-e", script], { uid: UID.outside })).stdout.trim();
  };

  test("stay closed without a server and without an agent, while unselected ones keep working", async () => {
    const echo = `const udp = require("dgram").createSocket("udp4");
      udp.on("message", (text, from) => udp.send(text, from.port, from.address)).bind(Number(PORT));`;
    const task = { Config: { command: NODE, args: ["-e", TASK_APP + echo] } };
    await mesh.meshctl("host", "grant", "add", "b", "default/late", "default/fixed");
    await mesh.apply(nomadRule("late") + nomadRule("fixed") + onlyCallers("late", "client"));
    await submit("free", { task });
    await untilText("free called", async () => asStranger((await allocationOf("free")).port));
    await submit("gone", {});
    await untilText("gone called", async () => asStranger((await allocationOf("gone")).port));
    const { port: gone } = await allocationOf("gone");
    await mesh.kill("server");
    await submit("late", { task });
    await submit("fixed", {
      group: { Networks: [{ ReservedPorts: [{ Label: "http", Value: 8_098 }] }] },
    });
    for (const job of ["late", "fixed"]) await untilText(`${job} called`, () => at(job, "/"));
    const [free, late] = [(await allocationOf("free")).port, (await allocationOf("late")).port];
    await Bun.sleep(TASK_WAIT_MS + 1_000);
    expect(await asStranger(8_098)).toBe("");
    const expectOnlyUnselected = async (): Promise<void> => {
      expect(await Promise.all([asStranger(late), datagramTo(late)])).toEqual(["", ""]);
      expect(await asStranger(free)).toStartWith("free called");
      expect(await datagramTo(free)).toBe("echo");
    };
    await expectOnlyUnselected();
    // Nomad may give the open port of a task that has ended to a selected one.
    await request("DELETE", "/v1/job/gone");
    await untilText("closed", async () => {
      const curl = ["curl", "-sm1", `${ADDRESS.b}:${gone}`];
      const { code } = await mesh.hosts.run("c", curl, { uid: UID.outside });
      return code === 28 ? "closed" : "open"; // 28: a timeout instead of a refusal
    });
    await mesh.kill("b");
    await expectOnlyUnselected();
    mesh.startServer();
    mesh.startAgent("b");
    await untilText("200 late called by client", () => asClient(mesh, "http://late/"), 60_000);
    for (const job of ["free", "late"]) await request("DELETE", `/v1/job/${job}`);
  }, 180_000);

  test("are closed when their grant is withdrawn, until their TaskWorkload is deleted", async () => {
    await untilText("fixed called", () => asStranger(8_098));
    await mesh.meshctl("host", "grant", "remove", "b", "default/fixed", "--yes");
    await untilAcked(mesh);
    expect(await asStranger(8_098)).not.toContain("fixed called");
    await mesh.meshctl("delete", "taskworkload", "fixed", "--yes");
    await untilText("fixed called", () => asStranger(8_098));
    await request("DELETE", "/v1/job/fixed");
  });

  test("leave open a reserved port of their range, and the port of a systemd service", async () => {
    const [ofService, ofOther] = [RESERVED_PORT + 1, RESERVED_PORT + 2];
    const unit = `${cgroupRoot()}/system.slice/ironmeshtest${process.pid}.service`;
    const made = mkdirSync(unit, { recursive: true }) ?? unit;
    const listen = (port: number, before = "") =>
      mesh.hosts.spawn(
        "b",
        ["sh", "-c", `${before} NAME=own PORT=${port} exec node -e "$0"`, TASK_APP],
        { uid: 0, log: "own" },
      );
    const apps = [
      listen(RESERVED_PORT),
      listen(ofOther),
      listen(
        ofService,
        `echo $$ >${unit.replace(cgroupRoot() ?? "", "/sys/fs/cgroup")}/cgroup.procs;`,
      ),
    ];
    try {
      for (const port of [RESERVED_PORT, ofService])
        await untilText("own called", () => asStranger(port));
      expect(await asStranger(ofOther)).toBe("");
    } finally {
      for (const app of apps) app.kill("SIGKILL");
      await untilText("gone", async () => (spawnSync("rmdir", [unit]).status === 0 ? "gone" : ""));
      if (made !== unit) spawnSync("rmdir", [made]);
    }
  });

  test("in a CNI network are published at the address that Nomad publishes", async () => {
    const Networks = [{ Mode: "cni/overlay", DynamicPorts: [{ Label: "http", To: 8080 }] }];
    const Services = [
      { Name: "inner", Provider: "nomad", PortLabel: "http", AddressMode: "alloc" },
    ];
    await submit("inner", { group: { Networks, Services } });
    await untilText("Address", () => request("GET", "/v1/service/inner"));
    const [{ Address, Port }] = JSON.parse(await request("GET", "/v1/service/inner"));
    await untilText(`${Address}:${Port}`, () => mesh.endpointsAt("a"));
    await untilText("200 inner called", () => at("front", "/call/inner:8080"));
  });

  test("do not get another job's identity from a parent id, or from a group's or task's name", async () => {
    const named = { Name: "front" };
    await submit("rival", { job: { ...named, ParentID: "front" }, group: named, task: named });
    await untilText("200 rival called by undefined", () => asClient(mesh, "http://rival-found/"));
    expect(await at("rival", "/call/api")).toStartWith("403");
  });

  test("that are not selected get the identity of the parent cgroup's Workload", async () => {
    await mesh.meshctl("host", "grant", "add", "b", "default/unknown");
    await mesh.apply(`{ apiVersion: ironmesh.dev/v1, kind: Workload, metadata: { name: unknown },
      spec: { hosts: [b], serviceAccount: unknown, process: { cgroups: [${ROOT}] } } }${onlyCallers("api", "front", "unknown")}`);
    await untilText("200 api called by unknown", () => at("rival", "/call/api"));
    expect(await at("front", "/call/api")).toBe("200 api called by front");
  });

  test("are closed, and an error, without a grant, or if no rule can match a task's cgroup", async () => {
    await mesh.apply(nomadRule("odd"));
    await submit("odd", { task: { Name: "my app" } });
    await untilUnprotected(mesh, 1, "host b is not granted default/odd");
    await untilText("odd called", () => at("odd", "/"));
    const { port } = await allocationOf("odd");
    expect(await asStranger(port)).toBe("");
    await mesh.meshctl("host", "grant", "add", "b", "default/odd");
    await untilUnprotected(mesh, 1, "a task's name is not usable in firewall rules");
    await untilAcked(mesh);
    expect(await asStranger(port)).not.toContain("odd called");
    await request("DELETE", "/v1/job/odd");
    await untilUnprotected(mesh, 0);
  });

  test("leave the mesh when their job stops", async () => {
    await request("DELETE", "/v1/job/api");
    await untilText("200 503", () => asClient(mesh, "http://front/call/api"));
    await untilText("TaskWorkload default/api: selects no task", () => mesh.meshctl("status"));
  });

  test("receive no requests as a healthy canary, until they are promoted", async () => {
    const Update = { Canary: 1, MinHealthyTime: 1e9, MaxParallel: 1 };
    const deploy = (NAME: string): Promise<string> =>
      request(
        "POST",
        "/v1/jobs",
        jobOf("cart", true, { group: { Update }, task: { Env: { NAME } } }),
      );
    const deployment = (): Promise<string> => request("GET", "/v1/job/cart/deployment");
    const call = (): Promise<string> => asClient(mesh, "http://cart-found/");
    await deploy("first");
    await untilText('"Status":"successful"', deployment, 60_000);
    await untilText("200 first", call);
    await deploy("second");
    await untilText("requires manual promotion", deployment, 60_000);
    await untilText('"HealthyAllocs":1', deployment, 60_000);
    for (let count = 0; count < 20; count++) expect(await call()).toStartWith("200 first");
    const { ID } = JSON.parse(await deployment());
    await request("POST", `/v1/deployment/promote/${ID}`, { DeploymentID: ID, All: true });
    await untilText("200 second", call);
  });

  test("lose no request when a canary is promoted between two polls of its health", async () => {
    await mesh.kill("server");
    writeSources("30s");
    mesh.startServer();
    await untilText("synced", () => mesh.meshctl("status"));
    const Update = { Canary: 1, AutoPromote: true, MinHealthyTime: 1e9, MaxParallel: 1 };
    const deploy = async (NAME: string): Promise<void> => {
      const more = { group: { Update, ShutdownDelay: 5e9 }, task: { Env: { NAME } } };
      expect(await request("POST", "/v1/jobs", jobOf("shop", true, more))).toContain("EvalID");
    };
    await deploy("first");
    await untilText("200 first", () => asClient(mesh, "http://shop-found/"), 60_000);
    await deploy("second");
    const responses = new Set<string>();
    while (!(await request("GET", "/v1/job/shop/allocations")).includes('"complete"'))
      responses.add((await asClient(mesh, "http://shop-found/")).replace(/ called.*/, ""));
    expect([...responses]).toEqual(["200 first", "200 second"]);
  });
});
