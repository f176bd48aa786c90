// `npm run generate`: writes agent/api/kind-schemas.ts. The schema of the kind `RateLimit` is the
// export `rateLimitSchema` of any file in agent/api/. `tsc` fails when the written file is stale.
import { KIND_NAMES } from "#agent/api/kinds.ts";

const api = new URL("../../../agent/api/", import.meta.url).pathname;

/** Every `export const xSchema`, by its name in lower case. */
const exported = new Map<string, { name: string; file: string }>();
for (const file of new Bun.Glob("*/*.ts").scanSync(api)) {
  const source = await Bun.file(api + file).text();
  for (const [, name = ""] of source.matchAll(/^export const (\w+Schema)\b/gm))
    exported.set(name.toLowerCase(), { name, file });
}

const schemas = KIND_NAMES.map((kind) => {
  const schema = exported.get(`${kind}Schema`.toLowerCase());
  if (schema !== undefined) return { kind, ...schema };
  const name = `${kind.charAt(0).toLowerCase()}${kind.slice(1)}Schema`;
  throw new Error(`${kind} has no schema. Export ${name} from a file in a folder of agent/api/.`);
});

const imports = [...Map.groupBy(schemas, ({ file }) => file)]
  .map(([file, group]) => {
    const names = group.map(({ name }) => name).toSorted();
    return `import { ${names.join(", ")} } from "./${file}";\n`;
  })
  .join("");
const rows = schemas.map(({ kind, name }) => `  ${kind}: ${name},\n`).join("");

await Bun.write(
  `${api}kind-schemas.ts`,
  `// Generated from the table of kinds by \`npm run generate\`. Do not edit.
// Maps each kind to its schema. This file loads zod and every schema, so the agent's startup path
// may import only its types.
import type * as z from "zod";
import type { Kind } from "./kinds.ts";
${imports}
export interface KindSchema {
  /** Validates \`spec\`. It has no transforms or defaults, so input and output are the same value. */
  readonly spec: z.ZodType;
  /** The kind's paragraph on its reference page. */
  readonly description: string;
  /** A file in docs/examples. Its first document of this kind opens that page. */
  readonly example: string;
}

export const KIND_SCHEMAS = {
${rows}} satisfies Readonly<Record<Kind, KindSchema>>;

/** The spec of each kind, as the user wrote it. */
export type WrittenSpec<K extends Kind> = z.infer<(typeof KIND_SCHEMAS)[K]["spec"]>;
`,
);
