import { expect, test } from "bun:test";
import { affectedTests } from "./changed.ts";

test("a file's own test is the first affected one, and unrelated tests are not affected", () => {
  const tests = affectedTests(["agent/base/serial.ts"]);
  expect(tests[0]).toBe("agent/base/serial.test.ts");
  expect(tests).toContain("registry/registry.test.ts");
  expect(tests).not.toContain("agent/base/bytes.test.ts");
});

test("a feature's tests come first, although they import it through the whole server", () => {
  expect(affectedTests(["registry/revocation/routes.ts"])[0]).toStartWith("registry/revocation/");
});
