// Tests a client that uses one source port for two declared ports (agent/redirect/guard/rules/early-demux.ts).
import { expect, onTestFinished, test } from "bun:test";
import { applyGuarded } from "#agent/redirect/guard/apply.ts";
import { AGENT_UID, canRun, HOST, Lab } from "./support/lab.ts";
import { APP_PORT, BACKENDS, planned } from "./support/redirect-plan.ts";

const PORTS = [APP_PORT, APP_PORT + 1];
const workloads = [
  { name: "default/app", outboundPort: 14_481, owner: undefined, appPorts: PORTS },
];

test.skipIf(!canRun("a shared source port")).each([
  ["iptables", BACKENDS[0]],
  ["nft", BACKENDS[2]],
])("two connections from one source port reach the agent with %s", async (_, backend) => {
  const lab = await Lab.up();
  onTestFinished(() => lab.down());
  const plan = planned(backend, { workloads });
  expect(await applyGuarded(plan, undefined, lab.guard, lab.runner)).toMatchObject({ ok: true });
  const { stdout } = await lab.runner.run(["cat", "/proc/sys/net/ipv4/tcp_early_demux"]);
  expect(stdout.trim()).toBe("1");
  const [agent, peer] = await Promise.all([lab.actor("host", AGENT_UID), lab.actor("peer", 0)]);
  // The kernel corrects its choice of a socket, unless that is transparent like the agent's.
  await agent.send({
    act: "listenRedirected",
    address: "::",
    port: 15_006,
    asIs: true,
    echoes: true,
  });
  // The client's host gives all connections one port, as a NAT gateway may.
  const snat = "type nat hook postrouting priority 100; meta l4proto tcp masquerade to :20000;";
  const firstSynOnly =
    "type filter hook output priority 0; tcp flags == syn ct status confirmed drop;";
  const inPeer = [
    "ip",
    "netns",
    "exec",
    lab.peer,
    "nft",
    `table inet client { chain nat_out { ${snat} }; chain syns { ${firstSynOnly} }; }`,
  ];
  expect((await lab.runner.run(inPeer)).stderr).toBe("");
  for (const address of [HOST.ip, HOST.ip6]) {
    for (const port of PORTS)
      expect(await peer.send<string>({ act: "hold", name: `${port}`, address, port })).toBe(
        "connected",
      );
    for (const name of PORTS.map(String))
      expect(await peer.send<string>({ act: "exchange", name, text: name, withinMs: 10_000 })).toBe(
        `${name} at 15006 for ${name}`,
      );
  }
});
