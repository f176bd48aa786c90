// Ends what the test files of one process share. bunfig.toml preloads it, so its hook runs after the last file.
import { afterAll } from "bun:test";

const cleanUps: (() => Promise<void>)[] = [];
afterAll(() => Promise.all(cleanUps.map((cleanUp) => cleanUp())));

export function afterLastFile(cleanUp: () => Promise<void>): void {
  cleanUps.push(cleanUp);
}
