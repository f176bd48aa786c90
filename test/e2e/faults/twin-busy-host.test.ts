// The mesh must keep every connection that its twin keeps (twin-lab.ts) while host b lacks disk,
// memory or CPU. No call, gossip probe or watchdog ping may wait for the disk.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { isSkipped, NEEDS_EXECUTABLE } from "#test/support/base/skip.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { NEEDS_DISK_CGROUPS, SlowDisk } from "./slow-disk.ts";
import { TwinLab } from "./twin-lab.ts";

const SUITE = "twin-busy-host";
const FAULT_MS = 15_000;
/** Far above the delays of a busy test machine, and far below a wait for the paused disk. */
const WAIT_MS_MAX = 5_000;
/** Still above the watchdog's limit. */
const SHORT_FAULT_MS = 10_000;
const LIMIT_MS = 300_000;
const NO_LOSSES = { withoutMesh: [], onlyWithMesh: [] };
const unitSetting = (name: string): string =>
  new RegExp(`^${name}=(.*)`, "m").exec(
    readFileSync("systemd/ironmesh-agent.service", "utf8"),
  )?.[1] ?? "0";

const luaPlugin = (run: number): string => `
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: { name: stamp }
spec:
  lua:
    inlineCode: |
      function envoy_on_request(request) request:headers():add("x-run", "${run}") end`;

const TLS_SERVICE = `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: secure }
spec:
  hosts: [secure.test]
  resolution: STATIC
  ports: [{ number: 80, name: http, protocol: HTTP, targetPort: 8443 }]
  endpoints: [{ address: ${ADDRESS.c} }]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: secure }
spec:
  host: secure.test
  trafficPolicy:
    connectionPool: { tcp: { connectTimeout: 60s } }
    tls: { mode: SIMPLE, sni: secure.test, caCertificates: /etc/secure-ca.pem }`;

/** The first to need /etc/hosts. */
const NAMED_SERVICE = `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: named }
spec: { hosts: [named.test], resolution: DNS, ports: [{ number: 80, name: http, protocol: HTTP }] }`;

/** The first to need /etc/passwd, and a second `nft -i` process. */
const OPEN_WORKLOAD = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: open }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { user: client }
  services: [{ name: open, ports: [{ port: 7701, protocol: TCP, whileAgentIsDown: OPEN }] }]`;

const ADOPTED_WORKLOAD = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: adopted }
spec: { hosts: [b], serviceAccount: backend, process: { uid: ${UID.secureOne} } }`;

const canTest = (await canRun(SUITE)) && !isSkipped(SUITE, NEEDS_EXECUTABLE ?? NEEDS_DISK_CGROUPS);

