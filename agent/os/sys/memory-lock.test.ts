import { expect, test } from "bun:test";
import { readFileSync, realpathSync } from "node:fs";
import { lockMappedFiles } from "./memory-lock.ts";

const CAP_IPC_LOCK = 1n << 14n;
const ENOMEM = 12;

/** The KiB of a file's mappings that are not both locked and resident. */
function evictableKib(file: string): number[] {
  const kib = (mapping: string, field: string) =>
    Number(new RegExp(`^${field}: +(\\d+)`, "m").exec(mapping)?.[1]);
  return readFileSync("/proc/self/smaps", "latin1")
    .split(/^(?=[0-9a-f]+-)/m)
    .filter((mapping) => /^\S+ r/.test(mapping) && mapping.includes(`${file}\n`))
    .map(
      (mapping) =>
        kib(mapping, "Size") - (/^VmFlags:.* lo /m.test(mapping) ? kib(mapping, "Rss") : 0),
    );
}

test("locking keeps the whole executable and libc resident, or reports the limit", async () => {
  const status = readFileSync("/proc/self/status", "latin1");
  const isCapable = (BigInt(`0x${/^CapEff:\t(\w+)/m.exec(status)?.[1]}`) & CAP_IPC_LOCK) !== 0n;
  const errno = await lockMappedFiles();
  if (errno === ENOMEM && !isCapable) return;
  expect(errno).toBe(0);
  for (const file of [realpathSync(process.execPath), "/libc.so.6"])
    expect(new Set(evictableKib(file))).toEqual(new Set([0]));
});
