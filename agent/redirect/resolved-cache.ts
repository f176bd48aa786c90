// Flushes systemd-resolved's cache, which keeps negative results for up to two hours. Otherwise a
// mesh name that was queried before its service existed, or while no agent was running, would stay
// unresolvable for that long.
import { existsSync } from "node:fs";
import type { Runner } from "#agent/os/process/exec.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

const RESOLVED = "/run/systemd/resolve";

export class ResolvedCache {
  readonly #runner: Pick<Runner, "run">;
  readonly #isHere: () => boolean;
  #names = "";

  constructor(runner: Pick<Runner, "run">, isHere = () => existsSync(RESOLVED)) {
    this.#runner = runner;
    this.#isHere = isHere;
  }

  /** Call once the agent serves this snapshot's names. Flushes if they changed. */
  update({ services, parts }: Pick<Snapshot, "services" | "parts">): void {
    const hosts = services.flatMap(({ instances = [] }) => instances.map(({ host }) => host));
    const names = `${services.flatMap((service) => service.names)}${hosts}${parts?.names ?? ""}`;
    if (names === this.#names) return;
    this.#names = names;
    this.flush();
  }

  /**
   * Call after the agent did not serve DNS for a while. The command fails if resolved is not
   * running, but there is no cache then.
   */
  flush(): void {
    if (this.#isHere()) void this.#runner.run(["resolvectl", "flush-caches"]);
  }
}
