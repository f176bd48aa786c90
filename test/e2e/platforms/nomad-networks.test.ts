// Tests every driver and network mode of a Nomad task, with a real Nomad, Docker and CNI plugins.
// Host b has cgroups v2 and Docker. Host a has cgroups v1.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { type ChildProcess, spawnSync } from "node:child_process";
import { existsSync, mkdirSync, realpathSync } from "node:fs";
import { cgroupRoot } from "#agent/os/host/slice.ts";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import {
  asClient,
  CONTAINERS,
  describeOnPlatforms,
  nomadRule,
  onlyCallers,
  PLATFORMS,
  ServerFiles,
  TASK_APP,
  untilAcked,
  untilText,
  untilUnprotected,
} from "#test/e2e/support/platforms.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, type Hosts } from "#test/support/hosts/hosts.ts";

setDefaultTimeout(300_000);
const suite = await describeOnPlatforms("Nomad's networks");
const ROOT = `ironmeshnets${process.pid}.slice`;
const URL = `http://${ADDRESS.b}:4646`;
const NODE = realpathSync(spawnSync("which", ["node"]).stdout.toString().trim());
const IMAGE = "task:1";

const JOBS = {
  "docker-host": { host: "b", driver: "docker", config: { network_mode: "host" } },
  "docker-host-2": { host: "b", driver: "docker", config: { network_mode: "host" } },
  "docker-bridge": { host: "b", driver: "docker", config: { ports: ["http"] }, to: 8080 },
  "docker-cni": { host: "b", driver: "docker", mode: "bridge", to: 8080 },
  "exec-cni": { host: "b", driver: "raw_exec", mode: "bridge", to: 8080 },
  "v1-cni": { host: "a", driver: "raw_exec", mode: "bridge", to: 8080 },
  "v1-host": { host: "a", driver: "raw_exec" },
} satisfies Record<string, Form>;
interface Form {
  readonly host: Member;
  readonly driver: string;
  readonly mode?: string;
  readonly config?: object;
  /** The port inside its network. */
  readonly to?: number;
}
const NAMES = Object.keys(JOBS);

/** For a second job with the account of that one. */
const earlyRule = (name: string): string =>
  nomadRule(`early-${name}`).replace("serviceAccount: early-", "serviceAccount: ");

function jobOf(name: string, { host, driver, mode, config, to }: Form, env = {}) {
  const how =
    driver === "docker"
      ? { image: IMAGE, entrypoint: ["/node"], volumes: [`${NODE}:/node:ro`], ...config }
      : { command: NODE };
  const task = {
    Name: "app",
    Driver: driver,
    Env: { NAME: name, ...env },
    KillTimeout: 1e8,
    RestartPolicy: { Delay: 1e8 },
    Config: { ...how, args: ["-e", TASK_APP] },
    Resources: { CPU: 20, MemoryMB: 200 },
  };
  const Networks = [{ Mode: mode, DynamicPorts: [{ Label: "http", To: to }] }];
  return {
    Job: { ID: name, Datacenters: [host], TaskGroups: [{ Name: "main", Tasks: [task], Networks }] },
  };
}

const nomadConfig = (host: Member): string => `
data_dir = "/var/lib/nomad"
datacenter = "${host}"
name = "${host}"
disable_update_check = true
advertise { http = "${ADDRESS[host]}" rpc = "${ADDRESS[host]}" serf = "${ADDRESS[host]}" }
server { enabled = ${host === "b"} bootstrap_expect = 1 num_schedulers = 1 }
client {
  enabled = true network_interface = "eth0" cgroup_parent = "${ROOT}" cpu_total_compute = 4000
  servers = ["${ADDRESS.b}"] cni_path = "${CONTAINERS}/usr/lib/cni"
  options {
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean"
    "driver.allowlist" = "raw_exec${host === "b" ? ",docker" : ""}"
  }
}
consul { auto_advertise = false server_auto_join = false client_auto_join = false }
plugin "raw_exec" { config { enabled = true } }
plugin "docker" { config { infra_image = "${IMAGE}" volumes { enabled = true } gc { image = false } } }`;

const DOCKER_CONFIG = {
  "storage-driver": "vfs",
  "cgroup-parent": `/${ROOT}`,
  "exec-opts": ["native.cgroupdriver=cgroupfs"],
  "deprecated-key-path": "/run/key.json",
};
/** The image has `sleep`, for Nomad's pause container, and the libraries of Node. */
const IMPORT_IMAGE = `tar -ch /usr/bin/sleep $(ldd /usr/bin/sleep ${NODE} | grep -o '/[^ ]* (' | tr -d '(' | sort -u) 2>/dev/null |
  docker import -c 'ENTRYPOINT ["/usr/bin/sleep", "infinity"]' - ${IMAGE}`;
const DOCKER_ENV = {
  PATH: `${CONTAINERS}/usr/bin:${CONTAINERS}/usr/sbin:/usr/sbin:${process.env["PATH"]}`,
  LD_LIBRARY_PATH: spawnSync("sh", ["-c", `ls -d ${CONTAINERS}/lib/*-gnu`])
    .stdout.toString()
    .trim(),
};
/**
 * Mimics ironmesh-containers.socket: starts one helper per connection, as root without
 * capabilities.
 */
