import { expect, test } from "bun:test";
import fc from "fast-check";
import { StreamTable } from "./stream-table.ts";

test("a stream table finds exactly its open streams, and reuses no id", () => {
  const steps = fc.array(fc.option(fc.nat(), { freq: 2 }), { maxLength: 300, size: "max" });
  fc.assert(
    fc.property(steps, (closings) => {
      const table = new StreamTable<{ id: number }>(2);
      const open = new Map<number, { id: number }>();
      let lastId = 1;
      for (const closing of closings) {
        if (closing === null) {
          const stream = { id: table.nextId() };
          expect(stream.id).toBeGreaterThan(lastId);
          lastId = stream.id;
          table.add(stream);
          open.set(stream.id, stream);
        } else {
          const id = closing % (lastId + 2);
          expect(table.delete(id)).toBe(open.delete(id));
        }
      }
      for (let id = -1; id <= 2 * lastId; id++) expect(table.get(id)).toBe(open.get(id));
      expect(table.size).toBe(open.size);
      expect(table.takeAll()).toEqual([...open.values()]);
      expect([table.size, table.get(lastId)]).toEqual([0, undefined]);
    }),
  );
});
