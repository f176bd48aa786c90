// Tests dropping the resident pages of mapped files.
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { mapArena, openLibrary } from "./ffi.ts";
import { FilePages, filePagesKib, openFaults } from "./file-pages.ts";

test("the process keeps working after its file pages are dropped", () => {
  const pages = new FilePages();
  expect(filePagesKib()).toBeGreaterThan(1_000);
  expect(pages.drop()).toBeGreaterThan(1_000);
  expect(JSON.parse(JSON.stringify({ a: [1, 2, 3] }))).toEqual({ a: [1, 2, 3] });
});

/** Returns the smaps entry of the executable's code. */
function textOfExecutable(): string {
  const mappings = readFileSync("/proc/self/smaps", "latin1").split(/^(?=[0-9a-f]+-[0-9a-f]+ )/m);
  const found = mappings.find((one) => one.includes(" r-xp ") && one.includes(process.execPath));
  if (found === undefined) throw new Error("this process has no executable");
  return found;
}

test("dropped pages are faulted back one at a time if the kernel supports it", () => {
  const pages = new FilePages();
  pages.drop();
  expect(/^VmFlags:.* uw( |$)/m.test(textOfExecutable())).toBe(pages.mapsOnlyTouched);
  const { mapsOnlyTouched } = pages;
  const [major = 0, minor = 0] = readFileSync("/proc/sys/kernel/osrelease", "latin1")
    .split(".")
    .map(Number);
  if (major * 1_000 + minor < 6_007) expect(mapsOnlyTouched).toBe(false);
});

test("several FilePages can coexist, and dropping again is harmless", () => {
  const [one, other] = [new FilePages(), new FilePages()];
  one.drop();
  other.drop();
  expect(one.drop() + other.drop()).toBeGreaterThan(0);
  expect(new Intl.NumberFormat("en").format(1234.5)).toBe("1,234.5");
});

test("a kernel that rejects a feature, as Linux 5.11 to 6.6 do, causes no error", () => {
  const libc = openLibrary("libc.so.6", { syscall: "word word word", ioctl: "i32 i32 word at" });
  const unknownFeature = 2 ** 52;
  expect(openFaults(libc, mapArena(4_096), unknownFeature)).toBeUndefined();
});
