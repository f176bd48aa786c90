// Tests that connect() to a server that is down fails at the same time and with the same error as
// without a mesh (docs/design/redirect.md).
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { ChildProcess } from "node:child_process";
import { writeFileSync } from "node:fs";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, ADDRESS6, canRun, eventually, type HostName } from "#test/support/hosts/hosts.ts";

const can = await canRun("failed connects");
const PORT = 7200;
const OF_ROOT = 7210;
const LATE = 7220;
const EXTERNAL = 7230;
const LATE_CALLS = 50;

const SERVICE = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: shop }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.datagrams} }
  services:
    - name: shop
      ports: [{ port: 80, targetPort: ${PORT}, protocol: TCP }]
    - name: page
      ports: [{ port: 80, targetPort: ${PORT + 1}, protocol: HTTP }]
    - name: open
      ports: [{ port: ${PORT + 2}, protocol: TCP, whileAgentIsDown: OPEN }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: of-root }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { user: root }
  services: [{ name: of-root, ports: [{ port: ${OF_ROOT}, protocol: TCP }, { port: ${OF_ROOT}, protocol: UDP }] }]`;

const CALLERS: readonly (readonly [host: HostName, to: string, port: number])[] = [
  ["a", "shop", 80],
  ["a", ADDRESS.b, PORT],
  ["a", ADDRESS6.b, PORT],
  ["b", "127.0.0.1", PORT],
  ["b", "shop", 80],
  ["c", ADDRESS.b, PORT],
  ["c", ADDRESS6.b, PORT],
];

let mesh: Mesh;
let app: ChildProcess;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({ serverArgs: ["--advertise", ADDRESS6.c] });
  await mesh.apply(SERVICE);
});
afterAll(() => mesh?.down());

async function startApp(...at: readonly string[]): Promise<void> {
  const program = await mesh.hosts.nodeProgram(
    new URL("../programs/listening-app.ts", import.meta.url).pathname,
  );
  const logOffset = mesh.log("shop").length;
  app = mesh.hosts.spawn("b", ["node", program, `${PORT}`, ...at], {
    uid: UID.datagrams,
    log: "shop",
  });
  await eventually("the app listens", () =>
    mesh.log("shop").slice(logOffset).includes("listening"),
  );
}

async function stopApp(): Promise<void> {
  const ended = new Promise((resolve) => app.once("exit", resolve));
  app.kill("SIGKILL");
  await ended;
}

/** Connects from that host. Returns the greeting or the error, and the elapsed milliseconds. */
async function dial(host: HostName, to: string, port: number): Promise<[string, number]> {
  const startMs = performance.now();
  const script = `exec 3<>/dev/tcp/${to}/${port} && timeout 5 cat <&3`;
  const { stdout, stderr } = await mesh.hosts.run(host, ["bash", "-c", script], {
    uid: UID.outside,
  });
  const outcome = /Connection refused|No route to host|reset/.exec(stderr)?.[0] ?? stderr;
  return [stdout.trim() || outcome, Math.round(performance.now() - startMs)];
}
const dialAll = async (): Promise<string[]> =>
  (await Promise.all(CALLERS.map((call) => dial(...call)))).map(([outcome]) => outcome);
const all = (outcome: string): string[] => CALLERS.map(() => outcome);

describe.skipIf(!can)("connect()", () => {
  test("is refused while no server listens, and succeeds as soon as one does", async () => {
    expect(await dialAll()).toEqual(all("Connection refused"));
    for (const host of ["a", "b", "c"] as const)
      expect((await dial(host, ADDRESS.b, PORT + 2))[0]).toBe("Connection refused");
    await startApp();
    expect(await dialAll()).toEqual(all("hello"));
    expect(mesh.log("shop").match(/connected/g)?.length).toBe(CALLERS.length);
    await stopApp();
    expect(await dialAll()).toEqual(all("Connection refused"));
  });

  for (const [where, at] of [
    ["its own name in the mesh", "shop"],
    ["IPv4 alone", "0.0.0.0"],
  ] as const)
    test(`reaches an app that listens on ${where}, and is refused over IPv6`, async () => {
      await startApp(at);
      const expected = CALLERS.map(([, to]) => (to.includes(":") ? "Connection refused" : "hello"));
      expect(await dialAll()).toEqual(expected);
      await stopApp();
    });
  test("reaches a root process on a host without containers, as does UDP", async () => {
    const program = `require("node:net").createServer((socket) => socket.end("hello")).listen(${OF_ROOT});
      const socket = require("node:dgram").createSocket("udp6");
      socket.on("message", (_, { port, address }) => socket.send("hello", port, address)).bind(${OF_ROOT});`;
    mesh.hosts.spawn("b", ["node", "-e", program], { uid: 0, log: "of-root" });
    const isReachable = async (host: HostName, to: string): Promise<boolean> => {
      const script = `exec 3<>/dev/udp/${to}/${OF_ROOT}; echo >&3; timeout 1 head -c 5 <&3`;
      const udpReply = mesh.hosts.run(host, ["bash", "-c", script], { uid: UID.outside });
      return (await dial(host, to, OF_ROOT))[0] === "hello" && (await udpReply).stdout === "hello";
    };
    for (const host of ["b", "a", "c"] as const)
      for (const to of [ADDRESS.b, ADDRESS6.b])
        await eventually(`${host} reaches ${to}`, () => isReachable(host, to), 3_000);
  });
  test("succeeds although its first SYN was lost before the port was declared", async () => {
    const rootOfB = (script: string) => mesh.hosts.run("b", ["sh", "-c", script], { uid: 0 });
    const program = `require("node:net").createServer((socket) => socket.end("hello")).listen(${LATE}, () => console.log("listening"))`;
    mesh.hosts.spawn("b", ["node", "-e", program], { uid: UID.datagrams, log: "late" });
    await eventually("the app listens", () => mesh.log("late").includes("listening"));
    // It stands for a lossy network, not a firewall, so it lets the agent's multicast probe pass.
    const closed = `nft add table inet lossy && nft 'add chain inet lossy first { type filter hook prerouting priority -400; }' &&
      nft add rule inet lossy first meta pkttype host tcp dport ${LATE} counter drop`;
    expect((await rootOfB(closed)).stderr).toBe("");
    // Linux retransmits a SYN after a second, so one arrives during each step of the declaration.
    const clients = `const outcomes = Array.from({ length: ${LATE_CALLS} }, (_, i) => new Promise((resolve) => setTimeout(() =>
        require("node:net").connect(${LATE}, i % 2 ? "${ADDRESS.b}" : "${ADDRESS6.b}").on("data", resolve).on("error", resolve).on("close", resolve),
        i * 1000 / ${LATE_CALLS})));
      setTimeout(() => console.log("connecting"), 1000);
      Promise.all(outcomes).then((all) => console.log("outcomes: " + [...new Set(all.map(String))]));`;
    mesh.hosts.spawn("a", ["node", "-e", clients], { uid: UID.outside, log: "late-clients" });
    await eventually("all SYNs are sent", () => mesh.log("late-clients").includes("connecting"));
    const late = `\n    - { name: late, ports: [{ port: ${LATE}, protocol: TCP }] }\n---`;
    await mesh.apply(SERVICE.replace("\n---", late));
    expect((await rootOfB("nft delete table inet lossy")).code).toBe(0);
    const outcomes = await eventually(
      "all calls end",
      () => /outcomes: (.*)/.exec(mesh.log("late-clients"))?.[1],
      30_000,
    );
    expect(outcomes).toBe("hello");
  });
  test("shows the server no probe, although the agent pauses in the middle of one", async () => {
    await mesh.apply(`
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: once }
spec:
  hosts: [once.example.com]
  addresses: [${ADDRESS.c}]
  resolution: STATIC
  endpoints: [{ address: ${ADDRESS.c} }]
  ports: [{ number: ${EXTERNAL}, name: tcp, protocol: TCP }]`);
    const nft = async (rules: string) =>
      (await mesh.hosts.run("c", ["nft", rules], { uid: 0 })).stdout;
    const untilCounted = (what: string) =>
      eventually(what, async () => /packets [1-9]/.test(await nft("list table inet held")), 20_000);
    const server = ["socat", "-dd", `TCP-LISTEN:${EXTERNAL}`, "SYSTEM:echo hello"];
    mesh.hosts.spawn("c", server, { uid: UID.outside, log: "once" });
    await eventually("socat listens", () => mesh.log("once").includes("listening"));
    const rule = `add rule inet held first tcp dport ${EXTERNAL} counter`;
    await nft(
      `add table inet held; add chain inet held first { type filter hook input priority 0; }; ${rule} drop`,
    );
    const { pid } = await mesh.untilServing("a");
    const call = dial("a", ADDRESS.c, EXTERNAL);
    await untilCounted("the probe's SYN is dropped");
    process.kill(pid, "SIGSTOP");
    await nft(`flush chain inet held first; ${rule}`);
    await untilCounted("the kernel repeats that SYN");
    await Bun.sleep(500); // longer than a delayed ACK
    process.kill(pid, "SIGCONT");
    expect((await call)[0]).toBe("hello");
  });
  test("is refused if the client's firewall rejects the server's host, despite an open session", async () => {
    await startApp();
    expect((await dial("a", ADDRESS.b, PORT))[0]).toBe("hello");
    const nft = (text: string) => mesh.hosts.run("a", ["nft", text], { uid: 0 });
    const chain = `type filter hook output priority -1; ip daddr ${ADDRESS.b} reject;`;
    expect((await nft(`table inet closed { chain out { ${chain} }; }`)).stderr).toBe("");
    const [outcome] = await dial("a", ADDRESS.b, PORT);
    await nft("delete table inet closed");
    expect(outcome).toBe("Connection refused");
    await eventually("it is open again", async () => (await dial("a", "shop", 80))[0] === "hello");
    await stopApp();
  });
  test("stays exact while both agents upgrade", async () => {
    const program = `const counts = {};
      const count = (outcome) => { counts[outcome] = (counts[outcome] ?? 0) + 1; };
      setInterval(() => {
        const socket = require("node:net").connect(${PORT}, "${ADDRESS.b}", () => count("connected"));
        socket.on("error", ({ code }) => count(code));
      }, 2);
      process.on("SIGTERM", () => process.exit(console.log("outcomes:", Object.keys(counts).join())));
      console.log("calling")`;
    const caller = mesh.hosts.spawn("a", ["node", "-e", program], {
      uid: UID.outside,
      log: "calls",
    });
    await eventually("the client calls", () => mesh.log("calls").includes("calling"));
    for (const host of ["a", "b"] as const) {
      expect((await mesh.upgrade(host)).code).toBe(0);
      await mesh.untilServing(host);
    }
    caller.kill("SIGTERM");
    await eventually("the client ends", () => mesh.log("calls").includes("outcomes:"));
    expect(mesh.log("calls")).toContain("outcomes: ECONNREFUSED\n");
  });
  test("waits through an outage of 12 s, and then succeeds", async () => {
    await startApp();
    expect((await dial("a", "shop", 80))[0]).toBe("hello");
    // ARP still passes, as with an outage behind a router.
    const outage = `table inet outage {
      set hosts { type ipv4_addr; flags timeout; elements = { ${ADDRESS.a} timeout 12s }; }
      chain first { type filter hook prerouting priority -400; iif eth0 ip saddr @hosts drop; }
    }`;
    const dropped = await mesh.hosts.run("b", ["sh", "-c", "cat | nft -f -"], {
      uid: 0,
      input: outage,
    });
    expect(dropped.stderr).toBe("");
    const calls = [0, 1, 3, 6, 11].map(async (seconds) => {
      const script = `sleep ${seconds}; cat </dev/tcp/shop/80`;
      const ran = await mesh.hosts.run("a", ["bash", "-c", script], { uid: UID.outside }, 90_000);
      return ran.stdout.trim() + ran.stderr;
    });
    expect(await Promise.all(calls)).toEqual(calls.map(() => "hello"));
    await stopApp();
  });
  test("reaches the app while the firewall still has the rules of its deleted Workload", async () => {
    await startApp();
    const lock = ["flock", mesh.stateOf("b"), "sh", "-c", "echo locked; sleep 6"];
    mesh.hosts.spawn("b", lock, { uid: 0, log: "lock" });
    await eventually("the rules are locked", () => mesh.log("lock").includes("locked"));
    await mesh.meshctl("delete", "workload", "shop", "--now", "--yes");
    await eventually(
      "host b has the version",
      async () => !(await mesh.endpointsAt("b")).includes(`${PORT}`),
    );
    const calls = CALLERS.filter(([, to]) => to !== "shop").map(async ([host, to]) => {
      const command = ["bash", "-c", `cat </dev/tcp/${to}/${PORT}`];
      const ran = await mesh.hosts.run(host, command, { uid: UID.outside }, 90_000);
      return ran.stdout.trim() + ran.stderr;
    });
    expect(await Promise.all(calls)).toEqual(calls.map(() => "hello"));
    await mesh.apply(SERVICE);
    await stopApp();
  });
  test("of a deleted Workload's process succeeds while the firewall still has its rule", async () => {
    await startApp();
    const uid = UID.outside;
    await mesh.apply(`
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: caller }
spec:
  hosts: [a]
  serviceAccount: backend
  process: { uid: ${uid} }
  services: [{ name: caller, ports: [{ port: ${LATE + 1}, protocol: TCP }] }]`);
    const lock = ["flock", mesh.stateOf("a"), "sh", "-c", "echo locked; sleep 6"];
    mesh.hosts.spawn("a", lock, { uid: 0, log: "lock-a" });
    await eventually("the rules are locked", () => mesh.log("lock-a").includes("locked"));
    await mesh.meshctl("delete", "workload", "caller", "--now", "--yes");
    await eventually(
      "host a has the version",
      async () => !(await mesh.endpointsAt("a")).includes(`${LATE + 1}`),
    );
    const ran = await mesh.hosts.run("a", ["bash", "-c", "cat </dev/tcp/shop/80"], { uid }, 90_000);
    expect(ran.stdout.trim() + ran.stderr).toBe("hello");
    await stopApp();
  });
  test("of a renamed Workload's process keeps its identity while the firewall has the old rule", async () => {
    await startApp();
    const uid = UID.outside;
    const file = `${mesh.hosts.directory}/renamed.yaml`;
    const applyAs = (name: string, port: number, ...flags: string[]) => {
      writeFileSync(
        file,
        `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name} }
