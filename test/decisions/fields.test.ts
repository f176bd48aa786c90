// Mutation test of the decision tables: removing or changing any policy field must change the
// outcome of at least one row.
import { expect, test } from "bun:test";
import { readdirSync, readFileSync } from "node:fs";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { conditionCapability, DRY_RUN } from "#agent/api/schema/policy-values.ts";
import { ENFORCED } from "#agent/policy/fail-closed/enforced-fields.ts";
import { DecisionHost, resourcesOf } from "#test/support/policy/decision-host.ts";
import { type DecisionCase, DecisionTables } from "#test/support/policy/decision-table.ts";

const COVERED =
  /^(AuthorizationPolicy|MeshConfig\.pathNormalization|Workload\.numTrustedProxies)\b/;
/** These need a running ext_authz provider. See agent/proxy/filters/ext-authz/client.test.ts. */
const EXT_AUTHZ = ["AuthorizationPolicy.action=CUSTOM", "AuthorizationPolicy.provider.name"];
/** These need a host that serves Gateways. See agent/proxy/gateway/tests/policies.test.ts. */
const AT_GATEWAYS = ["Gateway", "GatewayClass"].map(
  (kind) => `AuthorizationPolicy.targetRefs.kind=${kind}`,
);
/** Implied by `kind`. */
const REDUNDANT = ["AuthorizationPolicy.targetRefs.group"];
const DRY_RUN_WORD = "dry-run";
const TEMPLATE = "{*}";
/** An annotation and a value form, which are not fields of a schema. */
const FEATURES = [
  `AuthorizationPolicy.${DRY_RUN_WORD}`,
  `AuthorizationPolicy.rules.to.operation.paths.${TEMPLATE}`,
  `AuthorizationPolicy.rules.to.operation.notPaths.${TEMPLATE}`,
];
const FIELDS = [...ENFORCED, ...FEATURES].filter(
  (word) => COVERED.test(word) && ![...EXT_AUTHZ, ...AT_GATEWAYS, ...REDUNDANT].includes(word),
);

interface Section {
  readonly tables: DecisionTables;
  readonly cases: readonly DecisionCase[];
  readonly resources: readonly ResourceDocument[];
}
const sections: Section[] = [];
for (const name of readdirSync(import.meta.dirname)) {
  if (!name.endsWith(".md") || name === "README.md") continue;
  const tables = new DecisionTables(readFileSync(`${import.meta.dirname}/${name}`, "utf8"));
  for (const [, cases] of tables.sections)
    sections.push({ tables, cases, resources: await resourcesOf(cases[0]?.policies ?? "") });
}

/** Returns a field's new value, or undefined to remove the field. */
type Change = (value: unknown) => unknown;

const isNothing = (value: unknown): boolean =>
  value === undefined ||
  (Array.isArray(value) && value.length === 0) ||
  // A condition without values.
  (typeof value === "object" && value !== null && Object.keys(value).every((k) => k === "key"));

/**
 * Returns a copy with every occurrence of the field changed. Objects that become empty are removed,
 * except rules, which may be empty.
 */
function changed(value: unknown, path: readonly string[], change: Change): unknown {
  const [name = "", ...rest] = path;
  if (path.length === 0) return change(value);
  if (Array.isArray(value)) {
    const all = value.map((one) => changed(one, path, change));
    return ["from", "to", "when"].includes(name) ? all : all.filter((one) => !isNothing(one));
  }
  if (typeof value !== "object" || value === null || !(name in value)) return value;
  const { [name]: old, ...others } = value as Record<string, unknown>;
  const made = changed(old, rest, change);
  // The parent object is meaningless without this field.
  if (made === undefined && ["key", "kind", "name"].includes(name)) return undefined;
  return isNothing(made) ? others : { ...others, [name]: made };
}

/** The other values that the same field can have. Each is tried. */
const othersThan = (word: string): string[] => {
  const [field] = word.split("=");
  return FIELDS.flatMap((one) =>
    one.startsWith(`${field}=`) && one !== word ? one.slice(one.indexOf("=") + 1) : [],
  );
};

function changesOf(word: string): { readonly path: readonly string[]; readonly ways: Change[] } {
  const [field = "", value] = word.split("=");
  const path = field.split(".").slice(1);
  if (path.at(-1) === TEMPLATE) {
    const literal: Change = (patterns) =>
      (patterns as string[]).filter((one) => !one.includes(TEMPLATE));
    return { path: path.slice(0, -1), ways: [literal] };
  }
  if (value === undefined) return { path, ways: [() => undefined] };
  if (path.at(-1) === "key")
    return {
      path,
      ways: [(key) => (conditionCapability(String(key)) === value ? undefined : key)],
    };
  return { path, ways: othersThan(word).map((other) => (old) => (old === value ? other : old)) };
}

function without(word: string, resources: readonly ResourceDocument[]): ResourceDocument[][] {
  const kind = word.split(".")[0];
  const { path, ways } = changesOf(word);
  const isDryRun = path[0] === DRY_RUN_WORD;
  return ways.map((way) =>
    resources.map((one) => {
      if (one.kind !== kind) return one;
      if (!isDryRun)
        return { ...one, spec: changed(one.spec, path, way) as ResourceDocument["spec"] };
      const { [DRY_RUN]: _, ...annotations } = one.metadata.annotations ?? {};
      return { ...one, metadata: { ...one.metadata, annotations } };
    }),
  );
}

async function changesAnOutcome(word: string): Promise<boolean> {
  for (const { tables, cases, resources } of sections)
    for (const other of without(word, resources)) {
      if (Bun.deepEquals(other, resources)) continue;
      const host = new DecisionHost(other);
      for (const one of cases)
        if ((await host.outcomeOf(one, tables)) !== one.expected) return true;
    }
  return false;
}

test("every policy field and enum value affects an outcome in the tables", async () => {
  const idle: string[] = [];
  for (const word of FIELDS) if (!(await changesAnOutcome(word))) idle.push(word);
  expect(FIELDS.length).toBeGreaterThan(50);
  expect(idle).toEqual([]);
});
