// Rejects a clone whose original is connected to another server (ADR 43). One server's clone
// detector cannot see that. Both servers rank the two sessions in the same way, so exactly one ends.
import type { Timers } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { Candidate } from "#registry/push/clone-detector.ts";
import type { LiveSession, MeshSessions } from "#registry/push/mesh-sessions.ts";

const DUPLICATES_EVERY_MS = 10_000;
/** Limit on the hosts of one round. After a failover, a lost server's list names all its hosts. */
const HOSTS_PER_ROUND = 16;

export interface DuplicateSessionsDeps {
  readonly meshSessions: Pick<MeshSessions, "listedElsewhere" | "liveElsewhere" | "liveHere">;
  readonly timers: Timers;
  readonly log: Log;
  connectedHosts(): readonly string[];
  /** The host's stored address. */
  addressOf(host: string): string | undefined;
  /** Closes the session as a clone of the machine at address `first`. */
  refuse(copy: Candidate, first: string | undefined): void;
}

export class DuplicateSessions {
  readonly #deps: DuplicateSessionsDeps;
  readonly #task: PeriodicTask;
  /** The last host that was checked. The next round continues after it. */
  #last = "";

  constructor(deps: DuplicateSessionsDeps) {
    this.#deps = deps;
    this.#task = new PeriodicTask({ everyMs: DUPLICATES_EVERY_MS }, deps, () =>
      this.check().catch((cause) =>
        deps.log.debug("cannot read other servers' sessions", { cause: messageOf(cause) }),
      ),
    );
  }

  start(): void {
    this.#task.start();
  }

  stop(): void {
    this.#task.stop();
  }

  /** Runs one round. Rejects if the store is unavailable. */
  async check(): Promise<void> {
    const listed = await this.#deps.meshSessions.listedElsewhere();
    const twice = this.#deps.connectedHosts().filter((host) => listed.has(host));
    const next = twice.toSorted().filter((host) => host > this.#last);
    const hosts = [...new Set([...next, ...twice.toSorted()])].slice(0, HOSTS_PER_ROUND);
    this.#last = hosts.at(-1) ?? "";
    await Promise.all(hosts.map((host) => this.#decide(host)));
  }

  async #decide(host: string): Promise<void> {
    const { meshSessions, addressOf, refuse } = this.#deps;
    // An agent has one session at a time. So a session that responds before and after another one
    // belongs to another machine.
    const own = await meshSessions.liveHere(host);
    if (own === undefined) return;
    const { sessions } = await meshSessions.liveElsewhere(host);
    const original = sessions.find((other) => outranks(other, own, addressOf(host)));
    if (original === undefined || (await meshSessions.liveHere(host))?.sinceMs !== own.sinceMs)
      return;
    refuse({ host, remoteAddress: own.remoteAddress }, original.remoteAddress);
  }
}

/** The machine that connects from the stored address wins, then one that has it, then the older. */
function outranks(a: LiveSession, b: LiveSession, stored = ""): boolean {
  const rankOf = ({ remoteAddress, ownAddresses }: LiveSession): number =>
    remoteAddress === stored ? 2 : Number(ownAddresses.includes(stored));
  return (rankOf(a) - rankOf(b) || b.sinceMs - a.sinceMs) > 0;
}
