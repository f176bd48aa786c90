// Tests the ring of time slots that holds one edge's counters.
import { expect, test } from "bun:test";
import { sample } from "#test/support/server/reporting-mesh.ts";
import { EdgeRecord, FIELD, FIELDS, SLOT_MS } from "./edge-record.ts";

test("a field that appears late keeps the earlier amounts, and a reused slot starts at zero", () => {
  const quiet = { ...sample("web", "shop"), requests: 0, failed: 0, latencies: [] };
  const record = new EdgeRecord("vm1", quiet);
  const add = (slot: number, more: object): void =>
    record.add({ ...quiet, ...more }, slot * SLOT_MS, (slot + 1) * SLOT_MS);
  const read = (firstSlot: number, endSlot: number) => {
    const sum = new Float64Array(FIELDS);
    record.sum(sum, { slotMs: SLOT_MS, firstSlot, endSlot });
    return [sum[FIELD.requests], sum[FIELD.failed], sum[FIELD.latencies + 3]];
  };
  add(0, { failed: 2 });
  add(1, { requests: 5, latencies: [[3, 4]] });
  expect(read(0, 1)).toEqual([0, 2, 0]);
  expect(read(0, 2)).toEqual([5, 2, 4]);
  add(64, { requests: 1 });
  expect(read(0, 65)).toEqual([6, 0, 4]);
  add(64, { opened: 1 }); // frees the column of `failed`
  expect(read(0, 65)).toEqual([6, 0, 4]);
});
