// Compares our resource schemas with those of istio/api or of the Gateway API, and finds each kind,
// field and enum value that we neither implement nor refuse by name.
import protobuf from "protobufjs";
import * as z from "zod";
import { envelopeOf } from "#agent/api/envelope.ts";
import { KIND_SCHEMAS } from "#agent/api/kind-schemas.ts";
import { KINDS, type Kind } from "#agent/api/kinds.ts";

/** The part of an OpenAPI schema that is compared. */
export interface Upstream {
  readonly properties?: Readonly<Record<string, Upstream>>;
  readonly items?: Upstream;
  readonly additionalProperties?: Upstream | boolean;
  readonly enum?: readonly unknown[];
}

export interface Crd {
  readonly spec: {
    readonly group: string;
    readonly names: { readonly kind: string };
    readonly versions: readonly {
      readonly name: string;
      readonly served: boolean;
      readonly schema: { readonly openAPIV3Schema: Upstream };
    }[];
  };
}

/** Returns `KIND`, `KIND.FIELD` and `KIND.FIELD=VALUE` entries, for all served versions. */
export function unknownInCrd({ spec: { group, names, versions } }: Crd): string[] {
  const found = versions
    .filter(({ served }) => served)
    .flatMap(({ name, schema }) => {
      const apiVersion = `${group}/${name}`;
      const { kind, findings } = envelopeOf({ apiVersion, kind: names.kind, metadata: { name } });
      if (kind !== undefined)
        return unknownInKind(kind, schema.openAPIV3Schema.properties?.["spec"] ?? {});
      const isNamed = findings.some(({ reason }) => isRefusal(reason));
      return isNamed ? [] : `${names.kind} (${apiVersion})`;
    });
  return [...new Set(found)];
}

/** MeshConfig has no CRD. `protos` are the texts of the files that define it. */
export function unknownInMeshConfig(protos: readonly string[]): string[] {
  const root = new protobuf.Root();
  for (const text of protos) protobuf.parse(text, root, { keepCase: true });
  return unknownInKind("MeshConfig", messageSchema(root.lookupType("MeshConfig")));
}

/** Getters make it lazy, because messages can be recursive. Well-known types count as scalars. */
function messageSchema(message: protobuf.Type): Upstream {
  const entries = message.fieldsArray.map((field): [string, Upstream] => {
    const type = message.lookup(field.type, [protobuf.Type, protobuf.Enum]);
    const item: Upstream = {
      get properties() {
        return type instanceof protobuf.Type ? messageSchema(type).properties : undefined;
      },
      ...(type instanceof protobuf.Enum && { enum: Object.keys(type.values) }),
    } as Upstream;
    const name = field.name.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase());
    if (field.map) return [name, { additionalProperties: item }];
    return [name, field.repeated ? { items: item } : item];
  });
  return { properties: Object.fromEntries(entries) };
}

function unknownInKind(kind: Kind, upstream: Upstream): string[] {
  const { targetRef, ...others } = upstream.properties ?? {};
  // withTargetList() turns `targetRef` into `targetRefs` before the schema sees it.
  const spec = KINDS[kind].hasTargetRef && targetRef ? { properties: others } : upstream;
  return unknownIn(KIND_SCHEMAS[kind].spec, spec, kind);
}

/** A schema that takes any mapping, as an EnvoyFilter's patches do, has a reader of its own. */
function unknownIn(ours: z.core.$ZodType, upstream: Upstream, path: string): string[] {
  const { items, additionalProperties: values } = upstream;
  if (ours instanceof z.ZodOptional || ours instanceof z.ZodDefault)
    return unknownIn(ours.def.innerType, upstream, path);
  if (ours instanceof z.ZodArray) return unknownIn(ours.element, items ?? {}, path);
  if (ours instanceof z.ZodRecord)
    return typeof values === "object" ? unknownIn(ours.def.valueType, values, `${path}.*`) : [];
  if (ours instanceof z.ZodEnum)
    return (upstream.enum ?? []).flatMap((value) => {
      const message = ours.safeParse(value).error?.issues[0]?.message;
      return message === undefined || isRefusal(message) ? [] : `${path}=${value}`;
    });
  if (!(ours instanceof z.ZodObject)) return [];
  return Object.entries(upstream.properties ?? {}).flatMap(([name, inner]) => {
    const field: z.core.$ZodType | undefined = ours.shape[name];
    if (field !== undefined) return unknownIn(field, inner, `${path}.${name}`);
    const issues = ours.safeParse({ [name]: {} }).error?.issues ?? [];
    const isNamed = issues.some((issue) => issue.path[0] === name && isRefusal(issue.message));
    return isNamed ? [] : `${path}.${name}`;
  });
}

const isRefusal = (message: string): boolean => message.includes("not supported");
