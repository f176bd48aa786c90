// Runs a sample of the observability tests of test/e2e in a mesh under Deno.
import { expect, test } from "bun:test";
import { prepareSuites } from "./mesh-suite.ts";

const suite = await prepareSuites();

if (suite !== undefined) {
  test("agents and servers send audit records to real collectors", () => {
    expect(suite("observability/audit", "^each collector")).toBe(2);
  });

  test("traces, metrics and logs reach a collector behind TLS, a file and `meshctl logs`", () => {
    expect(suite("observability/telemetry")).toBe(5);
  });

  test("`stat` shows a canary, and a tap shows the phases of both agents", () => {
    expect(suite("observability/latency", "^(stat|a tap)")).toBe(2);
  });
}
