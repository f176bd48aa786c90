// `meshctl auth audit verify` against root on a real server. The attacker edits the database, can
// recompute every hash, and lets the server sign the result. The full tier runs 100 attacks.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { AUDIT_RECORDS_RETAINED } from "#agent/api/operator/audit.ts";
import { EMPTY_TREE, withLines } from "#agent/audit/tree.ts";
import { meshctl as runMeshctl } from "#test/support/base/cli-terminal.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import { savedForms } from "#test/support/base/saved-forms.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const SIZE = 100;
let mesh: ReportingMesh;
let original: string[];
const at = (name: string): string => join(mesh.stateDir, name);
const meshctl = (...words: string[]) =>
  runMeshctl(words, { env: { IRONMESH_CONFIG: at("contexts") } });
const verify = (...more: string[]) =>
  meshctl("auth", "audit", "verify", "--log", "operators", at("checkpoint"), ...more);

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  await mesh.registry.close();
  await mesh.changeStore(4, (i) => new Array(SIZE / 4).fill(`apply ${i}`));
  await mesh.restart();
  const { url, caSha256, operatorTokenFile } = mesh.registry;
  await meshctl("auth", "login", url, "--ca-sha256", caSha256, "--token-file", operatorTokenFile);
  writeFileSync(at("checkpoint"), (await meshctl("auth", "audit", "checkpoint")).out);
  await meshctl("auth", "audit", "export", "--append-to", at("export"));
  original = readFileSync(at("export"), "utf8").split("\n").slice(0, SIZE);
  await mesh.registry.close();
  copyFileSync(at("store.sqlite"), at("backup"));
  await mesh.restart();
});
afterAll(() => mesh.close());

test("a checkpoint and an export verify as Windows saves them", async () => {
  const text = readFileSync(at("checkpoint"), "utf8") + readFileSync(at("export"), "utf8");
  for (const bytes of savedForms(text)) {
    writeFileSync(at("saved"), bytes);
    const { exitCode, out } = await meshctl("auth", "audit", "verify", at("saved"));
    expect([exitCode, out]).toEqual([0, expect.stringContaining("operators: ok")]);
  }
});

test("a file without a checkpoint is no alarm", async () => {
  writeFileSync(at("saved"), "something else\n");
  const { exitCode, out, err } = await meshctl("auth", "audit", "verify", at("saved"));
  expect([exitCode, out, err]).toEqual([1, "", expect.stringContaining("have no checkpoint")]);
});

interface Forgery {
  readonly lines: readonly string[];
  /** The number of oldest records that only remain as hashes. */
  readonly dropped?: number;
  /** The server continues to sign the original root. */
  readonly keepsRoot?: boolean;
  readonly isRestore?: boolean;
}

async function forge({ lines, dropped = 0, keepsRoot, isRestore }: Forgery): Promise<void> {
  await mesh.registry.close();
  copyFileSync(at("backup"), at("store.sqlite"));
  const all = lines.map((line, i) => line.replace(/"index":\d+/, `"index":${i}`));
  const before = withLines(EMPTY_TREE, all.slice(0, dropped));
  const after = withLines(EMPTY_TREE, keepsRoot ? original : all);
  const segment = JSON.stringify({ before, after, lines: all.slice(dropped) });
  const db = new DatabaseSync(at("store.sqlite"));
  db.exec("delete from audit where log = 'operators'");
  db.prepare("insert into audit values ('operators', ?, ?)").run(dropped, segment);
  db.close();
  await mesh.restart(isRestore);
  if (isRestore)
    await meshctl(
      "server",
      "confirm",
      "--state-dir",
      mesh.stateDir,
      "--reinstate",
      "operator/admin",
    );
}

const other = (i: number): string => (original[i] ?? "").replace('"test"', '"ann"');
const padded = (lines: readonly string[], count: number) => [
  ...lines,
  ...new Array<string>(count).fill(other(0)),
];

const ATTACKS: readonly (readonly [string, (i: number) => Forgery, string])[] = [
  ["an edit", (i) => ({ lines: original.with(i, other(i)), keepsRoot: true }), "edited"],
  ["an edit with new hashes", (i) => ({ lines: original.with(i, other(i)) }), "edited"],
  ["a removal", (i) => ({ lines: padded(original.toSpliced(i, 1), 1) }), "edited"],
  ["an insertion", (i) => ({ lines: original.toSpliced(i, 0, other(i)) }), "edited"],
  ["a truncation", (i) => ({ lines: original.slice(0, i), keepsRoot: i % 2 === 0 }), "truncated"],
  ["a fork", (i) => ({ lines: padded(original.slice(0, i), SIZE) }), "forked"],
  [
    "a truncation as a restore",
    (i) => ({ lines: original.slice(0, i), isRestore: true }),
    "records a restore",
  ],
  ["a deletion as retention", (i) => ({ lines: original, dropped: i + 1 }), "were deleted"],
  [
    "a deletion by a flood",
    (i) => ({ lines: padded(original, AUDIT_RECORDS_RETAINED), dropped: i + 1 }),
    "retention has dropped",
  ],
  [
    "a fork behind a flood",
    (i) => ({
      lines: padded(original.with(i, other(i)), AUDIT_RECORDS_RETAINED + 1),
      dropped: SIZE + 1,
    }),
    "neither the server nor",
  ],
];

for (const [number, [name, attack, reason]] of ATTACKS.entries())
  test(`verification detects ${name}`, async () => {
    for (let round = 0; round < (isFullTier ? 10 : 1); round++) {
      // 37 and SIZE are coprime, so the 100 attacks hit each record once.
      await forge(attack(((number * 10 + round) * 37) % SIZE));
      expect(await verify()).toMatchObject({ exitCode: 1, out: expect.stringContaining(reason) });
    }
  });

test("verification accepts growth and a restore that lost nothing, and reports the restore", async () => {
  await forge({ lines: padded(original, 3), isRestore: true });
  expect(await meshctl("auth", "audit", "verify", at("checkpoint"))).toMatchObject({
    exitCode: 0,
    out: expect.stringMatching(/ok: 100 records verified, 6 newer.*\n.*records a restore/),
  });
});

test("verification accepts retention with an export of the dropped records, or on request", async () => {
  await forge({ lines: padded(original, AUDIT_RECORDS_RETAINED), dropped: 70 });
  for (const word of [at("export"), "--allow-dropped"])
    expect((await verify(word)).exitCode).toBe(0);
});

test("an export names the edited record, and a resumed export records the fork", async () => {
  await forge({ lines: original.with(7, other(7)) });
  expect((await verify(at("export"))).out).toContain("record 7 differs");
  expect((await meshctl("auth", "audit", "export", "--append-to", at("export"))).exitCode).toBe(1);
  expect(readFileSync(at("export"), "utf8")).toContain("differs from its 100 exported records");
});

test("verification fails without a checkpoint", async () => {
  for (const [file, exitCode] of [
    ["ca-sha256", 1],
    ["missing", 2],
  ] as const)
    expect((await meshctl("auth", "audit", "verify", "--log", "hosts", at(file))).exitCode).toBe(
      exitCode,
    );
});
