// Tests `--default-deny-ports`: a port in the range is closed until a workload declares it.
import { describe, expect, test } from "bun:test";
import { applyGuarded, guardedStatus } from "#agent/redirect/guard/apply.ts";
import { type Actor, AGENT_UID, canRun, HOST, Lab, PEER } from "./support/lab.ts";
import { BACKENDS, planned, REVIEWS_UID, UNMANAGED_UID, VIP4 } from "./support/redirect-plan.ts";

const TASK_PORT = 20_001;
const PUBLISHED_PORT = 20_002;
const SSH_PORT = 20_022;
const OUTSIDE_PORT = 2_222;
const CLOSED = { timeout: 1 };
const OPEN = { connected: 1 };

const CASES = [
  { name: "nft", backend: BACKENDS[2] },
  { name: "iptables", backend: BACKENDS[0] },
];

const dial = (actor: Actor, address: string, port: number): Promise<unknown> =>
  actor.send({ act: "dial", address, port });
const datagram = (actor: Actor, address: string, port: number): Promise<string> =>
  actor.send<string>({ act: "datagram", address, port, text: "echo" });

const can = canRun("default-deny ports");

if (can)
  describe("default-deny ports", () => {
    test.each(CASES)("are closed until a workload declares them, by $name", async (one) => {
      const lab = await Lab.up();
      try {
        await check(lab, one);
      } finally {
        await lab.down();
      }
    });
  });

async function check(lab: Lab, { backend }: (typeof CASES)[number]): Promise<void> {
  const runner = lab.runner;
  const apply = async (appPorts: readonly number[]): Promise<void> => {
    const owner = { is: "uid", uid: REVIEWS_UID } as const;
    const plan = planned(backend, {
      // The last range covers the ephemeral ports, so that replies arrive inside it.
      defaultDenyPorts: [
        [20_000, 20_500],
        [20_400, 65_535],
      ],
      sshPorts: [SSH_PORT],
      workloads: [{ name: "default/task", outboundPort: 14_481, owner, appPorts }],
    });
    expect(await applyGuarded(plan, undefined, lab.guard, runner)).toMatchObject({ ok: true });
    expect(await guardedStatus(plan, runner)).toEqual({ ok: true, value: [] });
  };
  await lab.connectContainer();
  await lab.publish(PUBLISHED_PORT, "nft");
  const [agent, task, local, peer, container] = await Promise.all([
    lab.actor("host", AGENT_UID),
    lab.actor("host", REVIEWS_UID),
    lab.actor("host", UNMANAGED_UID),
    lab.actor("peer", 0),
    lab.actor("container", 0),
  ]);
  await agent.send({ act: "listenRedirected", address: "::", port: 15_006 });
  await agent.send({ act: "listenRedirected", address: "127.0.0.1", port: 15_001 });
  await container.send({ act: "listenPlain", address: "0.0.0.0", port: 80 });
  for (const port of [TASK_PORT, SSH_PORT, OUTSIDE_PORT])
    await task.send({ act: "listenPlain", address: "::", port });
  await peer.send({ act: "listenPlain", address: "::", port: TASK_PORT });
  for (const actor of [task, peer]) await actor.send({ act: "echoDatagrams", port: TASK_PORT });
  expect(await dial(peer, HOST.ip, PUBLISHED_PORT)).toEqual(OPEN);
  expect(await datagram(peer, HOST.ip, TASK_PORT)).toBe("echo");

  await apply([]);
  const [ofDatagram, ...ofDials] = await Promise.all([
    datagram(peer, HOST.ip, TASK_PORT),
    dial(peer, HOST.ip, TASK_PORT),
    dial(peer, HOST.ip6, TASK_PORT),
    dial(peer, HOST.ip, PUBLISHED_PORT),
    dial(local, "127.0.0.1", TASK_PORT),
    dial(local, HOST.ip, PUBLISHED_PORT),
  ]);
  expect([ofDatagram, ...ofDials]).toEqual(["silence", CLOSED, CLOSED, CLOSED, CLOSED, CLOSED]);
  for (const port of [SSH_PORT, OUTSIDE_PORT])
    expect(await dial(peer, HOST.ip, port)).toEqual(OPEN);
  // A service's port may lie in the range, and its virtual IP is a local address.
  for (const address of [PEER.ip, VIP4])
    expect(await dial(local, address, TASK_PORT)).toEqual(OPEN);
  expect(await datagram(local, PEER.ip, TASK_PORT)).toBe("echo");

  await apply([TASK_PORT]);
  for (const actor of [peer, local]) expect(await dial(actor, HOST.ip, TASK_PORT)).toEqual(OPEN);
  expect(await task.send<object>({ act: "seen" })).not.toHaveProperty([`accepted ${TASK_PORT}`]);
}
