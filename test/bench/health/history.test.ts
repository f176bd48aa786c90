// Checks the benchmark's edits against a config server without agents.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { keySetOf, Signer } from "#test/support/security/tokens.ts";
import { input, openRepository } from "#test/support/server/resource-repository.ts";
import { baseline } from "./documents.ts";
import { EDIT_KINDS } from "./edits.ts";
import { applySteps, drawEdit } from "./history.ts";
import { fieldsBelow } from "./mutation.ts";
import { ROLE_DOCUMENTS } from "./roles.ts";

/** This server cannot read a plug-in's file. */
const stored = [...baseline(keySetOf(await Signer.make("ES256")), ""), ...ROLE_DOCUMENTS].filter(
  ({ kind }) => kind !== "WasmPlugin",
);
let repo: Awaited<ReturnType<typeof openRepository>>;
beforeAll(async () => {
  repo = await openRepository();
  expect(await repo.admin("apply --now --yes -f -", input(...stored))).toMatchObject({
    exitCode: 0,
  });
});
afterAll(() => repo.close());

test.each([...EDIT_KINDS])("each edit that $title is valid", async ({ edits }) => {
  for (const steps of edits) {
    const documents = input(...applySteps(stored, steps));
    const { exitCode, out, err } = await repo.admin("apply --dry-run -f -", documents);
    expect(exitCode, err).toBe(0);
    expect(out).not.toContain("unchanged");
  }
});

test("a mistyped edit differs from its intended form in one value", () => {
  const values = (documents: readonly object[]) =>
    fieldsBelow(documents, [])
      .filter(({ value }) => typeof value !== "object")
      .map((field) => JSON.stringify(field));
  const intended = EDIT_KINDS.flatMap(({ edits }) => edits).map(
    (steps) => new Set(values(applySteps(stored, steps))),
  );
  for (let seed = 0; seed < 200; seed++) {
    const { documents, description, isMistyped } = drawEdit(stored, seed);
    const drawn = values(documents);
    const differences = intended.map((edit) => drawn.filter((value) => !edit.has(value)).length);
    expect(differences, description).toContain(isMistyped ? 1 : 0);
  }
});
