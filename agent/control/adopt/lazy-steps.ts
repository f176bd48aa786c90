// Lazy wrapper: loads steps.ts and its probes when the server first sends a step of `meshctl
// adopt`.
import type { PendingStep } from "../../api/session/adoption.ts";
import type { StepDeps } from "./step-run.ts";
import type { Steps, StepVerdict } from "./steps.ts";

export class LazySteps {
  readonly #deps: StepDeps;
  #steps: Steps | undefined;

  constructor(deps: StepDeps) {
    this.#deps = deps;
  }

  async evaluate(step: PendingStep): Promise<StepVerdict> {
    this.#steps ??= new (await import("./steps.ts")).Steps(this.#deps);
    return this.#steps.evaluate(step);
  }

  update(step: PendingStep | undefined): void {
    this.#steps?.update(step);
  }

  stop(): void {
    this.#steps?.stop();
  }
}
