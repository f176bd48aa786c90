// Tests which members of a large pool a member tracks.
import { expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import type { Member } from "./member.ts";
import { MemberTable } from "./member-table.ts";
import { Roster } from "./roster.ts";

const rosterOf = (count: number): Roster =>
  Roster.of(
    Array.from({ length: count }, (_, i) => ({ name: `vm-${i}`, address: "::1", port: 1 })),
  );

function tableOf(roster: Roster, tracksAll = false, name = "vm-0"): MemberTable {
  const table = new MemberTable(
    { name, server: tracksAll ? name : undefined },
    new SeededRandom(1),
  );
  table.replace(roster);
  return table;
}
const namesIn = (table: MemberTable): string[] => [...table.all()].map(({ name }) => name);

test("a member of a large pool talks to at most 40 others, and never to itself", () => {
  const roster = rosterOf(5_000);
  for (const { name } of [...roster.entries.slice(0, 1), ...roster.entries.slice(-1)]) {
    const table = tableOf(roster, false, name);
    table.findNear();
    for (let i = 0; i < 200; i++) table.sample(3, (one) => one !== table.next());
    expect(namesIn(table).length).toBeWithin(35, 41);
    expect(namesIn(table)).not.toContain(name);
    expect([table.get(name), table.get("stranger")]).toEqual([undefined, undefined]);
  }
});

test("sweeps drop idle records, and keep near contacts and dead members", () => {
  const table = tableOf(rosterOf(300));
  table.findNear();
  const near = namesIn(table);
  const [dead, idle] = ["vm-1", "vm-2"].map((name) => table.get(name)) as [Member, Member];
  dead.known = { status: "dead", incarnation: 1, sinceMs: 0 };
  idle.known = { status: "alive", incarnation: 2, sinceMs: 0 };
  table.sweep();
  expect(table.has(idle)).toBe(true);
  for (let i = 0; i < 10; i++) table.sweep();
  expect(namesIn(table)).toEqual([...near, "vm-1"]);
});

test("a server greets every member of a large pool within 1,000 rounds, and a new member in the next", () => {
  const roster = rosterOf(5_000);
  const table = tableOf(roster, true, "server");
  for (let round = 0; round < 1_000; round++)
    for (const member of table.takeUngreeted()) member.probedMs = 0;
  table.replace(roster.changed([{ name: "new", address: "::1", port: 1 }], []));
  expect(table.takeUngreeted().map(({ name }) => name)).toEqual(["new"]);
});