spec:
  hosts: [a]
  serviceAccount: client
  process: { uid: ${uid} }
  services: [{ name: ${name}, ports: [{ port: ${port}, protocol: TCP }] }]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: only-renamed }
spec:
  targetRefs: [{ kind: Service, name: shop }]
  rules: [{ from: [{ source: { serviceAccounts: [default/client] } }] }]`,
      );
      const set = ["--applyset", "renamed", "--prune", "--confirm", "prune"];
      return mesh.meshctl("apply", "-f", file, ...set, "--now", "--yes", ...flags);
    };
    await applyAs("before", LATE + 2, "--wait");
    const lock = ["flock", mesh.stateOf("a"), "sh", "-c", "echo locked; sleep 6"];
    mesh.hosts.spawn("a", lock, { uid: 0, log: "lock-rename" });
    await eventually("the rules are locked", () => mesh.log("lock-rename").includes("locked"));
    await applyAs("after", LATE + 3);
    await eventually("host a has the version", async () =>
      (await mesh.endpointsAt("a")).includes(`${LATE + 3}`),
    );
    const ran = await mesh.hosts.run("a", ["bash", "-c", "cat </dev/tcp/shop/80"], { uid }, 90_000);
    expect(ran.stdout.trim() + ran.stderr).toBe("hello");
    await mesh.meshctl("delete", "-f", file, "--now", "--yes", "--wait");
    await stopApp();
  });
  test('fails with "No route to host" when the server\'s host is down', async () => {
    const asRoot = { uid: 0, capabilities: ["net_admin"] };
    await mesh.hosts.run("b", ["ip", "link", "set", "eth0", "down"], asRoot);
    await mesh.hosts.run("a", ["ip", "neigh", "flush", "all"], asRoot);
    const targets = [
      [ADDRESS.b, 22], // an undeclared port, for comparison
      [ADDRESS.b, PORT],
      ["shop", 80],
    ] as const;
    const results = await Promise.all(targets.map(([to, port]) => dial("a", to, port)));
    expect(results.map(([outcome]) => outcome)).toEqual(targets.map(() => "No route to host"));
  });
});
