// Kills an agent under a real systemd while its relays are between two owners. To hold them there,
// the tests stop the peer's agent: no stream can then finish its pause, or resume.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { setTimeout as sleep } from "node:timers/promises";
import { isRunning, namesIn, readText } from "#agent/io/host-files.ts";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { isAgent, SupervisedAgent } from "#test/e2e/support/supervised-agent.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const LIMIT_MS = 180_000;
const MEMBERS = ["a", "b"] as const;
/** Of each client. */
const CONNECTIONS = 20;

const PERMISSIVE = `
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: backend }
spec: { selector: { matchLabels: { app: backend } }, mtls: { mode: PERMISSIVE } }
`;

/** Sends a byte on each connection to b's echo server, which the first call opens. */
const echo = (client: Remote): Promise<string[]> =>
  client.run(
    (kit, host, port, length) => {
      const call = (name: string) =>
        new Promise<string>((resolve) => {
          const socket = kit.sockets.get(name) ?? kit.connect(port, host);
          kit.sockets.set(name, socket);
          socket.on("error", ({ message }) => resolve(message));
          socket.once("data", (reply: Buffer) => resolve(`${reply}`));
          socket.write("x", (error) => error && resolve(error.message));
          setTimeout(() => resolve("hangs"), 15_000);
        });
      return Promise.all(Array.from({ length }, (_, i) => call(`echo ${i}`)));
    },
    ADDRESS.b,
    BACKEND.echo,
    CONNECTIONS,
  );

timed(await canRun("kills during a handover"), "relays survive", () => {
  let mesh: Mesh;
  const agents = new Map<Member, SupervisedAgent>();
  beforeAll(async () => {
    mesh = await Mesh.up({
      agentArgsOnA: ["--redirect", "iptables"],
      agentArgs: ["--workers", "2"],
    });
    for (const host of MEMBERS) agents.set(host, await SupervisedAgent.start(mesh, host));
    await mesh.apply(PERMISSIVE);
  }, LIMIT_MS);
  afterAll(async () => {
    for (const agent of agents.values()) await agent.stop();
    await mesh?.down();
  }, LIMIT_MS);

  const pidOf = async (host: Member): Promise<number> => (await mesh.untilServing(host)).pid;
  const agentOf = (host: Member) => agents.get(host) as SupervisedAgent;

  /** One client has an agent, and one has none. */
  async function expectNoLoss(fault: () => Promise<unknown>): Promise<void> {
    const clients = [await mesh.remote("a", UID.client), await mesh.remote("c", UID.outside)];
    const replies = async () => (await Promise.all(clients.map(echo))).flat();
    const all = Array(2 * CONNECTIONS).fill("x");
    expect(await replies()).toEqual(all);
    await sleep(3_000); // a connection is stored once it is a second old
    await fault();
    expect(await replies()).toEqual(all);
  }

  /**
   * Upgrades `host` while the other agent is stopped, and runs `fault` when the successor serves.
   * `fault` returns the processes that must end.
   */
  async function duringHandover(
    host: Member,
    fault: (old: number, successor: number) => number[],
  ): Promise<void> {
    const [old, peer] = [await pidOf(host), await pidOf(host === "a" ? "b" : "a")];
    process.kill(peer, "SIGSTOP");
    await mesh.upgrade(host);
    const successor = await pidOf(host);
    await sleep(300); // relays between two sockets need no peer to move
    const ending = fault(old, successor);
    if (isRunning(peer)) process.kill(peer, "SIGCONT"); // its watchdog may have killed it
    await agentOf(host).untilReplaced(...ending);
  }

  test(
    "a kill after an upgrade, whose old process has exited and left no batch in the store",
    () =>
      expectNoLoss(async () => {
        const [agent, old] = [agentOf("b"), await pidOf("b")];
        const before = agent.descriptors;
        await mesh.upgrade("b");
        await agent.untilReplaced(old);
        // Each of the two threads has one batch, unless it had no relay before.
        await eventually("the store has shrunk", () => agent.descriptors <= before + 1);
        await agent.untilReplaced(agent.kill());
      }),
    LIMIT_MS,
  );

  for (const host of MEMBERS) {
    test(
      `a kill of the successor on ${host} during the handover`,
      () =>
        expectNoLoss(() =>
          duringHandover(host, (old, successor) => {
            process.kill(successor, "SIGKILL");
            return [old, successor];
          }),
        ),
      LIMIT_MS,
    );

    test(
      `a kill of the old agent on ${host} during the handover`,
      () =>
        expectNoLoss(() =>
          duringHandover(host, (old) => {
            process.kill(old, "SIGKILL");
            return [old];
          }),
        ),
      LIMIT_MS,
    );

    test(
      `a kill of the old agent on ${host} before it has named its successor to systemd`,
      () =>
        expectNoLoss(async () => {
          const old = await pidOf(host);
          const starts = () => mesh.log(`agent-${host}`).split("agent started").length;
          const before = starts();
          const children = () =>
            namesIn(`/proc/${old}/task`)
              .map((thread) => readText(`/proc/${old}/task/${thread}/children`) ?? "")
              .join(" ");
          const [others, untilMs] = [children().split(" "), performance.now() + 20_000];
          const findSuccessor = () =>
            children()
              .split(" ")
              .find((pid) => !others.includes(pid) && isAgent(pid));
          const upgraded = mesh.upgrade(host);
          while (findSuccessor() === undefined && performance.now() < untilMs) await sleep(1);
          process.kill(old, "SIGSTOP");
          const successor = Number(findSuccessor());
          await eventually("the successor has started", () => starts() > before);
          await sleep(500); // it then accepts the peer's requests to resume
          if (isRunning(old)) process.kill(old, "SIGKILL");
          await upgraded;
          await agentOf(host).untilReplaced(old, successor);
        }),
      LIMIT_MS,
    );

    test(
      `kills of the agent on ${host} as soon as it has read the store`,
      () =>
        expectNoLoss(async () => {
          const starts = () => mesh.log(`agent-${host}`).split("took over TCP connections").length;
          for (let kills = 0; kills < 3; kills++) {
            const [before, untilMs] = [starts(), performance.now() + 20_000];
            agentOf(host).kill();
            while (starts() === before && performance.now() < untilMs) await sleep(1);
          }
          await agentOf(host).untilReplaced(agentOf(host).kill());
        }),
      LIMIT_MS,
    );
  }

  test(
    "a kill of an old agent after a further upgrade",
    () =>
      expectNoLoss(async () => {
        const [oldest, peer] = [await pidOf("a"), await pidOf("b")];
        process.kill(peer, "SIGSTOP");
        await mesh.upgrade("a");
        process.kill(oldest, "SIGSTOP");
        if (isRunning(peer)) process.kill(peer, "SIGCONT");
        const second = await pidOf("a");
        await mesh.upgrade("a");
        await agentOf("a").untilReplaced(second);
        process.kill(oldest, "SIGKILL");
        await agentOf("a").untilReplaced(oldest);
      }),
    LIMIT_MS,
  );
});