const HELPER = `require("net").createServer((socket) => require("child_process")
  .spawn("setpriv", ["--bounding-set=-all", process.argv[1], "containers"], { stdio: [socket, socket, "inherit"] }))
  .listen({ path: "/run/ironmesh-containers.sock", writableAll: true });`;

/**
 * Makes all later programs of a host share one mount namespace, as on a real machine. /proc hides
 * other users' processes, as with ProtectProc.
 */
async function shareMounts(hosts: Hosts): Promise<void> {
  const cgroups = {
    a: "mount -t tmpfs none /sys/fs/cgroup; mkdir /sys/fs/cgroup/freezer; mount -t cgroup -o freezer none /sys/fs/cgroup/freezer",
    b: "mount -t cgroup2 none /sys/fs/cgroup",
  };
  const entries: string[] = [];
  for (const host of ["a", "b"] as const) {
    const script = `${cgroups[host]}; for d in /run /var/lib; do mount -t tmpfs -o mode=755 none $d; done
      mount -t proc -o hidepid=invisible none /proc; mount --make-rshared /; touch /run/mounted; exec sleep infinity`;
    const { pid } = hosts.spawn(host, ["sh", "-ec", script], { uid: 0, log: "mounts" });
    await untilText("true", async () => `${existsSync(`/proc/${pid}/root/run/mounted`)}`);
    entries.push(
      `[ ! /proc/self/ns/net -ef /proc/${pid}/ns/net ] || exec nsenter -t ${pid} -m "$@"`,
    );
  }
  hosts.mountCgroups = entries.join("; ");
}

