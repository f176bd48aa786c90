// One real agent, with its redirect, in a mesh of 20 services and in one of 5,000. Its workload calls 20 in both.
// The services are ServiceEntries and the agent is the only host, so it gossips only with the server.
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { chmodSync, chownSync, copyFileSync, mkdtempSync, rmSync } from "node:fs";
import { ADMIN_PATHS, type AgentStatus } from "#agent/api/session/admin.ts";
import { cpuMicros } from "#test/bench/cpu.ts";
import { memoryOf } from "#test/bench/measure.ts";
import type { Figure } from "./figures.ts";
import type { Contender } from "./fleet.ts";
import { addMachine, CONSUL_ADDRESS, countersOfCable } from "./network.ts";
import { Server } from "./server.ts";

const LARGE = 5_000;
const CALLED = 20;
const CHANGES = 10;
const [AGENT_UID, CLIENT_UID] = [62_300, 62_302];
/**
 * An agent collects garbage up to 15 s after a version, and then JIT-compiles its periodic tasks
 * again.
 */
const SETTLE_MS = 45_000;
const REST_MS = 30_000;

const MEASURES = {
  rss: ["an agent at rest", "RSS MB"],
  anonymous: ["an agent at rest", "RssAnon MB"],
  restMs: ["an agent at rest", "CPU ms a second"],
  packets: ["an agent at rest", "packets a second"],
  routeMs: ["an agent, a change of one route", "CPU ms"],
  endpointMs: ["an agent, a change of one endpoint", "CPU ms"],
} as const;
type Measured = Record<keyof typeof MEASURES, number>;

/** The contenders must be executables, not scripts. */
export async function agentBySize(contenders: readonly Contender[]): Promise<Figure[]> {
  execFileSync("sysctl", ["-qw", "net.ipv4.ip_forward=1"]);
  const app = Bun.serve({ hostname: CONSUL_ADDRESS, port: 0, fetch: () => new Response("ok") });
  const found = new Map<Contender["name"], Measured[]>();
  for (const one of contenders) {
    const both = [CALLED, LARGE].map((services) => measure(one, services, app.port ?? 0));
    found.set(one.name, await Promise.all(both));
  }
  await app.stop(true);
  return (Object.keys(MEASURES) as (keyof Measured)[]).flatMap((key) => {
    const [name, unit] = MEASURES[key];
    const of = (value: (small: number, large: number) => number) => {
      const [now, before] = (["now", "before"] as const).map((who) => {
        const [small, large] = found.get(who) ?? [];
        return small && large && value(small[key], large[key]);
      });
      return { now, before };
    };
    return [
      { name: `${name}, ${CALLED} services`, measure: unit, ...of((small) => small) },
      { name: `${name}, ${LARGE} services`, measure: unit, ...of((_, large) => large) },
      {
        name,
        measure: `${unit}, large to small`,
        ...of((small, large) => large / small),
        ...(key === "rss" ? { must: 1.2, goal: 1.05 } : {}),
      },
    ];
  });
}

async function measure(contender: Contender, services: number, port: number): Promise<Measured> {
  const stateDir = mkdtempSync(`${contender.directory}/server-`);
  const server = await new Server(contender.meshctl, stateDir).start();
  const apply = (...documents: object[]) => server.operate("POST", "/v1/apply", { documents });
  const { token } = await server.operate<{ token: string }>("POST", "/v1/tokens", {
    host: "caller",
    serviceAccounts: ["default/app"],
    ttlSeconds: 3_600,
  });
  await apply(CALLER, ...Array.from({ length: services }, (_, i) => entry(i, port)));
  const agent = startAgent(contender.meshctl[0] ?? "", token);
  try {
    await agent.serves(1);
    await agent.call(Array.from({ length: CALLED }, (_, i) => `http://service-${i}.example/`));
    // Otherwise a large mesh's agent would not have loaded the compiler yet, and would look too good.
    const first = await agent.serves(1);
    await apply(route(CHANGES + 1));
    await agent.serves(first + 1);
    await Bun.sleep(SETTLE_MS);
    const packetsBefore = packetsOf(agent.pid);
    const restMs = (await agent.cpuMsOf(() => Bun.sleep(REST_MS))) / (REST_MS / 1_000);
    const packets = (packetsOf(agent.pid) - packetsBefore) / (REST_MS / 1_000);
    const memory = memoryOf(agent.pid);
    const perChange = async (change: (turn: number) => Promise<unknown>): Promise<number> => {
      const changes = async (): Promise<void> => {
        for (let turn = 1; turn <= CHANGES; turn++) {
          const next = (await agent.serves(1)) + 1;
          await change(turn);
          await agent.serves(next);
        }
        await Bun.sleep(2_000); // The redirect and the disk are updated after the version is served.
      };
      return (await agent.cpuMsOf(changes)) / CHANGES;
    };
    const routeMs = await perChange((turn) => apply(route(turn)));
    const endpointMs = await perChange((turn) => apply(entry(1, port, `10.84.0.${turn}`)));
    return { ...memory, restMs, packets, routeMs, endpointMs };
  } finally {
    await Promise.all([agent.stop(), server.stop()]);
  }
}

