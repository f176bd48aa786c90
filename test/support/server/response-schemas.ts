// Derives the JSON Schemas of the operator API's responses from the types of its handlers.
// `npm run generate` runs this file, to write them where the server reads them.
import { generateSchema, programFromConfig } from "typescript-json-schema";

export const RESPONSE_SCHEMAS_FILE = "registry/http/response-schemas.json";
const TYPES = "test/support/server/response-types.ts";

/** Loads the TypeScript compiler and the server's sources, which takes seconds. */
export function deriveResponseSchemas(): object {
  const program = programFromConfig("tsconfig.json", [TYPES]);
  // tsc reports the errors. Without them, only the types that the routes need are resolved.
  const settings = { required: true, noExtraProps: true, ignoreErrors: true };
  const schema = generateSchema(program, "OperatorResponses", settings, [TYPES]);
  const { properties, definitions } = JSON.parse(JSON.stringify(schema), toDraft2020);
  const { error: _, ...responses } = properties;
  return { responses: sorted(responses), schemas: sorted(definitions) };
}

/** The library writes draft 7, but OpenAPI 3.1 uses draft 2020-12. */
function toDraft2020(key: string, value: unknown): unknown {
  if (key === "$ref") return String(value).replace("#/definitions/", "#/components/schemas/");
  const { items, additionalItems, ...rest } = Object(value);
  return Array.isArray(items)
    ? { ...rest, prefixItems: items, ...(additionalItems && { items: additionalItems }) }
    : value;
}

const sorted = (record: object) =>
  Object.fromEntries(Object.entries(record).sort(([a], [b]) => (a < b ? -1 : 1)));

if (import.meta.main)
  await Bun.write(RESPONSE_SCHEMAS_FILE, `${JSON.stringify(deriveResponseSchemas(), null, 2)}\n`);
