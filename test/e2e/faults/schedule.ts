// The faults of the fault test, and their seeded schedule. Each of the two agents and the server has
// its own sequence, so up to three faults overlap.
import { setTimeout as sleep } from "node:timers/promises";
import { SeededRandom } from "../../../agent/base/clock.ts";
import type { Member } from "../support/mesh.ts";
import { PORTS } from "./checksums.ts";
import type { FaultLab, Target } from "./fault-lab.ts";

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

export interface ScheduledFault {
  readonly name: string;
  /** The wait between the end of the target's previous fault and this one. */
  readonly afterMs: number;
  readonly forMs: number;
}

/** The same seed always gives the same schedule. */
export function scheduleOf(seed: number, count: number): Record<Target, readonly ScheduledFault[]> {
  const random = new SeededRandom(seed);
  const below = (limit: number): number => Math.floor(random.unit() * limit);
  const sequenceOf = (faults: object): ScheduledFault[] => {
    const names = Object.keys(faults);
    return Array.from({ length: count }, () => ({
      name: names[below(names.length)] as string,
      afterMs: 500 + below(4_000),
      forMs: 1_000 + below(6_000),
    }));
  };
  return {
    a: sequenceOf(HOST_FAULTS),
    b: sequenceOf(HOST_FAULTS),
    server: sequenceOf(SERVER_FAULTS),
  };
}

export function inject(lab: FaultLab, target: Target, { name, forMs }: ScheduledFault) {
  return target === "server"
    ? SERVER_FAULTS[name]?.(lab, target, forMs)
    : HOST_FAULTS[name]?.(lab, target, forMs);
}
