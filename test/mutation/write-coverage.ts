// Preloaded into a test run of instrumented code: writes the numbers of the mutants that it reached.
import { afterAll } from "bun:test";
import { writeFileSync } from "node:fs";

afterAll(() => {
  const reached = Reflect.get(globalThis, "__stryker__")?.mutantCoverage?.static ?? {};
  writeFileSync("reached.json", JSON.stringify(Object.keys(reached)));
});
