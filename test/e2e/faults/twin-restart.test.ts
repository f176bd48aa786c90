// The twin has no agent, so an agent's absence must cost no connection that can move, and must not
// let a client cache a wrong DNS response. TWIN_FAULTS=long adds faults. `-t` selects some.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { SupervisedAgent } from "#test/e2e/support/supervised-agent.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";
import { TwinLab } from "./twin-lab.ts";

/** The seconds for which each agent is absent. The watchdog kills a stopped agent. */
type Case = readonly [signal: NodeJS.Signals, seconds: Partial<Record<Member, number>>];

const SHORT: readonly Case[] = [
  ["SIGKILL", { a: 25 }],
  ["SIGKILL", { b: 25 }],
];
const LONG: readonly Case[] = [
  ...SHORT,
  ["SIGKILL", { a: 25, b: 25 }],
  ["SIGKILL", { a: 90, b: 20 }],
  ["SIGKILL", { a: 20, b: 90 }],
  ["SIGSTOP", { a: 25 }],
  ["SIGSTOP", { b: 25 }],
  ["SIGTERM", { a: 90 }],
  ["SIGTERM", { b: 90 }],
];
const LIMIT_MS = 600_000;
const MEMBERS = ["a", "b"] as const;
/** Longer than the DNS lease. */
const LAPSE_MS = 6_000;
/** Their state is in the agent's memory (docs/operations/upgrading.md). */
const UNMOVABLE = /^\w+ (gRPC stream|POST|streamed POST) \d+: lost/;
/** The resolver has an address for every name in the search domain. */
const SEARCH = "example.org";
const MESH_NAMES = [
  "web.default.svc.cluster.local",
  "WeB.default.mesh",
  "once.test",
  `raw.${SEARCH}.`,
];

const PERMISSIVE = `
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: backend }
spec: { selector: { matchLabels: { app: backend } }, mtls: { mode: PERMISSIVE } }
`;

/** Lets the resolver on c respond over TCP too. */
const serveNamesOverTcp = (world: Remote) =>
  world.run((kit, address) => {
    const server = kit.createServer((client) => {
      const udp = kit.createSocket("udp4").on("message", (reply) => {
        client.end(Buffer.concat([Uint8Array.of(reply.length >> 8, reply.length), reply]));
        udp.close();
      });
      client.on("error", () => {});
      client.once("data", (query: Buffer) => udp.send(query.subarray(2), 53, address));
    });
    server.listen(53, address);
  }, ADDRESS.c);

/** Sends a byte on the process's connection to b's echo server, which the first call opens. */
const echo = (client: Remote): Promise<string> =>
  client.run(
    (kit, host, port) =>
      new Promise<string>((resolve) => {
        const socket = kit.sockets.get("echo") ?? kit.connect(port, host);
        kit.sockets.set("echo", socket);
        socket.on("error", ({ message }) => resolve(message));
        socket.once("data", () => resolve("echoed"));
        socket.write("x", (error) => error && resolve(error.message));
      }),
    ADDRESS.b,
    BACKEND.echo,
  );

