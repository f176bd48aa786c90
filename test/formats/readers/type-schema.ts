// Converts a TypeScript type to the schema of its JSON. typescript-json-schema's own generator needs
// a named type, and many formats are the type of an expression.
import { ts } from "typescript-json-schema";
import type { Schema } from "./schema-facts.ts";
import { checker } from "./source-program.ts";

const { TypeFlags } = ts;
const OMITTED = TypeFlags.Undefined | TypeFlags.Void | TypeFlags.Never | TypeFlags.ESSymbolLike;
const PRIMITIVES = [
  [TypeFlags.StringLike, "string"],
  [TypeFlags.NumberLike, "number"],
  [TypeFlags.Boolean, "boolean"],
  [TypeFlags.Null, "null"],
  [TypeFlags.Any | TypeFlags.Unknown, "any"],
  [OMITTED, "none"],
] as const;

/** If `nameOf` returns a name for an inner type, the schema has only that name in its place. */
export function typeSchema(
  root: ts.Type,
  nameOf: (type: ts.Type) => string | undefined = () => undefined,
): Schema {
  const known = new Map<ts.Type, Schema>();
  const convert = (type: ts.Type): Schema => {
    const name = nameOf(type);
    return name === undefined ? (known.get(type) ?? expand(type)) : { type: name };
  };
  const expand = (type: ts.Type): Schema => {
    const schema = {};
    known.set(type, schema); // a recursive type refers to this object
    return Object.assign(schema, leafOf(type) ?? compositeOf(type, convert));
  };
  return expand(root);
}

function leafOf(type: ts.Type): Schema | undefined {
  if (type.isLiteral()) return { const: type.value };
  if (type.flags & TypeFlags.BooleanLiteral) return { const: type === checker().getTrueType() };
  const parts = type.isIntersection() ? type.types : [type];
  const primitive = PRIMITIVES.find(([flags]) => parts.some((part) => part.flags & flags));
  if (primitive !== undefined) return { type: primitive[1] };
  const name = type.getSymbol()?.name ?? "";
  return /^(?:Uint8Array|Buffer|SharedArrayBuffer|(?:Readonly)?(?:Map|Set))$/.test(name)
    ? { type: name }
    : undefined;
}

const isData = (type: ts.Type): boolean =>
  !(type.flags & OMITTED) && type.getNonNullableType().getCallSignatures().length === 0;

function compositeOf(type: ts.Type, convert: (type: ts.Type) => Schema): Schema {
  const types = checker();
  if (type.isUnion()) {
    const members = type.types.filter(({ flags }) => !(flags & OMITTED));
    const booleans = members.filter(({ flags }) => flags & TypeFlags.BooleanLiteral);
    if (booleans.length === 2) {
      const others = members.filter((member) => !booleans.includes(member));
      return { anyOf: [{ type: "boolean" }, ...others.map(convert)] };
    }
    const isEnum = members.every((member) => member.isLiteral());
    return isEnum ? { enum: members.map(({ value }) => value) } : { anyOf: members.map(convert) };
  }
  const elements = () => types.getTypeArguments(type as ts.TypeReference).map(convert);
  if (types.isTupleType(type)) return { type: "array", prefixItems: elements() };
  if (types.isArrayType(type)) return { type: "array", items: elements()[0] ?? {} };
  const fields = type
    .getProperties()
    .map((symbol) => [symbol.name, types.getTypeOfSymbol(symbol)] as const)
    .filter(([name, own]) => !name.startsWith("__@") && isData(own));
  const values = type.getStringIndexType() ?? type.getNumberIndexType();
  return {
    type: "object",
    properties: Object.fromEntries(fields.map(([name, own]) => [name, convert(own)])),
    required: fields
      .filter(([, own]) => !types.isTypeAssignableTo(types.getUndefinedType(), own))
      .map(([name]) => name),
    additionalProperties: values !== undefined && convert(values),
  };
}
