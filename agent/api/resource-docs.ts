// Generates docs/reference/resources.md from the schemas, so that the reference matches the validation.
// test/docs/write-reference.ts writes the file.
import * as z from "zod";
import { KIND_SCHEMAS, type KindSchema } from "./kind-schemas.ts";
import { apiVersionsOf, KIND_NAMES, KINDS, type Kind } from "./kinds.ts";

/** The subset of z.toJSONSchema's output that is used here. */
interface Shape {
  readonly type?: string;
  readonly description?: string;
  readonly enum?: readonly unknown[];
  readonly properties?: Readonly<Record<string, Shape>>;
  readonly required?: readonly string[];
  readonly anyOf?: readonly Shape[];
  readonly items?: Shape;
  readonly additionalProperties?: Shape;
  readonly notYet?: Readonly<Record<string, string>>;
  readonly named?: string;
}

interface Row {
  readonly path: string;
  readonly type: string;
  readonly prose: string;
}

interface FieldTable {
  readonly rows: Row[];
  readonly refused: string[];
}

/** Returns the whole Markdown file. */
export function resourceDocs(): string {
  const shared = new Map<string, Shape>();
  const kinds = [...KIND_NAMES].sort((a) => (a === "Workload" ? -1 : 0));
  const sections = kinds.map((kind) => section(kind, shared));
  const shapes = sharedShapes(shared);
  return `${[HEAD, ...sections, "## Shapes used in several places", ...shapes].join("\n\n")}\n`;
}

const HEAD = `# Resources

Generated from the schemas in \`agent/api\` by \`npm run docs\`; do not edit.

Every resource has \`apiVersion\`, \`kind\`, \`metadata\` (\`name\`, \`namespace\`, default \`default\`, \`labels\`, \`annotations\`) and \`spec\`.
Field names and meanings are Istio's, so files written for Istio work as they are. A field that is not known, or not
supported yet, is rejected by name with its file and line; Kubernetes' own kinds in the same file (\`apps/v1\` Deployment, \`v1\` Service)
are skipped with a warning. Durations are written \`1.5s\`, \`250ms\`, \`1h30m\`.`;

function section(kind: Kind, shared: Map<string, Shape>): string {
  const { group, documentKind = kind } = KINDS[kind];
  const title = documentKind === kind ? kind : `${documentKind} of ${group}`;
  const { spec: schema, description, example }: KindSchema = KIND_SCHEMAS[kind];
  const shape: Shape = z.toJSONSchema(schema, {
    io: "input",
    unrepresentable: "any",
    reused: "inline",
  }) as Shape;
  const exampleLink =
    example === undefined ? "" : ` Example: [${example}](../examples/${example}).`;
  const served = apiVersionsOf(kind)
    .map((one) => `\`${one}\``)
    .join(", ");
  return [
    `## ${title}`,
    `${served}. ${description}${exampleLink}`,
    tableText(read(shape, shared)),
  ].join("\n\n");
}

function sharedShapes(shared: Map<string, Shape>): string[] {
  const texts: string[] = [];
  // Reading a shape may add more shapes. A Map iterator also visits entries added during the
  // iteration.
  for (const [name, shape] of shared) texts.push(`### ${name}`, tableText(read(shape, shared)));
  return texts;
}

function read(shape: Shape, shared: Map<string, Shape>): FieldTable {
  const sheet: FieldTable = { rows: [], refused: [] };
  readFields(shape, "", shared, sheet);
  return sheet;
}

function readFields(
  shape: Shape,
  prefix: string,
  shared: Map<string, Shape>,
  sheet: FieldTable,
): void {
  for (const [name, field] of Object.entries(shape.properties ?? {})) {
    const isRequired = shape.required?.includes(name) ?? false;
    const { inner, suffix, text } = typeOf(field, shared);
    sheet.rows.push({
      path: `${prefix}${name}`,
      type: `${text}${isRequired ? ", required" : ""}`,
      prose: field.description ?? inner.description ?? "",
    });
    if (inner.named === undefined) readFields(inner, `${prefix}${name}${suffix}.`, shared, sheet);
  }
  for (const [name, instead] of Object.entries(shape.notYet ?? {}))
    sheet.refused.push(`\`${prefix}${name}\`${instead && ` (${instead})`}`);
}

function typeOf(
  field: Shape,
  shared: Map<string, Shape>,
): { inner: Shape; suffix: string; text: string } {
  const wrapped = (inside: Shape, mark: string, word: string) => {
    const found = typeOf(inside, shared);
    return { inner: found.inner, suffix: `${mark}${found.suffix}`, text: `${word} ${found.text}` };
  };
  if (field.items !== undefined) return wrapped(field.items, "[]", "list of");
  if (field.type === "object" && field.properties === undefined && field.additionalProperties)
    return wrapped(field.additionalProperties, ".NAME", "map of");
  if (field.named !== undefined) {
    if (!shared.has(field.named)) shared.set(field.named, field);
    return { inner: field, suffix: "", text: `[${field.named}](#${field.named.toLowerCase()})` };
  }
  return { inner: field, suffix: "", text: plainType(field) };
}

function plainType(field: Shape): string {
  if (field.enum !== undefined) return field.enum.map((v) => `\`${String(v)}\``).join(" or ");
  if (field.anyOf !== undefined) return field.anyOf.map(plainType).join(" or ");
  if (field.type === "string") return "text";
  if (field.type === "integer") return "whole number";
  return field.type ?? "any";
}

function tableText({ rows, refused }: FieldTable): string {
  const table = [
    "| field | type | what it does |",
    "| --- | --- | --- |",
    ...rows.map(({ path, type, prose }) => `| \`${path}\` | ${cell(type)} | ${cell(prose)} |`),
  ].join("\n");
  return refused.length === 0
    ? table
    : `${table}\n\nNot supported yet, rejected by name: ${refused.join(", ")}.`;
}

const cell = (text: string): string => text.replaceAll("|", "\\|").replaceAll("\n", " ");