timed(await canRun("twin restarts"), "an absent agent", () => {
  let mesh: Mesh;
  let twin: TwinLab;
  const agents = new Map<Member, SupervisedAgent>();
  beforeAll(async () => {
    mesh = await Mesh.up({
      agentArgsOnA: ["--redirect", "iptables"],
      agentArgs: ["--workers", "2"],
      prepare: async (hosts) => {
        for (const host of MEMBERS)
          appendFileSync(`/etc/netns/${hosts.namespaceOf(host)}/resolv.conf`, `search ${SEARCH}\n`);
      },
    });
    await serveNamesOverTcp(mesh.world);
    for (const host of MEMBERS) agents.set(host, await SupervisedAgent.start(mesh, host));
    await mesh.apply(PERMISSIVE);
    twin = await TwinLab.beside(mesh);
  }, LIMIT_MS);
  afterAll(async () => {
    for (const agent of agents.values()) await agent.stop();
    await Promise.all([twin?.down(), mesh?.down()]);
  }, LIMIT_MS);

  const run = async (host: Member, script: string): Promise<string> =>
    (await mesh.hosts.run(host, ["sh", "-c", script], { uid: UID.client })).stdout.trim();

  /** The response codes over UDP and TCP, and then libc's result. */
  const lookUp = (host: Member, name: string): Promise<string[]> => {
    const dig = (option: string) =>
      `dig ${option} +time=2 +tries=1 ${name} | grep -oP 'status: \\K\\w+' || echo none`;
    const libc = `require("dns").lookup("${name}", (error) => console.log(error?.code ?? "found"))`;
    const scripts = [
      dig("+notcp"),
      dig("+tcp"),
      `RES_OPTIONS='timeout:2 attempts:1' node -e '${libc}'`,
    ];
    return Promise.all(scripts.map((script) => run(host, script)));
  };

  async function expectOnlyExternalNames(host: Member): Promise<void> {
    const silent = [...MESH_NAMES, "web"].map(
      (name) => [name, ["none", "none", "EAI_AGAIN"]] as const,
    );
    const expected = [
      ...silent,
      [`webs.${SEARCH}`, ["NOERROR", "NOERROR", "found"]],
      // Only the search domain has it.
      ["wet.default.svc.cluster.local", ["NXDOMAIN", "NXDOMAIN", "found"]],
    ] as const;
    const found = expected.map(async ([name]) => [name, await lookUp(host, name)] as const);
    expect<unknown>(await Promise.all(found)).toEqual(expected);
  }

  const countLost = async (reason: string, hosts: readonly Member[] = MEMBERS): Promise<number> => {
    const counts = hosts.map((host) =>
      mesh.metric(host, "ironmesh_connections_lost_total", reason),
    );
    return (await Promise.all(counts)).reduce((sum, count) => sum + count);
  };

  async function expectNoLoss(fault: () => Promise<unknown>): Promise<void> {
    const { withoutMesh, onlyWithMesh } = await twin.lossesThrough(async () => {
      await sleep(3_000); // a connection is stored once it is a second old
      await fault();
    });
    // A kill loses the bytes that are inside the agent at that moment, which is rare at this load.
    const inFlight = Math.min(5, await countLost("bytes_lost"));
    const lost = onlyWithMesh.filter((text) => !UNMOVABLE.test(text));
    const excused = lost.filter((text) => /^busy .*: lost/.test(text)).slice(0, inFlight);
    expect([withoutMesh, lost]).toEqual([[], excused]);
  }

  for (const host of MEMBERS)
    test.each(["successor", "old agent"])(
      `SIGKILL for the %s on ${host} as the handover begins`,
      (victim) =>
        expectNoLoss(async () => {
          const { pid: old } = await mesh.untilServing(host);
          const successors = () =>
            mesh.log(`agent-${host}`).match(/(?<=upgrade succeeded.*"pid":)\d+/g) ?? [];
          const [before, untilMs] = [successors().length, performance.now() + 30_000];
          const upgraded = mesh.upgrade(host);
          while (successors().length === before && performance.now() < untilMs) await sleep(1);
          process.kill(victim === "successor" ? Number(successors()[before]) : old, "SIGKILL");
          await upgraded;
          await agents.get(host)?.untilReplaced(old);
        }),
      LIMIT_MS,
    );

  for (const [signal, seconds] of process.env["TWIN_FAULTS"] === "long" ? LONG : SHORT)
    test(
      `${signal} for ${JSON.stringify(seconds)} s`,
      async () => {
        const withoutAgent = await mesh.remote("c", UID.outside);
        expect(await echo(withoutAgent)).toBe("echoed");
        const outlast = (host: Member) =>
          agents
            .get(host)
            ?.absent(signal, () =>
              Promise.all([
                sleep(1_000 * (seconds[host] ?? 0)),
                sleep(LAPSE_MS + (signal === "SIGTERM" ? 20_000 : 0)).then(() =>
                  expectOnlyExternalNames(host),
                ),
              ]),
            );
        await expectNoLoss(() =>
          Promise.all(MEMBERS.filter((host) => host in seconds).map(outlast)),
        );
        expect(await echo(withoutAgent)).toBe("echoed");
        for (const host of MEMBERS)
          expect(await lookUp(host, "web")).toEqual(["NOERROR", "NOERROR", "found"]);
      },
      LIMIT_MS,
    );

  test(
    "the app's connection ends once the client's host has an agent without it, as after a reboot",
    async () => {
      expect(await echo(await mesh.remote("a", UID.client))).toBe("echoed");
      await sleep(3_000);
      const before = await countLost("timeout", ["b"]);
      await agents.get("a")?.stop();
      agents.set("a", await SupervisedAgent.start(mesh, "a"));
      await eventually(
        "b gives up",
        async () => (await countLost("timeout", ["b"])) > before,
        20_000,
      );
      // The probes of b are no denials.
      expect(mesh.log("agent-a").match(/.*"by":"tls_error".*/g)).toBeNull();
    },
    LIMIT_MS,
  );
});
