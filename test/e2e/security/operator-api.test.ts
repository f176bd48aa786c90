// Checks the OpenAPI document against the handlers' types, and a real server against the document.
import { expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";

test("the response schemas are up to date; `npm run generate` writes them", async () => {
  const { deriveResponseSchemas, RESPONSE_SCHEMAS_FILE } = await import(
    "#test/support/server/response-schemas.ts"
  );
  expect(await Bun.file(RESPONSE_SCHEMAS_FILE).json()).toEqual(deriveResponseSchemas());
});

test.skipIf(isSkipped("operator API", NEEDS_PRIVILEGES))(
  "Schemathesis finds no 500, and no response outside the document",
  async () => {
    const installation = execFileSync("bash", ["test/peers/schemathesis"], {
      encoding: "utf8",
    }).trim();
    const isolated = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"];
    const sample = ["--phases", "examples,fuzzing", "--max-examples", "3", "--seed", "1"];
    const run = Bun.spawn([
      ...isolated,
      process.execPath,
      "test/support/server/fuzz-api.ts",
      installation,
      ...sample,
    ]);
    const output = await new Response(run.stdout).text();
    expect(await run.exited, output).toBe(0);
    expect(Number(/^(\d+) operations returned 200/m.exec(output)?.[1]), output).toBeGreaterThan(50);
  },
);
