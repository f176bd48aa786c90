// node instrument.mjs FILE...: instruments the files in place, and prints their mutants as JSON.
// It needs Node 20, because the instrumenter's import of Babel fails under Bun.
import { readFileSync, writeFileSync } from "node:fs";
import { Instrumenter } from "@stryker-mutator/instrumenter";

const log = { debug() {}, info() {}, warn: console.warn, isDebugEnabled: () => false };
const { files, mutants } = await new Instrumenter(log).instrument(
  process.argv
    .slice(2)
    .map((name) => ({ name, content: readFileSync(name, "utf8"), mutate: true })),
  // Most strings are the wording of messages.
  { plugins: null, ignorers: [], excludedMutations: ["StringLiteral"] },
);
for (const { name, content } of files) writeFileSync(name, content);
console.log(JSON.stringify(mutants.filter(({ status }) => status !== "Ignored")));
