// A busy host can kill any program, at its timeout or for lack of memory. That failure looks like a
// missing feature or an empty list, but proves neither.
import { err, type Result } from "#agent/base/result.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { describeFailure } from "#agent/os/process/exec-error.ts";

/**
 * Turns the success of `step` into an error if one of its programs was killed. The step still runs
 * to its end, so it must check `isKilled` itself before a change that a retry would not correct.
 */
export async function failIfKilled<T>(
  runner: Runner,
  step: (runner: Runner) => Promise<Result<T, string>>,
): Promise<Result<T, string>> {
  const failures: string[] = [];
  const result = await step({
    ...runner,
    async run(argv, input) {
      const ran = await runner.run(argv, input);
      if (ran.isKilled) failures.push(describeFailure(argv, ran));
      return ran;
    },
  });
  const [failure] = failures;
  return result.ok && failure !== undefined ? err(failure) : result;
}
