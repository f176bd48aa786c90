// Handles plaintext connections that predate their port's declaration. They are reset once STRICT or
// a policy applies to the port, and otherwise left to end by themselves.
import type { Log } from "#agent/base/log.ts";
import type { Result } from "#agent/base/result.ts";
import type { Listening } from "#agent/os/host/listening.ts";
import { toleratesBypass } from "#agent/policy/authz/bypass.ts";
import {
  dynamicPortOf,
  type InboundPort,
  type LocalWorkload,
} from "#agent/policy/local-workload.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { Bypass, GuardedPorts } from "./guard/bypasses.ts";

export interface OldConnectionsDeps {
  readonly log: Log;
  uidOf(user: string): number | undefined;
  listListening(): Promise<Result<readonly Listening[], string>>;
  cut(
    guarded: GuardedPorts,
  ): Promise<Result<{ readonly cut: number; readonly left: readonly Bypass[] }, string>>;
}

export class OldConnections {
  readonly #deps: OldConnectionsDeps;
  /** The restricted ports that have already been cleared. */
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
    const restricted = portsOf(await this.#withDynamicPorts(snapshot)).restricted;
    const { portConflicts = [] } = snapshot.host;
    // The app may have started listening at another program's former address, just before the guard
    // covered it.
    const isFreed = this.#portConflicts.some((address) => !portConflicts.includes(address));
    this.#portConflicts = portConflicts;
    const isNew = (port: number): boolean => isAfterGap || isFreed || !this.#done.includes(port);
    const ports = restricted.filter(isNew);
    this.#done = restricted;
    if (ports.length === 0) return;
    const done = await cut({ ports, portConflicts });
    if (!done.ok) {
      log.warn("cannot list plaintext connections to restricted ports", { reason: done.error });
      return;
    }
    const { cut: count, left } = done.value;
    if (count > 0)
      log.info("reset plaintext connections that would bypass STRICT or a policy", {
        connections: count,
      });
    if (left.length > 0)
      log.warn(
        "cannot reset plaintext connections to restricted ports: restart the app to end them",
        {
          connections: left.length,
          from: left.slice(0, 5).map(({ caller }) => caller),
        },
      );
  }

  /** Adds the dynamic ports that have a listener now. A later listener has no older connection. */
  async #withDynamicPorts({ workloads }: Snapshot): Promise<Pick<Snapshot, "workloads">> {
    if (!workloads.some((one) => one.dynamicPorts)) return { workloads };
    const listed = await this.#deps.listListening();
    if (!listed.ok) return { workloads };
    const withPorts = (workload: LocalWorkload): LocalWorkload => {
      const { selector } = workload;
      const uid =
        selector.is === "user"
          ? this.#deps.uidOf(selector.user)
          : selector.is === "uid" && selector.uid;
      const own = listed.value.filter((socket) => socket.uid === uid && !socket.isUdp);
      const dynamic = own.flatMap(({ port }) => dynamicPortOf(workload, port) ?? []);
      return { ...workload, ports: [...workload.ports, ...dynamic] };
    };
    return { workloads: workloads.map(withPorts) };
  }
}

/** The apps' TCP ports, split by whether a connection may bypass the agent. */
export function portsOf({ workloads }: Pick<Snapshot, "workloads">): {
  readonly restricted: readonly number[];
  readonly others: readonly number[];
} {
  const numbersOf = (ports: readonly InboundPort[]) =>
    ports.filter(isTcp).map((one) => one.appPort);
  const all = new Set(workloads.flatMap(({ ports }) => numbersOf(ports)));
  const open = workloads.flatMap((one) => one.ports.filter((port) => toleratesBypass(one, port)));
  const others = new Set(numbersOf(open));
  return { restricted: [...all.difference(others)], others: [...others] };
}

const isTcp = ({ protocol }: InboundPort): boolean => protocol !== "udp";
