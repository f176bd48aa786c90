// Lazy wrapper: loads readiness.ts and run-probe.ts when a local workload first has a readiness
// probe.
import type { AgentWarning } from "../../api/session/admin.ts";
import { ADDRESSES_MAX, type ReadinessRequest } from "../../api/session/session.ts";
import type { Timers } from "../../base/clock.ts";
import type { Log } from "../../base/log.ts";
import type { Snapshot } from "../../policy/snapshot.ts";
import type { Readiness, ReadinessDeps } from "./readiness.ts";

export interface ProbesDeps {
  report(request: ReadinessRequest): ReturnType<ReadinessDeps["report"]>;
  readonly timers: Timers;
  readonly log: Log;
  hostAddresses(): readonly string[];
}

export class LazyProbes {
  readonly #mayExec: boolean;
  readonly #deps: ProbesDeps;
  #readiness: Promise<Readiness> | undefined;
  #loaded: Readiness | undefined;
  #address: string | undefined;
  #isStopped = false;

  constructor(mayExec: boolean, deps: ProbesDeps) {
    this.#mayExec = mayExec;
    this.#deps = deps;
  }

  /** One warning for each app that is not ready. */
  get warnings(): readonly AgentWarning[] {
    return this.#loaded?.warnings ?? [];
  }

  update(snapshot: Snapshot): void {
    this.#isStopped = false;
    this.#address = snapshot.host.addresses[0];
    const hasProbes = snapshot.workloads.some(({ probe }) => probe !== undefined);
    if (this.#readiness === undefined && !hasProbes) return;
    this.#readiness ??= this.#load();
    void this.#readiness.then((readiness) => {
      if (!this.#isStopped) readiness.update(snapshot);
    });
  }

  stop(): void {
    this.#isStopped = true;
    void this.#readiness?.then((readiness) => readiness.stop());
  }

  async #load(): Promise<Readiness> {
    const { Readiness } = await import("./readiness.ts");
    const { runProbe: askApp } = await import("./run-probe.ts");
    this.#loaded = new Readiness({
      ...this.#deps,
      report: (request) => {
        const addresses = this.#deps.hostAddresses().slice(0, ADDRESSES_MAX);
        return this.#deps.report({ ...request, addresses });
      },
      runProbe: (probe, timeoutMs) =>
        askApp(probe, timeoutMs, { address: this.#address, mayExec: this.#mayExec }),
    });
    return this.#loaded;
  }
}
