// Replaces agent/control/host/host-redirect.ts. The real planner makes the rules, and the simulated
// firewall evaluates them. The backends, the guard and their repairs need the real kernel.
import { Serial } from "#agent/base/serial.ts";
import type { HostRedirect as Real } from "#agent/control/host/host-redirect.ts";
import { redirectSettingsOf } from "#agent/control/state/options.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { PlannedRedirect } from "#agent/redirect/planned-redirect.ts";
import { type RedirectSettings, redirectInputOf } from "#agent/redirect/redirect-input.ts";
import { current } from "#test/simulation/world/kernel/process.ts";

/** The time that nft takes. */
const APPLY_MS = [5, 100] as const;

export class HostRedirect implements Pick<Real, keyof Real> {
  readonly settings: RedirectSettings;
  readonly summary = "redirect by nft";
  readonly failure = [];
  readonly warning = undefined;
  readonly blocked = undefined;
  readonly isAbsent = false;
  isReady = false;
  readonly #deps: ConstructorParameters<typeof Real>[2];
  readonly #queue = new Serial();
  #isPaused = false;
  #snapshot: Snapshot | undefined;

  constructor(...[options, facts, deps]: ConstructorParameters<typeof Real>) {
    this.#deps = deps;
    this.settings = {
      ...facts,
      ...redirectSettingsOf(options),
      backend: "nft",
      agentUid: current().process.options.uid,
    };
  }

  get status(): Real["status"] {
    const { backend, mode } = this.settings;
    return {
      backend,
      mode,
      isApplied: this.isReady,
      problem: undefined,
      missing: [],
      conflicts: [],
      refused: 0,
    };
  }

  update(snapshot: Snapshot): Promise<void> {
    this.#isPaused = false;
    this.#snapshot = snapshot;
    return this.#queue.run(async () => {
      const thread = current();
      const { input } = redirectInputOf(snapshot, this.settings, "nft", this.#deps.owners);
      const plan = PlannedRedirect.of(input, snapshot);
      if (!plan.ok) throw new Error(plan.error);
      await thread.sleep(thread.machine.scheduler.between(...APPLY_MS));
      if (this.#isPaused) return;
      thread.machine.firewall.apply(plan.value.whole());
      this.isReady = true;
      this.#deps.onApplied?.(snapshot, input.workloads);
    });
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    if (this.#snapshot !== undefined) void this.update(this.#snapshot);
  }

  readonly stop = this.pause;
  readonly handOver = this.pause;
  closePorts(): void {}
  defer(): void {}
  async endDeferral(): Promise<void> {}
  hostChanged(): void {}
  containersChanged(): void {}
  onMembersChanged(): void {}
  async useResolvers(): Promise<void> {}
}
