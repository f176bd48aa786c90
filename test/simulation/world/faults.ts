// The faults that a seed can choose. They overlap with each other, and with the operator's actions.
import fc from "fast-check";
import { MESH_PORT } from "#agent/api/schema/constants.ts";
import { insist } from "./actions.ts";
import { GATEWAY_PORT_OFFSET, PORTS } from "./calls.ts";
import { connectionsOf } from "./kernel/connections.ts";
import type { Machine } from "./kernel/machine.ts";
import type { PacketLoss } from "./kernel/network.ts";
import { E } from "./kernel/open-file.ts";
import { ANY } from "./kernel/socket.ts";
import type { Effect } from "./model.ts";
import { crypto } from "./runtime/crypto.ts";
import { openUdp } from "./runtime/globals.ts";
import { net } from "./runtime/net.ts";
import { crashWorker } from "./runtime/workers.ts";
import { anyHost, anyMachine, anyMember, type Named, stepKind } from "./step.ts";
import { ignore } from "./traffic/channel.ts";
import type { World } from "./world.ts";

const ms = fc.oneof(
  { arbitrary: fc.constantFrom(300, 1_500, 5_000, 12_000, 25_000), weight: 30 },
  fc.constant(70_000),
);
const [SERVER_PORT, CONSUL_PORT] = [15_010, 8_500];
/** docs/operations/ports.md, and the HTTP ports of the app and the gateway. */
const SCANNED_PORTS = [
  15_006,
  MESH_PORT,
  SERVER_PORT,
  15_020,
  15_946,
  15_947,
  PORTS.http,
  PORTS.http + GATEWAY_PORT_OFFSET,
];
/** An agent notices a silent connection within this time. */
const SILENCE_MS = 5_000;
const DAY_MS = 86_400_000;
/** From then on, commands warn that the operator's token expires (docs/operations/operators.md). */
const TOKEN_WARNING_MS = 76 * DAY_MS;
/** systemd's watchdog can kill an agent that pauses for longer. */
const PAUSE_MS_MAX = 2_000;
/** Certificates are backdated by five minutes. */
const SKEW_MS_MAX = 120_000;

type Timed = Named & { readonly on: string; readonly ms: number };

async function lose(
  world: World,
  machines: readonly Machine[],
  { is, ms }: Named & { ms: number },
  loss: PacketLoss,
  isOutage = false,
): Promise<void> {
  using _ = world.model.disrupt(is, "delays", machines, isOutage);
  world.mesh.network.losses.add(loss);
  await world.sleep(ms);
  world.mesh.network.losses.delete(loss);
}

async function during(
  world: World,
  effect: Effect,
  { is, on, ms }: Timed,
  set: (machine: Machine, isFaulty: boolean) => unknown,
): Promise<void> {
  const machine = world.machine(on);
  set(machine, true);
  using _ = world.model.disrupt(is, effect, [machine], !machine.isReachable);
  await world.sleep(ms);
  set(machine, false);
}

const losePower = (world: World, args: Timed): Promise<void> =>
  during(world, "breaks", args, (machine, isOff) =>
    isOff ? world.powerOff(machine) : machine.powerOn(),
  );

