import { expect, test } from "bun:test";
import { VirtualClock } from "../../test/support/base/virtual-clock.ts";
import { AgentQuestions } from "./pending-requests.ts";

test("a late answer counts as asked for, and a repeated one does not", async () => {
  const clock = new VirtualClock();
  const questions = new AgentQuestions<string>(clock);
  const asked = questions.ask(() => undefined);
  clock.pass(10_000);
  expect((await asked).ok).toBe(false);
  for (let i = 0; i < 3; i++) questions.heard({ turn: 1, answer: "late" });
  expect(questions.answered).toBe(1);
});
