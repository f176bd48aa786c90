// Runs every row of the authorization decision tables in this folder through an agent's data path.
// README.md describes their format. The replay of each recorded call must agree, or be unknown.
import { describe, expect, test } from "bun:test";
import { readdirSync, readFileSync } from "node:fs";
import { DecisionHost, resourcesOf } from "#test/support/policy/decision-host.ts";
import { DecisionTables } from "#test/support/policy/decision-table.ts";
import { passesInReplay } from "#test/support/replay/last-call.ts";

const HERE = import.meta.dirname;

describe.each(readdirSync(HERE).filter((name) => name.endsWith(".md") && name !== "README.md"))(
  "%s",
  (file) => {
    const tables = new DecisionTables(readFileSync(`${HERE}/${file}`, "utf8"));
    test.each(tables.sections)("%s", async (_, cases) => {
      const host = new DecisionHost(await resourcesOf(cases[0]?.policies ?? ""));
      const wrong: string[] = [];
      for (const one of cases) {
        const outcome = await host.outcomeOf(one, tables);
        if (outcome !== one.expected)
          wrong.push(`${file}:${one.line} ${one.name}: ${outcome} instead of ${one.expected}`);
        const passes = passesInReplay(host.lastCall.take());
        // The tables skip TLS, which admits another trust domain only to the ports exported to it.
        const isForeign = one.caller.split("/").length > 2;
        if (passes === (isForeign || !["200", "passed"].includes(outcome)))
          wrong.push(`${file}:${one.line} ${one.name}: replay contradicts ${outcome}`);
      }
      expect(wrong).toEqual([]);
    });
  },
);
