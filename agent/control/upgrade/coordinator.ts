// Coordinates both sides of an in-place upgrade. A process takes over from its predecessor, serves
// as the host's agent, and later hands over to its successor. upgrade.ts has the handover's states.

import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import type { AgentStatus } from "#agent/api/session/admin.ts";
import { sleep } from "#agent/base/clock.ts";
import { VERSION } from "#agent/base/release.ts";
import { err, ok } from "#agent/base/result.ts";
import type { SharedSlots } from "#agent/base/slots.ts";
import type { GossipPool } from "#agent/control/gossip/gossip-pool.ts";
import type { Subsystem, Subsystems } from "#agent/control/state/subsystem.ts";
import { isRunning } from "#agent/io/host-files.ts";
import { OWN_FILE } from "#agent/io/own-command.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { findBuilds, signalProcess } from "#agent/os/process/builds.ts";
import {
  managerEnv,
  type NamedDescriptor,
  type Notifier,
  type ServiceManager,
} from "#agent/os/process/sd-notify.ts";
import {
  type Predecessor,
  type SuccessorTarget,
  startSuccessor,
} from "#agent/os/process/successor.ts";
import { offerToOomKiller } from "#agent/os/sys/memory.ts";
import { closeListener } from "#agent/os/tcp/listening-socket.ts";
import { BuildSwitch, healthProblemOf } from "./build-switch.ts";
import { socketsFor } from "./changed-options.ts";
import { type Generations, type GenerationsDeps, makeGenerations } from "./generations.ts";
import { holdsRelays, RelayMoves } from "./relay-moves.ts";
import { Upgrade } from "./upgrade.ts";

export interface CoordinatorDeps extends Omit<GenerationsDeps, "build" | "isManaged"> {
  readonly manager: ServiceManager;
  readonly notifier: Notifier | undefined;
  /** Undefined unless an upgrade started this process. */
  readonly predecessor: Predecessor | undefined;
  /** Descriptors that systemd stored or the predecessor passed. */
  readonly inherited: readonly NamedDescriptor[];
  /** The hash seed of the shared slots, which the successor must reuse. */
  readonly seed: readonly [number, number];
  readonly slots: SharedSlots;
  readonly subsystems: Subsystems;
  readonly pool: GossipPool;
  readonly files: StateFiles;
  adminListeners(): {
    readonly sockets: readonly NamedDescriptor[];
    open(inherited: readonly NamedDescriptor[]): void;
    serve(): Promise<void>;
  };
  status(): AgentStatus;
}

export class UpgradeCoordinator implements Subsystem {
  readonly #takenOver = Promise.withResolvers<void>();
  /** Resolves when this process becomes the host's agent. */
  readonly takenOver = this.#takenOver.promise;
  readonly moves: RelayMoves;
  readonly generations: Generations;
  readonly builds: BuildSwitch;
  readonly #upgrade: Upgrade;
  readonly #options: AgentOptions;
  readonly #deps: CoordinatorDeps;
  #predecessor: Predecessor | undefined;

