// Tests which version of the configuration an export follows.
import { expect, test } from "bun:test";
import type { Publication } from "#registry/model/units.ts";
import { Overlay } from "#registry/pending/overlay.ts";
import type { PendingChange } from "#registry/pending/pending-change.ts";
import { runningVersion } from "./exports.ts";

test("an export follows a staged change once all hosts run it", () => {
  const followsChange = (...running: string[]): boolean => {
    const unitFor = (host: string) => ({
      phase: running.includes(host) ? "applying" : "preparing",
    });
    const overlay = new Overlay([{ unitFor } as PendingChange], [{} as Publication]);
    const latest = { hosts: [{ name: "a" }, { name: "b" }], overlay } as unknown as Publication;
    return runningVersion(latest) === latest;
  };
  expect([followsChange(), followsChange("a"), followsChange("a", "b")]).toEqual([
    false,
    false,
    true,
  ]);
});
