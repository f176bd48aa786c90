// Tests which parts of the executable the build declares as unused by an agent.
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { RUNTIME_PAGES_FILE, unusedChunks, wholePages } from "#systemd/packages/unused-pages.ts";

const at = (path: string, kind = "import-statement") => ({ path, kind });
const ENTRIES = { main: "cli/main", roots: ["agent/main"] };

test("an agent uses all that it may import, but not the other commands", () => {
  const chunks = {
    "./meshctl": {
      entryPoint: "cli/main.ts",
      imports: [at("./base.js"), at("./server.js", "dynamic-import")],
    },
    "./agent.js": { entryPoint: "agent/main.ts", imports: [at("./lua.js", "dynamic-import")] },
    "./lua.js": { imports: [at("./shared.js"), at("./agent.js")] },
    "./server.js": { imports: [at("./shared.js"), at("./store.js")] },
    "./base.js": { imports: [] },
    "./shared.js": { imports: [] },
    "./store.js": { imports: [] },
  };
  expect([...unusedChunks(chunks, ENTRIES)]).toEqual(["server.js", "store.js"]);
  const { "./shared.js": _, ...incomplete } = chunks;
  expect(() => unusedChunks(incomplete, ENTRIES)).toThrow("unknown chunk ./shared.js");
});

test("a page that holds any byte of another module is not unused", () => {
  const ranges = [
    [9_000, 13_000],
    [100, 8_950],
    [14_000, 20_000],
  ] as const;
  expect(wholePages(ranges)).toEqual([[4_096, 12_288]]);
});

test("all recorded pages are of this version of Bun: else empty the file and `npm run record:pages`", () => {
  const recorded = JSON.parse(readFileSync(RUNTIME_PAGES_FILE, "utf8"));
  const versions = new Set(Object.keys(recorded).map((runtime) => runtime.split(" ")[0]));
  expect([...versions]).toEqual([Bun.version]);
});
