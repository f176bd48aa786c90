// Runs the firewall's contract on the stand-in.
import { test } from "bun:test";
import { type Libc, SOCK_STREAM } from "#agent/os/sys/libc.ts";
import { HOST, PEER } from "#test/netns/support/lab.ts";
import { mapArena } from "#test/simulation/world/agent/ffi.ts";
import { ConnectQueue } from "#test/simulation/world/agent/netlink.ts";
import { UdpSocket } from "#test/simulation/world/kernel/datagrams.ts";
import { Machine } from "#test/simulation/world/kernel/machine.ts";
import { Network } from "#test/simulation/world/kernel/network.ts";
import { Scheduler } from "#test/simulation/world/kernel/scheduler.ts";
import { TcpSocket } from "#test/simulation/world/kernel/tcp.ts";
import { LIBC } from "#test/simulation/world/runtime/libc.ts";
import { checkFirewall, MODES, planOf } from "./firewall.ts";

test.each([...MODES])("the simulated firewall meets its contract in mode %s", async (mode) => {
  const network = new Network(new Scheduler(1), { onPayload() {}, onUncaught() {} });
  const host = new Machine("host", HOST.ip, network);
  const machines = { host, peer: new Machine("peer", PEER.ip, network) };
  host.firewall.apply(planOf(mode));
  const process = host.spawn({ argv: [], uid: 0, output() {} }, () => {});
  const check = () =>
    checkFirewall(mode, {
      libc: LIBC as unknown as Libc,
      arena: mapArena(4_096),
      socket: (machine, uid, type) =>
        process.open(new (type === SOCK_STREAM ? TcpSocket : UdpSocket)(machines[machine], uid)),
      bindQueue: (onSyn) => new ConnectQueue(undefined, onSyn),
      sleep: (ms) => process.main.sleep(ms),
    });
  await network.scheduler.run(process.main.sleep(0).then(check));
});
