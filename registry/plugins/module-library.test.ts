// Tests the bound of the module store, and the verification of its content.
import { expect, test } from "bun:test";
import { withModuleDigests } from "#agent/api/extensions/plugin-resources.ts";
import { typeOf } from "#agent/api/kinds.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { change } from "#test/contract/store.contract.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { ModuleLibrary, UNCOMMITTED_MS } from "./module-library.ts";

test("a full store drops its oldest unused module, and never a pinned or a recent one", async () => {
  const [store, clock] = [new SqliteStore({ path: ":memory:", epoch: 1 }), new VirtualClock()];
  const library = new ModuleLibrary({ bytesMax: 3 }, { store, clock, timers: clock });
  const add = (text: string, isDryRun = false) => {
    clock.pass(1);
    return library.add(new Map([[sha256Hex(text), Buffer.from(text)]]), isDryRun);
  };
  const stored = async () => {
    const all = await Promise.all([..."abcd"].map((one) => library.read(sha256Hex(one))));
    return Buffer.concat(all.filter((one) => one !== undefined)).toString();
  };
  for (const text of "abc") await add(text);
  const plugin = { ...typeOf("WasmPlugin"), metadata: { name: "p", namespace: "n" }, spec: {} };
  await store.commit(change(0, { put: [withModuleDigests(plugin, `${sha256Hex("a")} url`)] }));
  expect(await add("d")).toBe(false);
  clock.pass(UNCOMMITTED_MS);
  expect([await add("d", true), await stored()]).toEqual([true, "abc"]);
  expect([await add("d"), await stored()]).toEqual([true, "acd"]);
  await store.modules.write(sha256Hex("a"), Buffer.from("x"), 0);
  expect([await stored(), await add("a"), await stored()]).toEqual(["cd", true, "acd"]);
  await store.close();
});
