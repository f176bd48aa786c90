// Tests the faults of the simulated disk, which a test cannot cause on a real one.
import { expect, test } from "bun:test";
import { Disk } from "#test/simulation/world/kernel/disk.ts";

/** Replaces /state with a new file, as a rename does. */
function replaceState() {
  const time = { ms: 0 };
  const disk = new Disk({ nowMs: () => time.ms, wallMs: () => time.ms });
  disk.install("/state", "old");
  const file = disk.create("/temporary", "file", 0o600, 0);
  disk.write(file, Buffer.from("new"));
  disk.link("/state", file);
  disk.unlink("/temporary");
  return { disk, file, time };
}

test.each([
  [0, "nothing", "old"],
  [0, "/", ""],
  [0, "/state", "new"],
  [5_000, "nothing", ""],
  [30_000, "nothing", "new"],
])("a power loss %d ms after a rename and a sync of %s leaves '%s'", (ms, synced, content) => {
  const { disk, time } = replaceState();
  if (synced !== "nothing") disk.sync(disk.get(synced));
  time.ms = ms;
  disk.loseUnsynced();
  expect(`${disk.get("/state").bytes}`).toBe(content);
  expect(disk.find("/temporary")).toBeUndefined();
});

test("a full disk lets a file shrink, but not grow", () => {
  const { disk, file } = replaceState();
  disk.isFull = true;
  disk.write(file, Buffer.from("n"));
  expect(() => disk.write(file, Buffer.from("longer"))).toThrow("ENOSPC");
  expect(`${file.bytes}`).toBe("n");
});
