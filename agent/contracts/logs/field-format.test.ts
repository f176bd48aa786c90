// Tests `%OPERATOR%` format strings and time formatting.
import { expect, test } from "bun:test";
import { formatTime, unknownTimeSpecifier } from "#agent/base/format/time-format.ts";
import { fillFormat, operatorsIn } from "./field-format.ts";

test("a value substituted in the first pass is not expanded in the second", () => {
  const early = fillFormat(
    "%A% 5%% %B(x?y):3%",
    ({ name }) => (name === "A" ? "%B%" : undefined),
    false,
  );
  expect(early).toBe("%%B%% 5%% %B(x?y):3%");
  expect(fillFormat(early, ({ name, argument }) => `${name}${argument}`, true)).toBe("%B% 5% Bx?");
});

test("a lone percent sign is distinguished from operators", () => {
  expect(operatorsIn("100%")).toBeUndefined();
  expect(operatorsIn("50% of %A%")).toBeUndefined();
  expect(operatorsIn("%a%")).toBeUndefined();
  expect(operatorsIn("50%% of %A(%Y)%")).toEqual([{ name: "A", argument: "%Y" }]);
});

test("times are written as strftime does", () => {
  const at = new Date(Date.UTC(2026, 0, 4, 5, 6, 7, 89));
  expect(formatTime("%a, %d %b %Y %H:%M:%S %Z|%F %T%z|%e %y %m %%", at)).toBe(
    "Sun, 04 Jan 2026 05:06:07 UTC|2026-01-04 05:06:07+0000| 4 26 01 %",
  );
  expect(formatTime("%s.%3f %E3S %6f %f", at)).toBe("1767503167.089 07.089 089000 089000000");
  expect(["%Y%q", "%", "%E0S", "%Y"].map(unknownTimeSpecifier)).toEqual([
    "%q",
    "%",
    "%E",
    undefined,
  ]);
});
