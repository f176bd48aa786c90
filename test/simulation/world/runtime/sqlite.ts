// node:sqlite for the temporary database of a restore. It is a real database in memory that belongs
// to a simulated file, and no fault of the disk reaches it.
import { DatabaseSync as Real } from "node:sqlite";
import { current } from "#test/simulation/world/kernel/process.ts";

const databases = new WeakMap<object, Real>();

export function DatabaseSync(path: string): Real {
  const { disk } = current().machine;
  if (disk.find(path) === undefined) disk.install(path, Buffer.alloc(4_096));
  return databases.getOrInsertComputed(disk.get(path), () =>
    Object.assign(new Real(":memory:"), { close() {} }),
  );
}