/** Packets received and sent on the machine's interface. */
function packetsOf(pid: number): number {
  const counters = countersOfCable(pid);
  return (counters[1] ?? 0) + (counters[9] ?? 0);
}

const CALLER = {
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name: "caller", namespace: "default" },
  spec: { hosts: ["caller"], serviceAccount: "app", process: { uid: CLIENT_UID } },
};

/** Its own address is an element of the redirect's sets, as a workload's endpoint is. */
const entry = (i: number, port: number, endpoint = CONSUL_ADDRESS): object => ({
  apiVersion: "networking.istio.io/v1",
  kind: "ServiceEntry",
  metadata: { name: `service-${i}`, namespace: "default" },
  spec: {
    hosts: [`service-${i}.example`],
    addresses: [`198.18.${i >> 8}.${i & 255}`],
    ports: [{ number: 80, name: "http", protocol: "HTTP", targetPort: port }],
    resolution: "STATIC",
    endpoints: [{ address: endpoint }],
  },
});

const route = (seconds: number): object => ({
  apiVersion: "networking.istio.io/v1",
  kind: "VirtualService",
  metadata: { name: "route", namespace: "default" },
  spec: {
    hosts: ["service-0.example"],
    http: [{ route: [{ destination: { host: "service-0.example" } }], timeout: `${seconds}s` }],
  },
});

/** Starts an agent on its own machine, as the agent's user. */
function startAgent(executable: string, token: string) {
  const { namespace } = addMachine();
  const directory = mkdtempSync("/tmp/ironmesh-bench-agent-");
  const [program, socket] = [`${directory}/meshctl`, `${directory}/admin.sock`];
  copyFileSync(executable, program); // Other users may be unable to read its original directory.
  chmodSync(program, 0o755);
  chownSync(directory, AGENT_UID, AGENT_UID);
  const capabilities = "+net_admin,+net_raw,+net_bind_service";
  const as = (uid: number, ...command: readonly string[]): string[] => [
    ...["netns", "exec", namespace, "setpriv", "--reuid", `${uid}`, "--regid", `${uid}`],
    ...["--clear-groups", "--inh-caps", capabilities, "--ambient-caps", capabilities, ...command],
  ];
  const env = { PATH: process.env["PATH"] };
  const state = ["--state-dir", directory];
  const join = as(AGENT_UID, program, "join", "-", "--no-check", ...state);
  execFileSync("ip", join, { input: token, env, stdio: "pipe" });
  const words = ["agent", ...state, "--admin-socket", socket, "--log-level", "error"];
  // On a loaded machine an agent may start a second data thread, whose 10 MB would hide the cost of the services.
  const command = as(AGENT_UID, program, ...words, "--workers", "1");
  const child = spawn("ip", command, { env, stdio: "inherit" });
  const pid = child.pid ?? 0;
  return {
    pid,
    /** Resolves with the version that it serves, once that is `least` or higher. */
    async serves(least: number): Promise<number> {
      for (const untilMs = performance.now() + 300_000; performance.now() < untilMs; ) {
        const status = await fetch(`http://agent${ADMIN_PATHS.status}`, { unix: socket }).then(
          (reply) => reply.json() as Promise<AgentStatus>,
          () => undefined, // The agent is still starting.
        );
        const { version = 0, redirect } = status ?? {};
        if (version >= least && redirect?.isApplied === true) return version;
        await Bun.sleep(250);
      }
      throw new Error(`the agent never served version ${least}`);
    },
    async call(urls: readonly string[]): Promise<void> {
      const curl = ["curl", "-fsS", "--fail-early", "--retry", "5", "--retry-all-errors", ...urls];
      const code = await Bun.spawn(["ip", ...as(CLIENT_UID, ...curl)], { env }).exited;
      if (code !== 0) throw new Error("a call through the agent failed");
    },
    async cpuMsOf(task: () => Promise<unknown>): Promise<number> {
      const before = cpuMicros([pid]);
      await task();
      return (cpuMicros([pid]) - before) / 1_000;
    },
    async stop(): Promise<void> {
      if (child.kill("SIGKILL")) await once(child, "exit");
      rmSync(directory, { recursive: true, force: true });
    },
  };
}
