// A sample of `npm run bench:health`: its mesh of all kinds works, and a harmful change is stopped.
import { expect, test } from "bun:test";
import { run } from "#cli/demo/lab/shell.ts";
import { baseline } from "#test/bench/health/documents.ts";
import { mutate } from "#test/bench/health/mutation.ts";
import { canRun } from "#test/support/hosts/hosts.ts";

const WITHIN_MS = 240_000;

test.skipIf(!(await canRun("generated changes")))(
  "a wrong port of PostgreSQL harms real clients, and staging does not store it",
  async () => {
    const documents = baseline("", "");
    const seed = Array.from({ length: 50_000 }, (_, i) => 2 * i).find((candidate) =>
      mutate(documents, candidate).description.includes("services.0.ports.0.port: 5432 -> 543"),
    );
    const args = `test/bench/health/main.ts changes --seeds ${seed} --meshctl dist/meshctl`;
    const { code, stdout, stderr } = await run([process.execPath, ...args.split(" ")], {
      timeoutMs: WITHIN_MS,
    });
    expect(code, stdout + stderr).toBe(0);
    expect(JSON.parse(stdout)).toMatchObject({
      isHarmful: true,
      outcome: expect.stringMatching(/refused|reverted/),
    });
  },
  WITHIN_MS,
);
