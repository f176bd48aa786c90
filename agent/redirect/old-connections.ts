// Handles plaintext connections that predate their port's declaration. They are reset if the port
// is STRICT, and otherwise left to end by themselves.
import type { Log } from "#agent/base/log.ts";
import type { Result } from "#agent/base/result.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { Bypass, GuardedPorts } from "./guard/bypasses.ts";

export interface OldConnectionsDeps {
  readonly log: Log;
  cut(
    guarded: GuardedPorts,
  ): Promise<Result<{ readonly cut: number; readonly left: readonly Bypass[] }, string>>;
}

export class OldConnections {
  readonly #deps: OldConnectionsDeps;
  /** The STRICT ports that have already been cleared. */
  #done: readonly number[] = [];
  /** Listen addresses of other programs. */
  #portConflicts: readonly string[] = [];

  constructor(deps: OldConnectionsDeps) {
    this.#deps = deps;
  }

  /**
   * Call once the redirect and guard are installed, so that no new plaintext connection can start.
   * `isAfterGap`: some may have started since the last call.
   */
  async update(snapshot: Snapshot, isAfterGap: boolean): Promise<void> {
    const { log, cut } = this.#deps;
    const strict = portsOf(snapshot).strict;
    const { portConflicts = [] } = snapshot.host;
    // The app may have started listening at another program's former address, just before the guard
    // covered it.
    const isFreed = this.#portConflicts.some((address) => !portConflicts.includes(address));
    this.#portConflicts = portConflicts;
    const isNew = (port: number): boolean => isAfterGap || isFreed || !this.#done.includes(port);
    const ports = strict.filter(isNew);
    this.#done = strict;
    if (ports.length === 0) return;
    const done = await cut({ ports, portConflicts });
    if (!done.ok) {
      log.warn("cannot list plaintext connections to STRICT ports", { reason: done.error });
      return;
    }
    const { cut: count, left } = done.value;
    if (count > 0)
      log.info("reset plaintext connections that were open before their port became STRICT", {
        connections: count,
      });
    if (left.length > 0)
      log.warn("cannot reset plaintext connections to STRICT ports: restart the app to end them", {
        connections: left.length,
        from: left.slice(0, 5).map(({ caller }) => caller),
      });
  }
}

/** The apps' TCP ports, split by whether all traffic to them must be encrypted. */
export function portsOf({ workloads }: Snapshot): {
  readonly strict: readonly number[];
  readonly others: readonly number[];
} {
  const ports = workloads.flatMap((workload) => workload.ports.filter(isTcp));
  const others = new Set(ports.filter(({ mtls }) => mtls !== "strict").map((one) => one.appPort));
  const strict = new Set(ports.map((one) => one.appPort).filter((port) => !others.has(port)));
  return { strict: [...strict], others: [...others] };
}

const isTcp = ({ protocol }: InboundPort): boolean => protocol !== "udp";
