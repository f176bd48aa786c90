// Tests which version of the configuration an export follows.
import { expect, test } from "bun:test";
import type { Publication } from "#registry/model/units.ts";
import { runningVersion } from "./exports.ts";

test("an export follows a staged change once all hosts run it", () => {
  const followsChange = (...running: string[]): boolean => {
    const overlay = { stored: {}, runsOn: (host: string) => running.includes(host) };
    const latest = { hosts: [{ name: "a" }, { name: "b" }], overlay } as unknown as Publication;
    return runningVersion(latest) === latest;
  };
  expect([followsChange(), followsChange("a"), followsChange("a", "b")]).toEqual([
    false,
    false,
    true,
  ]);
});
