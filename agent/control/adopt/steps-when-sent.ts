// steps.ts and its probes, loaded when the server first sends a step of `meshctl adopt`.
import type { PendingStep } from "../../api/session/adoption.ts";
import type { StepDeps } from "./step-run.ts";
import type { Steps, StepVerdict } from "./steps.ts";

export class StepsWhenSent {
  readonly #deps: StepDeps;
  #steps: Steps | undefined;

  constructor(deps: StepDeps) {
    this.#deps = deps;
  }

  async judge(step: PendingStep): Promise<StepVerdict> {
    this.#steps ??= new (await import("./steps.ts")).Steps(this.#deps);
    return this.#steps.judge(step);
  }

  follow(step: PendingStep | undefined): void {
    this.#steps?.follow(step);
  }

  stop(): void {
    this.#steps?.stop();
  }
}
