// `npm run generate`: writes agent/policy/fail-closed/schema-fields.ts from the schemas.
// enforced-fields.test.ts fails when that file is stale.
import { deriveFields } from "#agent/policy/fail-closed/derive-fields.ts";

const rows = Object.entries(deriveFields()).flatMap(([parent, fields]) => [
  `  "${parent}": {\n`,
  ...Object.entries(fields).map(([name, form]) => `    ${name}: ${JSON.stringify(form)},\n`),
  "  },\n",
]);
const text = `// Generated from the resource schemas by \`npm run generate\` (derive-fields.ts). Do not edit.
import type { FieldForm } from "./value-forms.ts";

// biome-ignore format: generated, with one field on each line
export const SCHEMA_FIELDS: Readonly<Record<string, Readonly<Record<string, FieldForm>>>> = {
${rows.join("")}};
`;
await Bun.write(
  new URL("../../../agent/policy/fail-closed/schema-fields.ts", import.meta.url),
  text,
);
