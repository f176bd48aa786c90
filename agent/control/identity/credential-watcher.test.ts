import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { SILENT_LOG } from "#agent/base/log.ts";
import {
  isInMemory,
  onUnwatchedFiles,
  readCredentialFile,
  useWatchedFiles,
  versionOf,
  whenInMemory,
} from "#agent/os/tls/credential-files.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { CredentialWatcher } from "./credential-watcher.ts";

const directory = mkdtempSync(`${tmpdir()}/ironmesh-watcher-`);
afterAll(() => rmSync(directory, { recursive: true }));

function world() {
  const timers = new VirtualClock();
  let published = Promise.withResolvers<void>();
  const watcher = new CredentialWatcher({
    timers,
    log: SILENT_LOG,
    publish(files) {
      useWatchedFiles(files);
      published.resolve();
    },
  });
  /** Resolves after the next poll that finds a change. */
  async function poll(): Promise<void> {
    published = Promise.withResolvers();
    timers.pass(1_000);
    await published.promise;
    await new Promise(setImmediate);
  }
  return { watcher, poll };
}

test("a data thread reads a watched file from memory, and sees its replacement and removal after a poll", async () => {
  const { watcher, poll } = world();
  const path = `${directory}/tls.crt`;
  writeFileSync(path, "old");
  await watcher.watch([[path]]);
  writeFileSync(path, "newer");
  expect(readCredentialFile(path)).toBe("old");
  await poll();
  expect(readCredentialFile(path)).toBe("newer");
  rmSync(path);
  await poll();
  expect(versionOf(path)).toBe("none");
  expect(() => readCredentialFile(path)).toThrow("ENOENT");
});

test("a renewed certificate does not return to its older content once it is stored", async () => {
  const { watcher } = world();
  const path = `${directory}/tls.pem`;
  writeFileSync(path, "old");
  await watcher.watch([[path]]);
  watcher.useUnstored([{ path, text: "renewed" }]);
  writeFileSync(path, "renewed");
  watcher.useUnstored([]);
  expect(readCredentialFile(path)).toBe("renewed");
});

test("the first use of a file waits for the main thread, which reads up to the first path that exists", async () => {
  const { watcher } = world();
  const search = ["missing", "found", "unused"].map((name) => `${directory}/${name}`);
  for (const path of search.slice(1)) writeFileSync(path, "text");
  onUnwatchedFiles((searches) => void watcher.watch(searches));
  try {
    const used = new Promise((resolve) =>
      whenInMemory([search], () => resolve(search.map(isInMemory))),
    );
    expect(await used).toEqual([true, true, false]);
  } finally {
    onUnwatchedFiles(undefined);
  }
});
