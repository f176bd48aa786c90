// The faults of the fault test, and their seeded schedule. Each of the two agents and the server has
// its own sequence, so up to three faults overlap.
import { setTimeout as sleep } from "node:timers/promises";
import { SeededRandom } from "#agent/base/clock.ts";
import type { Member } from "#test/e2e/support/mesh.ts";
import { PORTS } from "./checksums.ts";
import type { FaultLab, Target } from "./fault-lab.ts";
import { NETWORK_FAULTS } from "./network-faults.ts";
import type { TwinLab } from "./twin-lab.ts";

/** Resolves when the fault has ended. `forMs` is its duration, if it has one. */
type Fault<T> = (lab: FaultLab, target: T, forMs: number) => Promise<void>;

const restart =
  (signal: "SIGKILL" | "SIGTERM"): Fault<Target> =>
  async (lab, target, forMs) => {
    await lab.stop(target, signal);
    await sleep(forMs / 2);
    lab.start(target);
  };

const PROCESS_FAULTS: Readonly<Record<string, Fault<Target>>> = {
  kill: restart("SIGKILL"),
  restart: restart("SIGTERM"),
  freeze: async (lab, target, forMs) => {
    lab.signal(target, "SIGSTOP");
    await sleep(forMs);
    lab.signal(target, "SIGCONT");
  },
  "clock ahead": (lab, target, forMs) =>
    lab.shiftClock(target, target === "server" ? 200 : 2, forMs),
  "clock behind": (lab, target, forMs) => lab.shiftClock(target, -2, forMs),
};

const NOTRACK = `OUTPUT -p tcp --dport ${PORTS.http1}:${PORTS.tcp} -j NOTRACK`;

const HOST_FAULTS: Readonly<Record<string, Fault<Member>>> = {
  ...PROCESS_FAULTS,
  upgrade: (lab, host) => lab.upgrade(host),
  partition: async (lab, host, forMs) => {
    await lab.mesh.hosts.cut(host);
    await sleep(forMs);
    await lab.sh("c", `ip link set to-${host} master eth0`);
  },
  "firewall flush": (lab, host) => lab.sh(host, "nft flush ruleset"),
  "conntrack flush": (lab, host) => lab.sh(host, "conntrack -F"),
  "untracked ports": async (lab, host, forMs) => {
    await lab.sh(host, `iptables -w -t raw -A ${NOTRACK}`);
    await sleep(forMs);
    await lab.sh(host, `iptables -w -t raw -D ${NOTRACK}`);
  },
  // Longer than half of a certificate's lifetime.
  "full disk": (lab, host, forMs) => lab.fillDisk(host, 3 * forMs),
  "lost snapshot": async (lab, host) => {
    await lab.stop(host, "SIGKILL");
    lab.truncateSnapshot(host);
    lab.start(host);
  },
  "app killed": async (lab, host, forMs) => {
    await lab.stop(`app-${host}`, "SIGKILL");
    await sleep(forMs);
    await lab.startApp(host);
  },
};

const SERVER_FAULTS: Readonly<Record<string, Fault<"server">>> = {
  ...PROCESS_FAULTS,
  "route change": (lab) => lab.changeRoute(),
};

/** The names of the faults that a schedule draws from. */
type FaultNames = Readonly<Record<"host" | "server", readonly string[]>>;

const ALL_FAULTS: FaultNames = {
  host: Object.keys(HOST_FAULTS),
  server: Object.keys(SERVER_FAULTS),
};

/** Faults that must end no connection. An agent that exits closes its sockets, so that is left out. */
export const SURVIVABLE_FAULTS: FaultNames = {
  host: [...Object.keys(NETWORK_FAULTS), "freeze", "upgrade"],
  server: ["kill", "restart", "freeze", "route change"],
};

export type Schedule = Record<Target, readonly ScheduledFault[]>;

export interface ScheduledFault {
  readonly name: string;
  /** The wait between the end of the target's previous fault and this one. */
  readonly afterMs: number;
  readonly forMs: number;
}

/** The same seed always gives the same schedule. */
export function scheduleOf(seed: number, count: number, from = ALL_FAULTS): Schedule {
  const random = new SeededRandom(seed);
  const below = (limit: number): number => Math.floor(random.unit() * limit);
  const sequenceOf = (names: readonly string[]): ScheduledFault[] =>
    Array.from({ length: count }, () => ({
      name: names[below(names.length)] as string,
      afterMs: 500 + below(4_000),
      forMs: 1_000 + below(6_000),
    }));
  return {
    a: sequenceOf(from.host),
    b: sequenceOf(from.host),
    server: sequenceOf(from.server),
  };
}

/** Runs the sequences at the same time, and adds a line to `history` for each fault. */
export async function runSchedule(
  schedule: Schedule,
  history: string[],
  lab: FaultLab,
  twin?: TwinLab,
): Promise<void> {
  const outcomes = await Promise.allSettled(
    Object.entries(schedule).map(async ([target, faults]) => {
      for (const fault of faults) {
        await sleep(fault.afterMs);
        history.push(`${new Date().toISOString()} ${target}: ${fault.name} (${fault.forMs} ms)`);
        await inject(lab, target as Target, fault, twin);
      }
    }),
  );
  for (const outcome of outcomes) if (outcome.status === "rejected") throw outcome.reason;
}

const isNetworkFault = (name: string): name is keyof typeof NETWORK_FAULTS =>
  name in NETWORK_FAULTS;

function inject(lab: FaultLab, target: Target, { name, forMs }: ScheduledFault, twin?: TwinLab) {
  if (target !== "server" && isNetworkFault(name))
    return twin?.onBoth((hosts) => NETWORK_FAULTS[name](hosts, target, forMs));
  return target === "server"
    ? SERVER_FAULTS[name]?.(lab, target, forMs)
    : HOST_FAULTS[name]?.(lab, target, forMs);
}