  constructor(options: AgentOptions, deps: CoordinatorDeps) {
    const { clock, timers, log, slots, threads, subsystems } = deps;
    this.#options = options;
    this.#deps = deps;
    this.#predecessor = deps.predecessor;
    this.moves = new RelayMoves(
      { relaysMax: options.connectionsMax, kept: deps.inherited.filter(holdsRelays) },
      {
        ...deps,
        slots,
        threads: () => threads.all,
        isStopping: () => subsystems.isStopping,
        hasOldProcesses: () => !this.generations.older.isEmpty,
      },
    );
    this.generations = makeGenerations(options, {
      ...deps,
      build: () => this.builds.running ?? VERSION,
      isManaged: deps.manager.notifySocket !== undefined,
    });
    this.#upgrade = new Upgrade(
      { args: options.args, drainLimitMs: options.upgradeDrainMs },
      {
        start: (...args) => this.#startSuccessor(...args),
        sockets: async () => [...deps.adminListeners().sockets, ...(await threads.sockets())],
        pause: () => subsystems.pause().then(() => deps.files.pause()),
        resume: () => {
          deps.files.resume();
          subsystems.resume();
        },
        release: (pid) => subsystems.handOver(pid),
        drain: (limitMs) => this.moves.handOver(() => threads.handOver(limitMs)),
        shrink: () => {
          threads.shrink();
          subsystems.shrink();
          offerToOomKiller();
        },
        wait: (ms) => sleep(timers, ms),
        log,
      },
    );
    this.builds = new BuildSwitch(
      { canaryMs: deps.predecessor?.canaryMs },
      {
        clock,
        timers,
        log,
        builds: findBuilds(options, OWN_FILE),
        start: async (target) =>
          subsystems.isStopping ? err("the agent is shutting down") : this.#upgrade.run(target),
        signal: signalProcess,
        healthProblem: () => healthProblemOf(deps.status()),
      },
    );
  }

  /** True while the predecessor is still the host's agent. */
  get isSuccessor(): boolean {
    return this.#predecessor !== undefined;
  }

  /** True once a successor is the host's agent. This process then only serves its connections. */
  get isReplaced(): boolean {
    return this.#upgrade.isDone;
  }

  pause(): void {
    this.generations.own.open();
  }

  resume(): void {
    void this.generations.own.close();
    this.generations.older.attach();
    this.#deps.threads.resume();
  }

  handOver(pid: number): void {
    this.generations.older.detach("replaced");
    this.generations.own.begin(() => isRunning(pid));
  }

  /** Resolves when a successor has taken over and this process's last connection has ended. */
  async untilReplaced(): Promise<void> {
    const { own } = this.generations;
    await this.builds.until(Promise.race([this.#upgrade.over, own.abandoned]));
    await own.close();
  }

  /** Throws if this process cannot take over with its options. Call it before anything changes. */
  checkOptions(): void {
    const predecessor = this.#predecessor;
    if (predecessor === undefined) return;
    const sockets = socketsFor(this.#options, predecessor);
    if (!sockets.ok) throw new Error(sockets.error);
    closeOthers(predecessor.sockets, sockets.value);
    this.#predecessor = { ...predecessor, sockets: sockets.value };
  }

  /** Completes the upgrade that started this process. Call it once this process is ready. */
  async takeOver(): Promise<void> {
    const predecessor = this.#predecessor;
    if (predecessor === undefined) return;
    const adminListeners = this.#deps.adminListeners();
    adminListeners.open(predecessor.sockets);
    await Promise.all([adminListeners.serve(), this.#deps.pool.load()]);
    this.#predecessor = undefined;
    predecessor.notifyServing();
    this.moves.succeed();
    this.becomeServingAgent();
  }

  /** From here on, this process accepts upgrades and supervises the old processes. */
  becomeServingAgent(): void {
    this.#takenOver.resolve();
    this.builds.begin();
    this.generations.older.attach();
  }

  async #startSuccessor(
    args: readonly string[],
    sockets: readonly NamedDescriptor[],
    withinMs: number,
    target?: SuccessorTarget,
  ): ReturnType<typeof startSuccessor> {
    const { stateDir } = this.#options;
    // Options that are invalid here may be those of a later release, so the successor decides.
    const wanted = this.#options.reread();
    const next = wanted.ok ? socketsFor(wanted.value, { sockets, stateDir }) : ok(sockets);
    if (!next.ok) return next;
    const options = {
      withinMs,
      stateDir,
      invalidOptions: wanted.ok ? undefined : wanted.error,
      seed: this.#deps.seed,
      unstored: this.#deps.files.unstored,
      readiness: this.#deps.threads.ownReadiness,
      // These were removed from our environment, and the successor needs them.
      env: managerEnv(this.#deps.manager),
    };
    const handed = [...next.value, ...this.moves.openMailbox()];
    const outcome = await startSuccessor(args, handed, options, target);
    closeOthers(next.value, sockets);
    this.moves.settleMailbox(outcome.ok);
    return outcome;
  }
}

function closeOthers(all: readonly NamedDescriptor[], kept: readonly NamedDescriptor[]): void {
  const keptFds = new Set(kept.map(({ fd }) => fd));
  for (const { fd } of all) if (!keptFds.has(fd)) closeListener(fd);
}
