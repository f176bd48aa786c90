// Tests which changes of a host's state roll back a step of `meshctl adopt`.
import { expect, test } from "bun:test";
import { Comparison, redirectCheck } from "./comparison.ts";
import type { RedirectView } from "./step-run.ts";

test.each([
  [["a", "b"], []],
  [["b"], []],
  [[], []],
  [["b", "c"], ["the redirect: as planned before, c after"]],
])(
  "only a new warning of the redirect is a difference: a and b become %j",
  async (now, differences) => {
    const redirect = { status: { missing: ["a", "b"] } };
    const comparison = await Comparison.record([
      redirectCheck(redirect as unknown as RedirectView),
    ]);
    redirect.status.missing = now;
    expect(await comparison.differences(async () => {})).toEqual(differences);
  },
);
