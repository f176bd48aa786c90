// The full tier also checks notes and proofs with Go: test/e2e/observability/audit-proofs.test.ts.
import { expect, test } from "bun:test";
import { generateKeyPairSync } from "node:crypto";
import { openCheckpoint, signCheckpoint } from "./checkpoint.ts";
import { EMPTY_TREE, rootHash, withLines } from "./tree.ts";

test("the tree has the root of Certificate Transparency's test vector", () => {
  const leaves = ["", "\x00", "\x10", " !", "01", "@ABC", "PQRSTUVW", "`abcdefghijklmno"];
  expect(Buffer.from(rootHash(withLines(EMPTY_TREE, leaves)), "base64").toString("hex")).toBe(
    "5dc9da79a70659a9ad559cb701ded9a2ab9d823aad2f4960cfe370eff4604328",
  );
});

test("a checkpoint is rejected after any change to its note, key, log or subtrees", () => {
  const signer = { origin: "mesh.test", ...generateKeyPairSync("ed25519") };
  const tree = withLines(EMPTY_TREE, ["a", "b", "c"]);
  const record = signCheckpoint(signer, "hosts", tree, 0);
  const open = (change: object) =>
    openCheckpoint({ ...record, details: { ...record.details, ...change } });
  expect(open({})?.tree).toEqual(tree);
  for (const field of ["note", "key"]) {
    const text = [...String(record.details?.[field])];
    for (const [i, one] of text.entries())
      expect(open({ [field]: text.with(i, one === "1" ? "2" : "1").join("") })).toBeUndefined();
  }
  for (const subtrees of [tree.subtrees.toReversed(), [rootHash(tree)], null])
    expect(open({ subtrees })).toBeUndefined();
  expect(openCheckpoint({ ...record, log: "access" })).toBeUndefined();
});
