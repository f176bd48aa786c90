// Go's sumdb/tlog and sumdb/note check the audit log's proofs and checkpoints.
import { expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { signCheckpoint } from "#agent/audit/checkpoint.ts";
import {
  consistencyProof,
  EMPTY_TREE,
  inclusionProof,
  leafHash,
  withLines,
} from "#agent/audit/tree.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

function acceptedByGo(claims: readonly object[]): boolean[] {
  const checker = execFileSync("bash", ["test/peers/tlog"], { encoding: "utf8" }).trim();
  const input = claims.map((one) => JSON.stringify(one)).join("\n");
  const verdicts = execFileSync(checker, { input, encoding: "utf8" }).trimEnd().split("\n");
  return verdicts.map((verdict) => verdict === "ok");
}

test("Go accepts every proof of trees with up to 33 leaves, after any number of dropped leaves", () => {
  const signer = { origin: "mesh.test/audit", ...generateKeyPairSync("ed25519") };
  const lines = Array.from({ length: 34 }, (_, i) => `record ${i}`);
  const trees = lines.map((_, size) => withLines(EMPTY_TREE, lines.slice(0, size)));
  const signed = trees.map((tree) => signCheckpoint(signer, "hosts", tree, 0).details);
  const claims: object[] = [];
  for (const [size, checkpoint] of signed.entries())
    for (const before of trees.slice(0, size)) {
      const tree = { before, leaves: lines.slice(before.size, size).map(leafHash) };
      for (let index = before.size; index < size; index++)
        claims.push({
          ...checkpoint,
          index,
          record: lines[index],
          proof: inclusionProof(tree, index),
        });
      for (let old = Math.max(1, before.size); old <= size; old++)
        claims.push({
          ...checkpoint,
          old: signed[old]?.["note"],
          proof: consistencyProof(tree, old),
        });
    }
  expect(acceptedByGo(claims).filter(Boolean)).toHaveLength(13_618);
});

test("Go accepts the proofs of `meshctl auth audit prove` after retention, and rejects changed ones", async () => {
  const mesh = await ReportingMesh.start();
  const env = { IRONMESH_CONFIG: `${mesh.stateDir}/contexts` };
  const audit = async (words: string) =>
    JSON.parse(
      (await meshctl(["auth", "audit", ...words.split(" ")], { env })).out.split("\n")[0] ?? "",
    );
  const grow = async (): Promise<void> => {
    await mesh.registry.close();
    await mesh.changeStore(7, () => new Array(999).fill("apply ä"));
    await mesh.restart();
  };
  try {
    const { url, caSha256, operatorTokenFile: file } = mesh.registry;
    await meshctl(["auth", "login", url, "--ca-sha256", caSha256, "--token-file", file], { env });
    await grow();
    const old = (await audit("checkpoint")).details.note;
    await grow();
    const included = await audit("prove operators --index 5000");
    const extended = { ...(await audit("prove operators --size 6993")), old };
    const changed = [
      { ...included, record: `${included.record} ` },
      { ...included, note: included.note.replace("13986", "13987") },
      { ...extended, proof: extended.proof.toReversed() },
    ];
    expect(acceptedByGo([included, extended, ...changed])).toEqual([
      true,
      true,
      false,
      false,
      false,
    ]);
  } finally {
    await mesh.close();
  }
});
