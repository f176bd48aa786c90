// A format yields facts. These are the general ways to derive them from the source.
import { ts } from "typescript-json-schema";
import * as z from "zod";
import { below, CLOSED, entry, type Fact } from "../record/facts.ts";
import { type Schema, schemaFacts } from "./schema-facts.ts";
import {
  calleeOf,
  checker,
  constantsOf,
  declaredType,
  findNodes,
  missing,
} from "./source-program.ts";
import { typeSchema } from "./type-schema.ts";

export interface Format {
  /** The files and folders that define it. */
  readonly sources: readonly string[];
  /** The paths are relative to the format's name. */
  facts(): readonly Fact[] | Promise<readonly Fact[]>;
}
export type Formats = Readonly<Record<string, Format>>;

/** For a reader that rejects what it does not know, or that would be unsafe if it ignored it. */
export const closed = ({ sources, facts }: Format): Format => ({
  sources,
  facts: async () => [["", CLOSED], ...(await facts())],
});

export const typeFacts = (type: ts.Type): Fact[] => schemaFacts(typeSchema(type));

/** The JSON of an interface or a type alias. */
export const type = (file: string, name: string): Format => ({
  sources: [file],
  facts: () => typeFacts(declaredType(file, name)),
});

/** The JSON of a value without a named type: the argument of the JSON.stringify() that contains `text`. */
export const stringified = (file: string, text: string): Format => ({
  sources: [file],
  facts() {
    const value = findNodes([file], ts.isCallExpression)
      .filter((call) => calleeOf(call) === "stringify")
      .flatMap((call) => call.arguments[0] ?? [])
      .find((argument) => argument.getText().includes(text));
    if (value === undefined) throw missing(`JSON.stringify() of ${text} in ${file}`);
    return typeFacts(checker().getTypeAtLocation(value));
  },
});

/** The input of a zod schema, with its bounds and defaults. */
export const zodFacts = (schema: unknown): Fact[] =>
  schemaFacts(
    z.toJSONSchema(schema as z.ZodType, { io: "input", unrepresentable: "any" }) as Schema,
  );

export const zod = (file: string, name: string): Format => ({
  sources: [file],
  facts: () => zodFacts(constantsOf(file, name)[name]),
});

/** `names` holds regular expressions, separated by spaces. An array's order counts. */
export const constants = (file: string, names: string): Format => ({
  sources: [file],
  facts: () => valueFacts(constantsOf(file, names)),
});

function valueFacts(value: unknown): Fact[] {
  if (value instanceof RegExp) return [["", String(value)]];
  if (typeof value === "number" && value >= 2 ** 24) return [["", `0x${value.toString(16)}`]];
  if (typeof value !== "object" || value === null) return [["", JSON.stringify(value)]];
  const facts = Object.entries(value).flatMap(([key, inner]) =>
    below(entry(key), valueFacts(inner)),
  );
  return facts.length > 0 ? facts : [["", "empty"]];
}

export const listed = (names: readonly string[]): Fact[] =>
  names.map((name) => [entry(name), "exists"]);

/** Names whose order does not count. */
export const list = (sources: readonly string[], names: () => readonly string[]): Format => ({
  sources,
  facts: () => listed(names()),
});

/** Each match of `pattern`, or its first group, in the string literals of the sources. */
export const strings = (sources: readonly string[], pattern: RegExp): Format =>
  list(sources, () => {
    const isText = (node: ts.Node) => ts.isStringLiteral(node) || ts.isTemplateLiteralToken(node);
    return findNodes(sources, isText)
      .filter(({ parent }) => !ts.isImportDeclaration(parent))
      .flatMap(({ text }) => [...text.matchAll(new RegExp(pattern, "g"))])
      .map(([all, group]) => group ?? all);
  });

/** The literal values of all constants with such a name. A new constant needs no entry in the catalog. */
export const valuesNamed = (sources: readonly string[], name: RegExp): Format =>
  list(sources, () =>
    findNodes(sources, ts.isVariableDeclaration, new RegExp(`const ${name.source} = `))
      .filter((node) => new RegExp(`^${name.source}$`).test(node.name.getText()))
      .flatMap(({ initializer: value }) =>
        value !== undefined && ts.isLiteralExpression(value) ? value.text : [],
      ),
  );