export const FAULTS = {
  "packet-loss": stepKind(
    2,
    { on: anyMachine, ms, percent: fc.constantFrom(2, 20) },
    (world, { on, percent, ...args }) => {
      const machine = world.machine(on);
      return lose(world, [machine], args, (from, to) =>
        from === machine || to === machine ? percent / 100 : 0,
      );
    },
  ),
  isolate: stepKind(2, { on: anyMachine, ms }, (world, args) => {
    const machine = world.machine(args.on);
    return lose(
      world,
      [machine],
      args,
      (from, to) => Number(from === machine || to === machine),
      true,
    );
  }),
  /** In one direction. */
  partition: stepKind(2, { from: anyMachine, to: anyMachine, ms }, (world, args) => {
    const ends = [world.machine(args.from), world.machine(args.to)];
    const carriesCalls = ends.every((one) => world.mesh.hosts.includes(one));
    return lose(world, carriesCalls ? ends : [], args, (from, to) =>
      Number(from === ends[0] && to === ends[1]),
    );
  }),
  "link-down": stepKind(3, { on: anyMachine, ms }, (world, args) =>
    during(world, "delays", args, (machine, isDown) =>
      Object.assign(machine, { isLinkUp: !isDown }),
    ),
  ),
  "dial-errors": stepKind(
    2,
    {
      on: anyMember,
      ms,
      code: fc.constantFrom("EADDRNOTAVAIL", "ENETUNREACH", "EPERM", "ENOBUFS"),
    },
    (world, args) =>
      during(world, "delays", args, (machine, fails) =>
        Object.assign(machine, { dialError: fails ? E[args.code] : 0 }),
      ),
  ),
  pause: stepKind(2, { on: anyMember, ms }, (world, args) =>
    during(world, args.ms > PAUSE_MS_MAX ? "breaks" : "delays", args, (machine, pauses) => {
      for (const process of world.mesh.services.get(machine)?.processes ?? [])
        if (pauses) process.pausedUntilMs = world.nowMs + args.ms;
    }),
  ),
  kill: stepKind(3, { on: anyMember }, (world, args) =>
    during(
      world,
      "breaks",
      { ...args, ms: 1_000 },
      (machine, kills) => kills && world.mesh.services.get(machine)?.main?.kill("SIGKILL"),
    ),
  ),
  "thread-crash": stepKind(2, { on: anyHost, thread: fc.nat(1) }, (world, { thread, ...args }) =>
    during(world, "breaks", { ...args, ms: 1_000 }, (machine, crashes) => {
      const workers = [...(world.mesh.services.get(machine)?.main?.threads ?? [])].slice(1);
      const worker = workers[thread % workers.length];
      if (crashes && worker !== undefined) crashWorker(worker);
    }),
  ),
  /** The agent is killed, and restarts with one damaged file of its stored configuration. */
  "damaged-state": stepKind(
    1,
    { on: anyHost, file: fc.nat(9), percent: fc.nat(99) },
    async (world, { on, file, percent }) => {
      const host = world.machine(on);
      const files = [
        ...(host.disk.find("/var/lib/ironmesh/agent/snapshot")?.entries.values() ?? []),
      ];
      const inode = files[file % files.length];
      if (inode !== undefined)
        inode.bytes = inode.bytes.subarray(0, (inode.bytes.length * percent) / 100);
      world.mesh.services.get(host)?.main?.kill("SIGKILL");
      using _ = world.model.disrupt("damaged-state", "breaks", [host]);
      await world.untilConnected(host);
    },
  ),
  "consul-errors": stepKind(
    3,
    { ms, how: fc.constantFrom("lost", "error", "rejected", "late") },
    (world, { how, ...args }) =>
      during(world, "none", { ...args, on: "consul" }, (_, fails) =>
        Object.assign(world.mesh, { consulFault: fails ? how : undefined }),
      ),
  ),
  /** The operator's command is killed. */
  interrupt: stepKind(1, {}, async ({ mesh, model }) => {
    using _ = model.disrupt("interrupt", "none", []);
    for (const process of mesh.outside.processes.values())
      if (process.options.argv[0]?.endsWith("meshctl")) process.kill("SIGKILL");
  }),
  /** A firewall resets the connections between agents. */
  "reset-sessions": stepKind(3, { on: anyHost }, async (world, { on }) => {
    const host = world.machine(on);
    // After a reset, a client that responds but cannot dial looks like one that has rebooted.
    const canDial = world.mesh.hosts.every(({ dialError }) => dialError === 0);
    using _ = world.model.disrupt("reset-sessions", canDial ? "delays" : "breaks", [host]);
    for (const socket of connectionsOf(host, [MESH_PORT])) socket.reset();
  }),
  /** It also rejects new ones for a moment. */
  "reject-sessions": stepKind(1, { on: anyHost, ms: fc.nat(3_000) }, async (world, args) => {
    using _ = world.model.disrupt("reject-sessions", "refuses", [world.machine(args.on)]);
    await during(world, "delays", args, (host, rejects) => {
      host.rejectedPort = rejects ? MESH_PORT : 0;
      if (rejects) for (const socket of connectionsOf(host, [MESH_PORT])) socket.reset();
    });
  }),
  /** The agent adds a data thread, and removes it later. */
  "busy-threads": stepKind(3, { on: anyHost, ms }, async (world, { on, ms }) => {
    for (let leftMs = 2_000 + ms; leftMs > 0; leftMs -= 100) {
      world.machine(on).threadTimeMs += 90;
      await world.sleep(100);
    }
  }),
  /** A firewall loses its state, and drops the packets of the mesh's open connections. */
  "forget-sessions": stepKind(3, { on: anyMember }, async (world, { on }) => {
    const machine = world.machine(on);
    using _ = world.model.disrupt("forget-sessions", "delays", [machine]);
    const sockets = connectionsOf(machine, [MESH_PORT, SERVER_PORT, CONSUL_PORT]);
    for (const socket of sockets) socket.isForgotten = true;
    // An abandoned end would otherwise stay until its keepalive fails, after up to 15 minutes.
    world.finalChecks.set(`forget ${on} ${world.nowMs}`, async () => {
      for (const socket of sockets) socket.isForgotten = false;
    });
    await world.sleep(SILENCE_MS);
  }),
  "servers-down": stepKind(3, { ms }, (world, args) =>
    Promise.all(world.mesh.servers.map(({ name }) => losePower(world, { ...args, on: name }))),
  ),
  /** `systemctl stop`, and later `systemctl start`. */
  stop: stepKind(2, { on: anyMember, ms }, async (world, { on, ms }) => {
    const machine = world.machine(on);
    const service = world.mesh.services.get(machine);
    using _ = world.model.disrupt("stop", "breaks", [machine]);
    service?.disable();
    await world.sleep(ms);
    service?.enable();
    await world.mesh.untilReady(machine);
  }),
  /** Random bytes, and connections that stay silent. They must harm no call and no command. */
  "port-scan": stepKind(2, { on: anyMember, ms }, async (world, { on, ms }) => {
    const host = world.machine(on).address;
    const scanner = world.mesh.outside.spawn({ argv: ["scan"], uid: 0, output: ignore }, () => {
      const udp = openUdp(ANY, 0, ignore);
      for (const port of SCANNED_PORTS)
        for (const length of [0, 0, 0, 1, 40, 1_000]) {
          const bytes = crypto.randomBytes(length);
          net.connect({ host, port }).on("error", ignore).write(bytes);
          udp.send(bytes, port, host);
        }
    });
    await world.sleep(ms);
    scanner.exit(0);
  }),
  "app-crash": stepKind(2, { on: anyHost, ms }, async (world, { on, ms }) => {
    const host = world.machine(on);
    const app = world.appOn(host);
    if (app === undefined) return;
    using _ = world.model.disrupt("app-crash", "breaks", [host], true);
    world.killApp(host);
    await world.sleep(ms);
    if (host.isOn && !world.appOn(host)) host.spawn(app.options, () => world.startApp(host));
  }),
  "appliance-fails": stepKind(3, { ms }, (world, { ms }) => world.appliances.fail(8_000 + ms)),
  /** An appliance's firewall resets the probes of one host. */
  "appliance-blocks": stepKind(2, { on: anyHost, ms }, (world, { on, ms }) =>
    world.appliances.fail(8_000 + ms, world.machine(on)),
  ),
  /** The database's primary is demoted or loses power. After `gapMs`, another host has the role. */
  failover: stepKind(
    3,
    { ms, gapMs: fc.constantFrom(0, 1_500, 6_000), isCrash: fc.boolean() },
    async (world, { gapMs, isCrash, ...args }) => {
      const former = world.database.demote();
      const outage = isCrash && former && losePower(world, { ...args, on: former.name });
      await world.sleep(gapMs);
      world.database.promote();
      await outage;
    },
  ),
  "power-loss": stepKind(3, { on: anyMachine, ms }, losePower),
  "full-disk": stepKind(2, { on: anyMember, ms }, (world, args) =>
    during(world, "none", args, ({ disk }, isFull) => Object.assign(disk, { isFull })),
  ),
  "slow-disk": stepKind(1, { on: anyMember, ms }, (world, args) =>
    during(world, "none", args, ({ disk }, isSlow) =>
      Object.assign(disk, { syncMs: isSlow ? 2_000 : 3 }),
    ),
  ),
  "wrong-clock": stepKind(
    2,
    {
      on: anyMember,
      ms,
      aheadMs: fc.constantFrom(-2 * DAY_MS, -600_000, -20_000, 20_000, 600_000, 2 * DAY_MS),
    },
    (world, args) =>
      during(
        world,
        Math.abs(args.aheadMs) > SKEW_MS_MAX ? "breaks" : "none",
        args,
        (machine, isWrong) => Object.assign(machine, { clockAheadMs: isWrong ? args.aheadMs : 0 }),
      ),
  ),
};

/** All machines lose power, and return in a random order. No other step overlaps with it. */
export const BLACKOUT = stepKind(
  1,
  { days: fc.constantFrom(0, 0.6, 2, 9, 40) },
  async (world, { days }) => {
    const { network, scheduler } = world.mesh;
    if (world.nowMs + days * DAY_MS > TOKEN_WARNING_MS)
      await insist(world, "auth operator extend admin");
    const machines = [...network.machines.values()];
    using _ = world.model.disrupt("blackout", "breaks", machines);
    for (const machine of machines) world.powerOff(machine);
    await world.sleep(days * DAY_MS);
    await Promise.all(
      machines.map((one) => world.sleep(scheduler.between(0, 10_000)).then(() => one.powerOn())),
    );
    await world.sleep(10_000);
  },
);
