import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, readdirSync, rmSync, truncateSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { AuditRecord } from "#agent/api/operator/audit.ts";
import { systemClock } from "#agent/os/sys/clock.ts";
import { DiskBuffer } from "./disk-buffer.ts";

const root = mkdtempSync(join(tmpdir(), "ironmesh-audit-buffer-"));
afterAll(() => rmSync(root, { recursive: true }));

const open = (directory: string) =>
  new DiskBuffer({ directory, source: "host/a" }, { clock: systemClock(), onLoss() {} });

function add(buffer: DiskBuffer, user: string, count: number, chars = 1_000): void {
  const record = { id: "", source: "", time: "", event: "call", user, action: "x".repeat(chars) };
  buffer.add(user, `${JSON.stringify(record)}\n`.repeat(count), count);
}

/** Counts the delivered records by owner, and the reported losses as `lost OWNER`. */
async function drain(buffer: DiskBuffer): Promise<Record<string, number>> {
  const counts: Record<string, number> = {};
  for (let hasSent = true; hasSent; ) {
    hasSent = false;
    await buffer.deliver(async (lines) => {
      hasSent = true;
      for (const { user, details } of lines.map((line): AuditRecord => JSON.parse(line))) {
        const key = details ? `lost ${details["namespace"] ?? ""}` : user;
        counts[key] = (counts[key] ?? 0) + Number(details?.["count"] ?? 1);
      }
      return 0;
    });
  }
  return counts;
}

test("the records of two processes outlast failed deliveries and a restart", async () => {
  const directory = join(root, "restart");
  for (const buffer of [open(directory), open(directory)]) {
    add(buffer, "shop", 5);
    await buffer.write();
    const failed = buffer.deliver(() => Promise.reject(new Error("down")));
    expect(await failed.catch(String)).toBe("Error: down");
  }
  expect(await drain(open(directory))).toEqual({ shop: 10 });
  expect(readdirSync(directory)).toEqual([]);
});

for (const [place, directory, bytesMax, chars] of [
  ["on disk", join(root, "flood"), 100_000, 1_000],
  ["without a disk", "/dev/null/buffer", 1 << 30, 100_000],
] as const)
  test(`a flood ${place} evicts only its own records, and the loss records count each one`, async () => {
    const buffer = open(directory);
    for (const owner of ["bank", "shop+mesh"]) add(buffer, owner, 10);
    for (let i = 0; i < 10; i++) {
      add(buffer, "shop", 20, chars);
      await buffer.write(bytesMax);
    }
    const { shop = 0, "lost shop": lost = 0, "lost ": merged = 0, ...others } = await drain(buffer);
    expect([shop + lost + merged, lost > 0, others]).toEqual([
      200,
      true,
      { bank: 10, "shop+mesh": 10 },
    ]);
  });

test("a damaged file and a partial success are recorded as losses", async () => {
  const directory = join(root, "damage");
  const buffer = open(directory);
  add(buffer, "shop", 5);
  await buffer.deliver(async () => 4);
  add(buffer, "shop", 5);
  await buffer.write();
  truncateSync(join(directory, readdirSync(directory).sort().at(-1) ?? ""), 2_500);
  expect(await drain(buffer)).toEqual({ shop: 2, "lost shop": 3, "lost ": 4 });
});
