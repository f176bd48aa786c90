// Tests reading and verifying delta config updates.
import { expect, test } from "bun:test";
import { deflateRawSync } from "node:zlib";
import { type DeltaMessage, UNITS_MAX } from "#agent/api/session/deltas.ts";
import { MESSAGE_BYTES_MAX } from "#agent/api/session/session.ts";
import { err, ok } from "#agent/base/result.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { merkleTree } from "#agent/pki/merkle-tree.ts";
import { chunksOf, digestOf, versionLeaf } from "#agent/pki/version-digest.ts";
import { DeltaReader, parseDeltaMessage, unpack } from "./delta-reader.ts";

const packOf = (...bodies: string[]): string =>
  deflateRawSync(bodies.join("\n")).toString("base64");
const BASE = ["mesh", "allow", "route"].map(sha256Hex);
const NEXT = ["mesh", "deny", "route"].map(sha256Hex);
const POSITION = { epoch: 1, version: 7 };
const tree = merkleTree(
  ["vm-0", "vm-1", "vm-2"].map((host) => versionLeaf(host, POSITION, digestOf(NEXT))),
);
const DELTA: DeltaMessage = {
  type: "delta",
  ...POSITION,
  digest: digestOf(NEXT),
  pieces: [[0, 1], 1, [2, 1]],
  packs: [packOf("deny")],
  proof: tree.proofOf(2),
  payload: JSON.stringify({ root: tree.root, issuedAtMs: 5 }),
  signature: "good",
  certificates: ["chain"],
};

const readerOf = (host = "vm-2") =>
  new DeltaReader(host, async ({ payload, signature, certificates }) =>
    signature === "good" && certificates.length > 0 ? ok(payload) : err("not signed"),
  );

test("a delta gives the whole manifest and the new units, and later ones reuse the session's certificates", async () => {
  const reader = readerOf();
  const read = await reader.read(DELTA, BASE);
  expect(read.ok && read.value.manifest).toEqual({
    ...POSITION,
    host: "vm-2",
    units: NEXT,
    issuedAtMs: 5,
  });
  expect(read.ok && [...read.value.arrived.values()]).toEqual([
    { hash: sha256Hex("deny"), body: "deny" },
  ]);
  const bare = { ...DELTA, certificates: undefined };
  expect((await reader.read(bare, BASE)).ok).toBe(true);
  reader.startSession(BASE);
  expect(await reader.read(bare, BASE)).toEqual(err("not signed"));
});

test("a delta is refused for another host, version, epoch, base or content", async () => {
  const forged: Partial<DeltaMessage>[] = [
    { version: 8 },
    { epoch: 2 },
    { signature: "bad" },
    { proof: tree.proofOf(1) },
    { payload: "null" },
    { packs: [packOf("allow all")] },
    { packs: [packOf("deny", "more")] },
    { pieces: [[0, 3]], packs: [] },
    { pieces: [[0, 3]], packs: [], digest: digestOf(BASE) },
    { pieces: [[0, 1], 1, [2, 2]] },
  ];
  for (const change of forged)
    expect([change, (await readerOf().read({ ...DELTA, ...change }, BASE)).ok]).toEqual([
      change,
      false,
    ]);
  expect((await readerOf("vm-3").read(DELTA, BASE)).ok).toBe(false);
  expect((await readerOf().read(DELTA, BASE.toReversed())).ok).toBe(false);
});

test("the hello requests all units after two failed deltas, until a delta applies", async () => {
  const reader = readerOf();
  await reader.read(DELTA, []);
  expect(reader.startSession(BASE)).toEqual(chunksOf(BASE));
  await reader.read(DELTA, []);
  expect(reader.startSession(BASE)).toEqual([]);
  await reader.read(DELTA, BASE);
  expect(reader.startSession(BASE)).toEqual(chunksOf(BASE));
});

test("packs and pieces beyond their bounds are refused", () => {
  const packs = [
    "rubbish",
    packOf("x".repeat(MESSAGE_BYTES_MAX + 1)),
    packOf("x".repeat(1_048_577)),
  ];
  expect(packs.map((pack) => unpack(pack).ok)).toEqual([false, false, false]);
  expect(parseDeltaMessage({ ...DELTA }).ok).toBe(true);
  for (const pieces of [[-1], [[1]], [[0, 0.5]], ["1"], Array(UNITS_MAX + 1).fill(1)])
    expect(parseDeltaMessage({ ...DELTA, pieces }).ok).toBe(false);
});
