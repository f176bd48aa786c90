// Tests that the advice of every finding of `meshctl check` has a VM test or a stated exemption.
import { expect, test } from "bun:test";
import { readdirSync, readFileSync } from "node:fs";
import { NO_AGENT } from "#cli/check/checks/agent.ts";
import { BY_HAND, FAULTS } from "#test/vm/support/remedies.ts";

const CHECKS = new URL("../checks/", import.meta.url).pathname;

/**
 * Every finding that can be a warning or an error, as `GROUP/CHECK`, extracted from the source
 * files.
 */
function findings(): readonly string[] {
  const found = readdirSync(CHECKS).flatMap((file) => {
    const source = readFileSync(CHECKS + file, "utf8");
    const group = /findingsFor\("([a-z]+)"\)/.exec(source)?.[1];
    const names = source.matchAll(/\b(?:error|warning)\)?\(\s*(?:"([a-z_-]+)"|NO_AGENT)/g);
    return [...names].map(([, name = NO_AGENT]) => `${group}/${name}`);
  });
  return [...new Set(found)].sort();
}

test("each finding's advice is run by test/vm/remedies.test.ts or has a stated exemption", () => {
  const known = [...Object.keys(FAULTS), ...Object.keys(BY_HAND)].sort();
  expect(known).toEqual([...findings()]);
});
