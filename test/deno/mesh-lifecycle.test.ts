// Runs a sample of the lifecycle tests of test/e2e in a mesh under Deno.
import { expect, test } from "bun:test";
import { prepareSuites } from "./mesh-suite.ts";

const suite = await prepareSuites();

if (suite !== undefined) {
  test("a staged change is committed across a server's restart, and a bad one is reverted", () => {
    expect(suite("lifecycle/staged", "a good change|requests hang")).toBe(2);
  });

  test("a server is backed up and restored at another address, and quotas are served meanwhile", () => {
    expect(suite("lifecycle/restore")).toBe(2);
  });

  test("name resolution, live sessions and a host without its server survive an agent crash", () => {
    expect(suite("lifecycle/lifecycle")).toBeGreaterThanOrEqual(3);
  });

  test("an agent shuts down cleanly and reports a port that it cannot bind", () => {
    expect(suite("lifecycle/start-and-stop")).toBeGreaterThanOrEqual(5);
  });

  test("an agent upgrades in place, and keeps serving if the new file is broken", () => {
    expect(suite("lifecycle/upgrade")).toBe(3);
  });
}
