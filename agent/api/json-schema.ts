// Generates the JSON Schema of resource files for editors, from the schemas that validate them.
// It has the fields, types and enumerations. Value formats and rules across fields are code, which
// only `meshctl resource validate` runs. Draft 7 is the version that all common editors support.
import * as z from "zod";
import { KIND_SCHEMAS } from "./kind-schemas.ts";
import { apiVersionsOf, KIND_NAMES, KINDS, type Kind, typeOf } from "./kinds.ts";
import { BOOKKEEPING_FIELDS } from "./schema/metadata.ts";

type Schema = z.core.JSONSchema.BaseSchema;

const TEXTS = { type: "object", additionalProperties: { type: "string" } };
const METADATA = {
  type: "object",
  required: ["name"],
  additionalProperties: false,
  properties: {
    name: { type: "string" },
    namespace: { type: "string" },
    labels: TEXTS,
    annotations: TEXTS,
    ...Object.fromEntries(BOOKKEEPING_FIELDS.map((name) => [name, {}])),
  },
};

/** The text of one schema for all kinds. `apiVersion` and `kind` select the schema of `spec`. */
export function resourceSchemaText(): string {
  const byDocumentKind = Map.groupBy(KIND_NAMES, (kind) => typeOf(kind).kind);
  const schema = {
    $schema: "http://json-schema.org/draft-07/schema#",
    title: "Ironmesh resource",
    type: "object",
    required: ["apiVersion", "kind", "metadata"],
    additionalProperties: false,
    properties: {
      apiVersion: { type: "string" },
      kind: { enum: [...byDocumentKind.keys()] },
      metadata: METADATA,
      spec: {},
      status: {},
    },
    allOf: [
      ...[...byDocumentKind].map(([kind, kinds]) =>
        when(
          { kind: { const: kind } },
          { properties: { apiVersion: { enum: kinds.flatMap(apiVersionsOf) } } },
        ),
      ),
      ...KIND_NAMES.map((kind) =>
        when(
          { kind: { const: typeOf(kind).kind }, apiVersion: { enum: apiVersionsOf(kind) } },
          {
            required: kind === "Namespace" ? [] : ["spec"],
            properties: { spec: specSchema(kind) },
          },
        ),
      ),
    ],
  };
  return JSON.stringify(schema);
}

const when = (properties: object, then: object) => ({
  if: { required: Object.keys(properties), properties },
  then,
});

function specSchema(kind: Kind): Schema {
  const { spec, description } = KIND_SCHEMAS[kind];
  const { $schema: _, ...schema } = z.toJSONSchema(spec, {
    target: "draft-7",
    io: "input",
    unrepresentable: "any",
    reused: "inline",
    override: ({ jsonSchema }) => {
      // fields() rejects unknown fields with a refinement, which zod cannot translate.
      if ("notYet" in jsonSchema) jsonSchema.additionalProperties = false;
      for (const name of ["notYet", "named", "refersTo"]) delete jsonSchema[name];
    },
  });
  if (KINDS[kind].hasTargetRef !== true) return { ...schema, description };
  const { properties = {} } = schema;
  const targetRef = (properties["targetRefs"] as Schema).items as Schema;
  return { ...schema, description, properties: { ...properties, targetRef } };
}
