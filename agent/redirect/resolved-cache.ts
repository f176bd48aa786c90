// systemd-resolved remembers for up to two hours that a name does not exist. A program that asked for a mesh name too early, before its service was
// declared or while no agent answered, would not find it for as long.
import { existsSync } from "node:fs";
import type { Runner } from "../os/process/exec.ts";
import type { Snapshot } from "../policy/snapshot.ts";

const RESOLVED = "/run/systemd/resolve";

export class ResolvedCache {
  readonly #runner: Pick<Runner, "run">;
  readonly #isHere: () => boolean;
  #names = "";

  constructor(runner: Pick<Runner, "run">, isHere = () => existsSync(RESOLVED)) {
    this.#runner = runner;
    this.#isHere = isHere;
  }

  /** Call when the names of this snapshot are answered. */
  update({ services, parts }: Pick<Snapshot, "services" | "parts">): void {
    const names = `${services.flatMap((service) => service.names)}${parts?.names ?? ""}`;
    if (names === this.#names) return;
    this.#names = names;
    this.flush();
  }

  /** Call when names were not answered for a while. It fails where resolved does not run, which has no cache then. */
  flush(): void {
    if (this.#isHere()) void this.#runner.run(["resolvectl", "flush-caches"]);
  }
}