timed(canTest, "on a busy host, the mesh keeps what its twin keeps", () => {
  let mesh: Mesh;
  let twin: TwinLab;
  let disk: SlowDisk;
  beforeAll(async () => {
    mesh = await Mesh.up();
    twin = await TwinLab.beside(mesh);
    await mesh.kill("b", "SIGTERM");
    disk = new SlowDisk(mesh.hosts);
    const stateDir = mesh.stateOf("agent-b");
    // The guard's holder reads a pipe in the state directory, which now moves.
    await mesh.redirect("b", "remove");
    await disk.create(mesh.executable ?? "", stateDir);
    // In place of /run, which is on no disk.
    const socket = `${mesh.stateOf("run")}/admin.sock`;
    await runOrThrow(["install", "-d", "-o", `${UID.agent}`, mesh.stateOf("run")]);
    await runOrThrow(["ln", "-sf", socket, stateDir]);
    // One core, as on a small VM, and the priority of the unit.
    const limits = `taskset -pc 0 $$; renice ${unitSetting("Nice")} $$`;
    mesh.hosts.mountCgroups = `${limits}; ${disk.enter(stateDir)}`;
    mesh.useCommand("b", [
      "sh",
      "-c",
      `exec ${disk.directory}/meshctl "$@" --admin-socket ${socket}`,
      "sh",
    ]);
    mesh.startAgent("b");
    mesh.hosts.mountCgroups = undefined;
    await mesh.untilServing("b");
    await eventually(
      "host a sees b",
      () => !/host is down(?!.*host is up)/s.test(mesh.log("agent-a")),
    );
    // Otherwise the waits show mainly how long the client's agent queues for a core.
    const threads = readdirSync(`/proc/${(await mesh.untilServing("a")).pid}/task`);
    await runOrThrow(["sh", "-c", `renice ${unitSetting("Nice")} ${threads.join(" ")} || true`]);
    await sleep(6_000); // until the agent has trimmed its memory
  }, LIMIT_MS);
  afterAll(async () => {
    await disk?.remove();
    await Promise.all([twin?.down(), mesh?.down()]);
  }, LIMIT_MS);

  let runs = 0;
  /** Makes the agent run code for the first time, read /etc, start programs and write its state. */
  async function giveWork(): Promise<void> {
    const run = ++runs;
    const address = ["ip", "address", "add", `10.79.2.${run}/32`, "dev", "eth0"];
    await mesh.hosts.run("b", address, { uid: 0 });
    await Promise.all([mesh.renew("b"), mesh.metric("b", "istio"), mesh.apply(luaPlugin(run))]);
  }

  /** The main thread serves the status, and also responds to gossip and feeds the watchdog. */
  async function expectUnharmed(
    fault: () => Promise<unknown>,
    work: () => Promise<unknown> = giveWork,
  ): Promise<void> {
    const logged = mesh.log("agent-a").length;
    let mainThreadMs = 0;
    const losses = await twin.lossesThrough(async () => {
      let isOver = false;
      const done = fault().finally(() => {
        isOver = true;
      });
      const worked = sleep(2_000).then(work);
      for (; !isOver; await sleep(200)) {
        const startMs = performance.now();
        await mesh.status("b");
        mainThreadMs = Math.max(mainThreadMs, Math.round(performance.now() - startMs));
      }
      await Promise.all([done, worked]);
    });
    const [withMesh, withoutMesh] = twin.longestWaitsMs;
    const verdicts =
      mesh
        .log("agent-a")
        .slice(logged)
        .match(/host is down/g) ?? [];
    console.log(
      `longest wait: ${withMesh} ms, ${withoutMesh} ms without the mesh, ${mainThreadMs} ms for the status; marked down ${verdicts.length} times`,
    );
    expect(losses).toEqual(NO_LOSSES);
    expect(verdicts).toBeEmpty();
    expect(Math.max(withMesh, mainThreadMs)).toBeLessThan(WAIT_MS_MAX);
    expect(await mesh.status("b")).toMatchObject({ threadsReplaced: 0, warnings: [] });
  }

  test.skipIf(process.arch !== "x64")("an agent locks only the code that it can run", async () => {
    const status = readFileSync(`/proc/${(await mesh.untilServing("a")).pid}/status`, "latin1");
    expect(Number(/^VmLck:\s+(\d+)/m.exec(status)?.[1]) / 1_024).toBeWithin(60, 90);
  });

  test(
    "the page cache is dropped, and the disk pauses for 15 s",
    () => expectUnharmed(() => disk.paused(() => sleep(FAULT_MS))),
    LIMIT_MS,
  );

  test(
    "a CA file, /etc/hosts and /etc/passwd are first needed while the disk is paused",
    async () => {
      const [key, certificate] = ["key", "pem"].map(
        (end) => `${mesh.hosts.directory}/secure.${end}`,
      );
      const subject = "-subj /CN=secure -addext subjectAltName=DNS:secure.test";
      const request = `openssl req -x509 -newkey rsa:2048 -nodes ${subject} -keyout ${key} -out ${certificate}`;
      await runOrThrow(request.split(" "));
      const server = `openssl s_server -quiet -www -accept 8443 -key ${key} -cert ${certificate}`;
      mesh.hosts.spawn("c", server.split(" "), { uid: 0, log: "secure" });
      await disk.install(`${certificate}`, "etc/secure-ca.pem");
      await disk.install(`${disk.directory}/etc/hosts`, "etc/hosts");
      await mesh.apply(TLS_SERVICE);
      const curl = ["curl", "-sS", "-w", "%{http_code}", "-o", "/dev/null", "http://secure.test"];
      await expectUnharmed(
        () => disk.paused(() => sleep(SHORT_FAULT_MS)),
        async () => {
          const [call] = await Promise.all([
            mesh.hosts.run("b", curl, { uid: UID.backend }, 60_000),
            mesh.apply(`${NAMED_SERVICE}\n---${OPEN_WORKLOAD}`),
          ]);
          expect(call).toMatchObject({ stdout: "200" });
        },
      );
    },
    LIMIT_MS,
  );

  test(
    "a step of an adoption is confirmed while the disk completes no write",
    async () => {
      const file = `${mesh.hosts.directory}/adopted.yaml`;
      writeFileSync(file, ADOPTED_WORKLOAD);
      await expectUnharmed(
        async () => {
          const isArmed = () =>
            readdirSync(`${disk.directory}/state`).some((name) => name.endsWith(".armed"));
          await eventually("the undo is armed", isArmed, 30_000);
          await disk.frozen(() => sleep(FAULT_MS));
        },
        async () => {
          const { stderr } = await mesh.operate(
            "adopt",
            "--apply",
            "--yes",
            "-f",
            file,
            "--stage-duration",
            "3s",
          );
          expect(stderr).toContain("promoted, but not verified"); // the workload has no traffic
        },
      );
    },
    LIMIT_MS,
  );

  test(
    "24 MB are left for the cache, at 500 IOPS",
    () => expectUnharmed(() => disk.squeezed(24e6, 500, FAULT_MS)),
    LIMIT_MS,
  );

  test(
    "16 busy processes run on the agent's core",
    () =>
      expectUnharmed(async () => {
        const loop = ["taskset", "-c", "0", "sh", "-c", "while :; do :; done"];
        const busy = Array.from({ length: 16 }, () =>
          mesh.hosts.spawn("b", loop, { uid: UID.outside, log: "busy" }),
        );
        await sleep(FAULT_MS);
        for (const child of busy) child.kill("SIGKILL");
      }),
    LIMIT_MS,
  );

  test(
    "an upgrade starts a new executable while the disk is paused",
    async () => {
      await disk.install(mesh.executable ?? "", "meshctl");
      const pause = () =>
        disk.paused(async () => {
          await sleep(SHORT_FAULT_MS);
          // A child that waits in execve(2) would keep the agent's closed connections open.
          expect(disk.processesRunning("meshctl (deleted)")).toHaveLength(1);
        });
      await expectUnharmed(pause, async () =>
        expect(await mesh.upgrade("b")).toMatchObject({ code: 0 }),
      );
    },
    LIMIT_MS,
  );

  test(
    "an agent that may not lock its code serves, and warns in its status",
    async () => {
      await mesh.kill("a", "SIGTERM");
      const limited = ["setpriv", "--ambient-caps=-ipc_lock", "prlimit", "--memlock=65536"];
      mesh.useCommand("a", [...limited, mesh.executable ?? ""]);
      mesh.startAgent("a");
      await mesh.untilServing("a");
      const warning = await eventually(
        "a warning",
        async () => (await mesh.status("a"))?.warnings[0],
      );
      expect(warning.code).toBe("memory_lock_failed");
    },
    LIMIT_MS,
  );
});
