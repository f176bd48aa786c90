// Reads the resources of test/documents/istio-rules.md.
import { readFileSync } from "node:fs";
import { parse } from "yaml";
import { KINDS, type Kind } from "#agent/api/kinds.ts";
import { readRows } from "#test/support/base/table-sections.ts";

const TABLE = new URL("../../documents/istio-rules.md", import.meta.url);

export const RULE_CASES = readRows(readFileSync(TABLE, "utf8")).map(({ section: kind, row }) => {
  const { spec = "", error = "" } = row;
  const { group } = KINDS[kind as Kind];
  const text = spec
    .replaceAll("ROUTE", "route: [{destination: {host: a.example}}]")
    .replaceAll("PORT", "{number: 80, name: http, protocol: HTTP}");
  const apiVersion = `${group}/${group.startsWith("extensions") ? "v1alpha1" : "v1"}`;
  const document = { apiVersion, kind, metadata: { name: "a" }, spec: parse(text) };
  return { origin: `${kind} ${spec}`, document, error };
});
