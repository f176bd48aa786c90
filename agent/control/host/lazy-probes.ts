// Lazy wrapper: loads readiness.ts and run-probe.ts when a local workload first has a readiness
// probe.

import type { ReadinessRequest } from "#agent/api/messages/host-requests.ts";
import type { AgentWarning } from "#agent/api/session/admin.ts";
import { ADDRESSES_MAX } from "#agent/api/session/session.ts";
import type { Timers } from "#agent/base/clock.ts";
import { Lazy } from "#agent/base/lazy.ts";
import type { Log } from "#agent/base/log.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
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
  readonly #readiness = new Lazy(() => this.#load());
  #address: string | undefined;
  #isStopped = false;

  constructor(mayExec: boolean, deps: ProbesDeps) {
    this.#mayExec = mayExec;
    this.#deps = deps;
  }

  /** One warning for each app that is not ready. */
  get warnings(): readonly AgentWarning[] {
    return this.#readiness.value?.warnings ?? [];
  }

  update(snapshot: Snapshot): void {
    this.#isStopped = false;
    this.#address = snapshot.host.addresses[0];
    const hasProbes = snapshot.workloads.some(({ probe }) => probe !== undefined);
    if (hasProbes) void this.#readiness.load();
    void this.#readiness.started?.then((readiness) => {
      if (!this.#isStopped) readiness.update(snapshot);
    });
  }

  stop(): void {
    this.#isStopped = true;
    void this.#readiness.started?.then((readiness) => readiness.stop());
  }

  async #load(): Promise<Readiness> {
    const { Readiness } = await import("./readiness.ts");
    const { runProbe } = await import("./run-probe.ts");
    return new Readiness({
      ...this.#deps,
      report: (request) => {
        const addresses = this.#deps.hostAddresses().slice(0, ADDRESSES_MAX);
        return this.#deps.report({ ...request, addresses });
      },
      runProbe: (probe, timeoutMs) =>
        runProbe(probe, timeoutMs, { address: this.#address, mayExec: this.#mayExec }),
    });
  }
}
