// `npm run generate`: writes agent/policy/fail-closed/schema-fields.ts from the schemas.
// enforced-fields.test.ts fails when that file is stale.
import { deriveFields } from "./derive-fields.ts";

const objects = Object.entries(deriveFields()).map(([parent, fields]) => ({
  parent,
  lines: Object.entries(fields).map(([name, form]) => `${name}: ${JSON.stringify(form)},\n`),
}));
const block = (lines: readonly string[], indent: string): string =>
  `{\n${lines.map((line) => `${indent}  ${line}`).join("")}${indent}}`;
// Objects with the same fields, such as each policy's `targetRefs`, share the first one's constant.
const alike = Map.groupBy(objects, ({ lines }) => lines.join(""));
const constants = new Map<string, string>();
const rows = objects.map(({ parent, lines }) => {
  const [first, second] = alike.get(lines.join("")) ?? [];
  if (first === undefined || second === undefined) return `  "${parent}": ${block(lines, "  ")},\n`;
  const name = first.parent.replace(/(?<=[a-z])(?=[A-Z])|\./g, "_").toUpperCase();
  constants.set(name, `const ${name}: Fields = ${block(lines, "")};\n`);
  return `  "${parent}": ${name},\n`;
});
const text = `// Generated from the resource schemas by \`npm run generate\` (derive-fields.ts). Do not edit.
// biome-ignore-all format: generated, with one field on each line
import type { FieldForm } from "./value-forms.ts";

type Fields = Readonly<Record<string, FieldForm>>;

${[...constants.values()].join("")}
export const SCHEMA_FIELDS: Readonly<Record<string, Fields>> = {
${rows.join("")}};
`;
await Bun.write(
  new URL("../../../agent/policy/fail-closed/schema-fields.ts", import.meta.url),
  text,
);
