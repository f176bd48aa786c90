// Derives the JSON Schemas of the operator API's responses from the types of its handlers.
// `npm run generate` runs this file, to write them where the server reads them.
import {
  buildGenerator,
  type Definition,
  type JsonSchemaGenerator,
  programFromConfig,
  type ts,
} from "typescript-json-schema";

export const RESPONSE_SCHEMAS_FILE = "registry/http/response-schemas.json";
const COMPONENT_NAME = /^\w+$/;
const TYPES = "test/support/server/response-types.ts";

/**
 * The paths of the numbers that can have a fraction. TypeScript has no integer type, so all others
 * are declared as integers. Round a duration from the monotonic clock before a handler returns it.
 */
const FRACTIONS = [
  /(?:[pP]erSecond|Ratio|[pP]\d\dMs|\.rttMs|\.share)$/,
  /\.HostTraffic\..*\.(?:calls|errors|neutral|faults|responses)$/,
  /\.PredictedEffect\.properties\.count$/,
  /\.FieldValue\./,
];

/** Loads the TypeScript compiler and the server's sources, which takes seconds. */
export function deriveResponseSchemas(): object {
  const program = programFromConfig("tsconfig.json", [TYPES]);
  // Resolves only the types that the routes need. tsc reports the errors.
  const files = program.getSourceFiles().filter(({ fileName }) => fileName.endsWith(TYPES));
  const settings = { required: true, noExtraProps: true, ignoreErrors: true };
  const generator = buildGenerator({ ...program, getSourceFiles: () => files }, settings);
  if (generator === null) throw new Error(`cannot load ${TYPES}`);
  correctObjects(generator, program.getTypeChecker());
  const { properties = {}, definitions = {} } = generator.getSchemaForSymbol("OperatorResponses");
  const { error: _, ...responses } = properties;
  const named = Object.entries(definitions).filter(([name]) => COMPONENT_NAME.test(name));
  const schemas = toOpenApi(
    { responses: sorted(responses), schemas: sorted(Object.fromEntries(named)) },
    definitions,
  );
  markIntegers(schemas, "");
  return schemas;
}

function markIntegers(schema: { type?: unknown }, path: string): void {
  const narrow = (type: unknown) => (type === "number" ? "integer" : type);
  if (schema.type !== undefined && !FRACTIONS.some((pattern) => pattern.test(path)))
    schema.type = Array.isArray(schema.type) ? schema.type.map(narrow) : narrow(schema.type);
  for (const [key, part] of Object.entries(schema))
    if (typeof part === "object" && part !== null) markIntegers(part, `${path}.${key}`);
}

/** The library requires `field: T | undefined`, which JSON omits, and takes a Record for empty. */
function correctObjects(generator: JsonSchemaGenerator, checker: ts.TypeChecker): void {
  const describe = generator["getClassDefinition"].bind(generator);
  generator["getClassDefinition"] = (type: ts.Type, definition: Definition) => {
    describe(type, definition);
    const values = type.getStringIndexType();
    if (values) definition.additionalProperties = generator["getTypeDefinition"](values);
    const omissible = type
      .getProperties()
      .filter((field) =>
        checker.isTypeAssignableTo(checker.getUndefinedType(), checker.getTypeOfSymbol(field)),
      )
      .map(({ name }) => name);
    if (definition.required)
      definition.required = definition.required.filter((name) => !omissible.includes(name));
    return definition;
  };
}

/** Converts draft 7 to draft 2020-12, and inlines the types that have no plain name. */
function toOpenApi(schema: unknown, definitions: Record<string, unknown>): object {
  return JSON.parse(JSON.stringify(schema), (_, value) => {
    const { $ref, items, additionalItems, ...rest } = Object(value);
    if (Array.isArray(items)) return { ...rest, prefixItems: items, items: additionalItems };
    if ($ref === undefined) return value;
    const name = decodeURIComponent($ref.replace("#/definitions/", ""));
    return COMPONENT_NAME.test(name)
      ? { $ref: `#/components/schemas/${name}`, ...rest }
      : { ...toOpenApi(definitions[name], definitions), ...rest };
  });
}

const sorted = (record: object) =>
  Object.fromEntries(Object.entries(record).sort(([a], [b]) => (a < b ? -1 : 1)));

if (import.meta.main)
  await Bun.write(RESPONSE_SCHEMAS_FILE, `${JSON.stringify(deriveResponseSchemas(), null, 2)}\n`);
