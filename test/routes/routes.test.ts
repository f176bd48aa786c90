// Runs every row of the route tables in this folder through an agent's data path. README.md
// describes their format.
import { describe, expect, test } from "bun:test";
import { readdirSync, readFileSync } from "node:fs";
import { readRows } from "#test/support/base/table-sections.ts";
import { wrongIn } from "#test/support/policy/route-expectation.ts";
import { RouteHost, rulesOf } from "#test/support/policy/route-host.ts";

const HERE = import.meta.dirname;

describe.each(readdirSync(HERE).filter((name) => name.endsWith(".md") && name !== "README.md"))(
  "%s",
  (file) => {
    const rows = readRows(readFileSync(`${HERE}/${file}`, "utf8"));
    test.each([...Map.groupBy(rows, ({ section }) => section)])("%s", (_, cases) => {
      const host = new RouteHost(rulesOf(cases[0]?.yaml ?? ""));
      const wrong: string[] = [];
      for (const one of cases) {
        const { case: name, "apps receive": apps = "", "client receives": client = "" } = one.row;
        const difference = wrongIn({ apps, client }, host.send(one));
        if (difference !== undefined) wrong.push(`${file}:${one.line} ${name}: ${difference}`);
      }
      expect(wrong).toEqual([]);
    });
  },
);
