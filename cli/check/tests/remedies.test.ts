import { expect, test } from "bun:test";
import { readdirSync, readFileSync } from "node:fs";
import { BY_HAND, FAULTS } from "../../../test/vm/support/remedies.ts";
import { NO_AGENT } from "../checks/agent.ts";

const CHECKS = new URL("../checks/", import.meta.url).pathname;

/** As the sources name them: `GROUP/CHECK` of all that can be a warning or an error. */
function findings(): readonly string[] {
  const found = readdirSync(CHECKS).flatMap((file) => {
    const source = readFileSync(CHECKS + file, "utf8");
    const group = /findingsFor\("([a-z]+)"\)/.exec(source)?.[1];
    const names = source.matchAll(/\b(?:error|warning)\)?\(\s*(?:"([a-z_-]+)"|NO_AGENT)/g);
    return [...names].map(([, name = NO_AGENT]) => `${group}/${name}`);
  });
  return [...new Set(found)].sort();
}

test("what each finding advises is carried out by test/vm/remedies.test.ts, or it is said why not", () => {
  const known = [...Object.keys(FAULTS), ...Object.keys(BY_HAND)].sort();
  expect(known).toEqual([...findings()]);
});