suite("Nomad tasks", () => {
  /** Nomad moves its executors here when a task ends. On a real host systemd creates it. */
  const initScope = `${cgroupRoot()}/init.scope`;
  const madeByTest = [initScope, "/opt/containerd"].filter((path) => !existsSync(path));
  let files: ServerFiles;
  let mesh: Mesh;
  let dockerd: ChildProcess;

  const onB = (script: string) =>
    mesh.hosts.run("b", ["sh", "-ec", script], { uid: 0, env: DOCKER_ENV }, 120_000);
  async function request(method: string, path: string, body: object = {}): Promise<string> {
    const curl = ["curl", "-sS", "-X", method, "-d", "@-", URL + path];
    return (await mesh.hosts.run("c", curl, { uid: 0, input: JSON.stringify(body) })).stdout;
  }
  const allocationOf = async (job: string): Promise<string> =>
    JSON.parse(await request("GET", `/v1/job/${job}/allocations`))[0].ID;
  const untilCalls = (from: string, to: string) =>
    untilText(`200 200 ${to} called by ${from}`, () => asClient(mesh, `http://${from}/call/${to}`));
  const statusOf = async (host: Member) => (await mesh.status(host))?.redirect;

  beforeAll(async () => {
    files = new ServerFiles();
    mkdirSync(initScope, { recursive: true });
    const nomad = { addresses: [URL], cgroupRoot: ROOT };
    const sources = files.write("sources.yaml", { sources: [{ name: "nomad", nomad }] });
    mesh = await Mesh.up({
      agentArgs: ["--redirect", "nft"],
      serverArgs: ["--sources", sources],
      prepare: shareMounts,
    });
    const { hosts } = mesh;
    const as = { uid: 0, env: DOCKER_ENV };
    const config = files.write("docker.json", DOCKER_CONFIG);
    dockerd = hosts.spawn("b", ["dockerd", "--config-file", config], { ...as, log: "docker" });
    hosts.spawn("b", ["node", "-e", HELPER, mesh.executable ?? ""], { uid: 0, log: "helper" });
    await untilText("API listen", async () => mesh.log("docker"));
    expect((await onB(IMPORT_IMAGE)).stdout).toStartWith("sha256:");
    for (const host of ["b", "a"] as const) {
      const agent = ["agent", "-config", files.write(`${host}.hcl`, nomadConfig(host))];
      hosts.spawn(host, [`${PLATFORMS}/bin/nomad`, ...agent], { ...as, log: `nomad-${host}` });
      const accounts = Object.entries(JOBS).filter(([, form]) => form.host === host);
      await mesh.meshctl(
        "host",
        "grant",
        "add",
        host,
        ...accounts.map(([name]) => `default/${name}`),
      );
    }
    await mesh.apply(
      NAMES.map(
        (name) => nomadRule(name) + earlyRule(name) + onlyCallers(name, "client", ...NAMES),
      ).join(""),
    );
    for (const [name, form] of Object.entries(JOBS))
      await untilText("EvalID", () => request("POST", "/v1/jobs", jobOf(name, form)));
    for (const name of NAMES)
      await untilText(
        `200 ${name} called by client`,
        () => asClient(mesh, `http://${name}/`),
        40_000,
      );
  });

  afterAll(async () => {
    dockerd?.kill("SIGCONT");
    // Tasks with a network of their own do not end with the hosts' namespaces.
    for (const name of mesh === undefined ? [] : NAMES) await request("DELETE", `/v1/job/${name}`);
    const isRunning = async () =>
      (await request("GET", "/v1/allocations")).includes('"ClientStatus":"running"');
    await untilText("false", async () => `${mesh !== undefined && (await isRunning())}`).catch(
      console.error,
    );
    await mesh?.hosts.run("a", ["rmdir", "/sys/fs/cgroup/freezer/nomad"], { uid: 0 });
    await mesh?.down();
    const directories = [`${cgroupRoot()}/${ROOT}`, ...madeByTest];
    spawnSync("sh", ["-c", `echo 1 > ${cgroupRoot()}/${ROOT}/cgroup.kill`]);
    const remove = () => spawnSync("find", [...directories, "-depth", "-type", "d", "-delete"]);
    await untilText("gone", async () => (remove() && directories.some(existsSync) ? "" : "gone"));
    files.remove();
  });

  test.each(NAMES.filter((name) => name !== "v1-host"))(
    "%s sends requests with its own identity, to its own host and to another",
    async (name) => {
      await untilCalls(name, "docker-cni");
      await untilCalls(name, "v1-host");
    },
  );

  test("in the host network on cgroups v1 have no identity, and the agent reports only those", async () => {
    expect(await asClient(mesh, "http://v1-host/call/docker-host")).toMatch(
      /^200 (ECONNRESET|EPIPE)$/,
    );
    expect(await statusOf("a")).toMatchObject({
      missing: [expect.stringMatching(/default\/v1-host-.*has no identity \(cgroups v1/)],
      conflicts: [],
    });
    expect(await statusOf("b")).toMatchObject({ missing: [], conflicts: [] });
    await untilUnprotected(mesh, 1, "TaskWorkload default/v1-host: task");
  });

  test("reject plaintext at their host ports", async () => {
    await untilAcked(mesh);
    for (const name of ["docker-host", "docker-bridge", "docker-cni", "exec-cni"]) {
      const { AllocatedResources } = JSON.parse(
        await request("GET", `/v1/allocation/${await allocationOf(name)}`),
      );
      const curl = ["curl", "-sm5", `${ADDRESS.b}:${AllocatedResources.Shared.Ports[0].Value}`];
      const plain = await mesh.hosts.run("c", curl, { uid: UID.outside });
      expect([name, plain.stdout, plain.code === 0]).toEqual([name, "", false]);
    }
    const planned = await mesh.redirect("b", "status", "--redirect", "nft");
    expect(planned.stdout + planned.stderr).toContain("the rules are as planned");
  });

  test("do not share their identity with root, or with a container that Nomad did not start", async () => {
    const call = `require("http").get("http://docker-host", (answer) => console.log(answer.statusCode) || process.exit())`;
    for (const network of ["host", "bridge"]) {
      const run = `docker run --rm --network ${network} -v ${NODE}:/node:ro --entrypoint /node ${IMAGE}`;
      expect((await onB(`${run} -e '${call}'`)).stdout).toBe("403\n");
    }
  });

  test("keep their identity when Nomad replaces their container", async () => {
    for (const name of ["docker-host", "docker-cni"]) {
      const id = await allocationOf(name);
      await request("POST", `/v1/client/allocation/${id}/restart`);
      await untilText('"Restarts":1', () => request("GET", `/v1/allocation/${id}`));
      await untilCalls(name, "v1-host").catch(async (cause: unknown) => {
        const file = `${mesh.hosts.directory}/*/container-cgroups.json`;
        const host = await onB(
          `docker ps --no-trunc; cat ${file} || :; nft list ruleset | grep cgroup`,
        );
        const log = mesh
          .log("agent-b")
          .split("\n")
          .filter((line) => line.includes('"level"'))
          .slice(-30);
        throw new Error([cause, host.stdout, mesh.log("helper"), ...log].join("\n"));
      });
    }
  });

  test.each(["docker-host", "docker-bridge", "docker-cni", "exec-cni", "v1-cni"] as const)(
    "%s has its identity in its first call, also if it starts before the server reports it",
    async (name) => {
      const { vip4 } = await mesh.vipOf("v1-host");
      const job = `early-${name}`;
      await untilAcked(mesh);
      mesh.signalServer("SIGSTOP");
      await request("POST", "/v1/jobs", jobOf(job, JOBS[name], { FIRST_CALL: vip4 }));
      await untilText('"ClientStatus":"running"', () =>
        request("GET", `/v1/job/${job}/allocations`),
      );
      mesh.signalServer("SIGCONT");
      const first = () => asClient(mesh, `http://${job}/first`);
      const seen = await untilText("first:", first).then(first, String);
      await request("DELETE", `/v1/job/${job}`);
      expect(seen).toBe(`200 first: 200 v1-host called by ${name}`);
    },
  );

  test("keep their identity while Docker hangs and the agent restarts", async () => {
    dockerd.kill("SIGSTOP");
    await mesh.kill("b");
    mesh.startAgent("b");
    for (const name of ["docker-host", "docker-cni"]) await untilCalls(name, "v1-host");
    dockerd.kill("SIGCONT");
  });
});
