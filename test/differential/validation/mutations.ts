// Derives documents from the project's own, by changing one field. The fields come from Istio's CRDs,
// so they include those that Ironmesh lacks.
import { readFileSync } from "node:fs";
import { parseAllDocuments } from "yaml";
import { checkResource } from "#agent/api/parse-resource.ts";
import type { Json } from "#test/differential/envoy-config.ts";
import { ISTIO } from "#test/support/istio/istiod.ts";

const ROOT = new URL("../../../", import.meta.url).pathname;

export interface Candidate {
  /** The file, or the field and its new value. */
  readonly origin: string;
  readonly document: Json;
}

/** The resources of Istio in the matching YAML files, and in the YAML blocks of Markdown files. */
export function documentsIn(pattern: string): Candidate[] {
  return [...new Bun.Glob(pattern).scanSync({ cwd: ROOT, absolute: true })]
    .sort()
    .flatMap((path) => {
      const text = readFileSync(path, "utf8");
      const blocks = path.endsWith(".md") ? text.match(/(?<=```yaml\n).*?(?=```)/gs) : [text];
      return (blocks ?? [])
        .flatMap((block) => parseAllDocuments(block, { merge: true }))
        .map((parsed) => (parsed.errors.length === 0 ? parsed.toJS() : undefined))
        .filter((document) => /\.istio\.io\/v1(alpha[13]|beta1)?$/.test(document?.apiVersion))
        .map((document) => ({ origin: path.replace(ROOT, ""), document }));
    });
}

const TEXTS = [
  ...[
    "",
    "a",
    "A_b",
    "a b",
    "1",
    "*",
    "~",
    ".",
    "a*b",
    "a/b",
    "/a",
    "a/*",
    "a.example",
    "a.example.",
  ],
  ...["*.example", "10.0.0.1", "10.0.0.0/8", "10.0.0.1/32", "unix:///a", "a".repeat(2_100)],
];
const DURATIONS = ["0s", "0.0001s", "0.0015s", "1s", "1.5s", "1m30s", "-1s", "1d", "5"];
const NUMBERS = [-1, 0, 1, 4, 101, 600, 65_537, 2 ** 31];
const KEYS = ["", "a", "A_b", "*", ":path", "host", "80", "@request.auth.claims.a"];
/** For each message of a CRD, the number of documents that are mutated, and of values from other documents. */
const BASES_MAX = 8;
const EXAMPLES_MAX = 4;

type Path = readonly (string | number)[];

/** An occurrence of a message, which is a schema with `properties`. */
interface Site {
  readonly document: Json;
  readonly path: Path;
  readonly schema: Json;
  readonly value: Json;
}

function* sitesIn(
  document: Json,
  schema: Json | undefined,
  value: Json,
  path: Path,
): Iterable<Site> {
  if (schema === undefined || typeof value !== "object" || value === null) return;
  if (schema["properties"]) yield { document, path, schema, value };
  for (const [key, inner] of Object.entries(value)) {
    const child = schema["items"] ?? schema["properties"]?.[key] ?? schema["additionalProperties"];
    yield* sitesIn(document, child, inner, [...path, Array.isArray(value) ? Number(key) : key]);
  }
}

/** Values for a field. `examples` are its values in valid documents. */
function valuesFor(schema: Json, examples: readonly Json[]): unknown[] {
  const { type, items, maxItems, additionalProperties, properties = {} } = schema;
  if (schema["enum"]) return [...schema["enum"], "OTHER"];
  if (type === "boolean") return [true, false];
  if (type === "integer") return NUMBERS;
  if (type === "number") return [...NUMBERS, 0.5, 0.00001];
  if (type === "string") return /duration\(/.test(JSON.stringify(schema)) ? DURATIONS : TEXTS;
  const [first] = Object.values(examples[0] ?? {});
  if (type === "array") {
    const values = valuesFor(items, []);
    const pairs =
      first === undefined ? [] : [first, ...examples.slice(1, 3).map((list) => list[0]), "*"];
    return [
      [],
      ...values.map((value) => [value]),
      ...pairs.map((second) => [first, second]),
      ...(maxItems <= 512 ? [Array(maxItems + 1).fill(first)] : []),
    ];
  }
  if (additionalProperties)
    return [
      {},
      ...KEYS.map((key) => ({ [key]: first ?? plainValue(additionalProperties) })),
      ...valuesFor(additionalProperties, []).map((value) => ({ a: value })),
    ];
  const fields = Object.entries<Json>(properties).map(
    ([name, field]) => [name, plainValue(field)] as const,
  );
  return [{}, Object.fromEntries(fields), ...fields.map(([name, value]) => ({ [name]: value }))];
}

function plainValue(schema: Json): unknown {
  if (schema["enum"]) return schema["enum"].at(-1);
  if (schema["items"]) return [plainValue(schema["items"])];
  const byType: Json = { string: "1s", boolean: true, integer: 7, number: 7 };
  return byType[schema["type"]] ?? {};
}

function withField({ document, path }: Site, name: string, value: unknown): Candidate {
  const copy = structuredClone(document);
  Object.assign(
    path.reduce<Json>((parent, key) => parent[key], copy),
    { [name]: value },
  );
  const origin = `${document["kind"]} ${[...path, name].join(".")}: ${JSON.stringify(value)?.slice(0, 100)}`;
  return { origin, document: JSON.parse(JSON.stringify(copy)) };
}

function readSchemas(): ReadonlyMap<string, Json> {
  const crds = Bun.YAML.parse(readFileSync(`${ISTIO}/crds.yaml`, "utf8")) as Json[];
  return new Map(
    crds
      .filter(Boolean)
      .map(({ spec }) => [
        spec.names.kind,
        spec.versions[0].schema.openAPIV3Schema.properties.spec,
      ]),
  );
}

const isAccepted = (document: Json): boolean => checkResource(document).resource !== undefined;
const messageOf = ({ document, schema }: Site): string =>
  `${document["kind"]} ${Object.keys(schema["properties"])}`;

/** The smallest occurrences of each message that add a field or a value of an enum. */
function chooseBases(sites: readonly Site[]): Site[] {
  const seen = new Set<string>();
  const addsField = ({ schema, value }: Site, i: number): boolean => {
    const before = seen.size;
    for (const [name, inner] of Object.entries(value))
      seen.add(schema["properties"][name]?.enum ? `${name} ${inner}` : name);
    return i === 0 || seen.size > before;
  };
  return sites.filter(addsField).slice(0, BASES_MAX);
}

function mutateMessage(sites: readonly Site[]): Candidate[] {
  return chooseBases(sites).flatMap((site, i) =>
    Object.entries<Json>(site.schema["properties"]).flatMap(([name, schema]) => {
      const texts = new Set(sites.flatMap(({ value }) => JSON.stringify(value[name]) ?? []));
      const examples = [...texts].slice(0, EXAMPLES_MAX).map((text) => JSON.parse(text));
      // In further documents, new fields only show conflicts with those that are there.
      const values =
        i === 0 || name in site.value || schema["enum"]
          ? valuesFor(schema, examples)
          : [plainValue(schema)];
      return [undefined, ...examples, ...values].map((value) => withField(site, name, value));
    }),
  );
}

/** Mutates each message of the seeds. Messages that only a mutation has are mutated in the next round. */
export function mutationsOf(seeds: readonly Json[]): Candidate[] {
  const schemas = readSchemas();
  const sitesOf = (document: Json) => [
    ...sitesIn(document, schemas.get(document["kind"]), document["spec"], ["spec"]),
  ];
  const mutated = new Set<string>();
  const found = new Map<string, Candidate>();
  let documents = seeds.toSorted((a, b) => JSON.stringify(a).length - JSON.stringify(b).length);
  while (documents.length > 0) {
    const sites = documents.flatMap((document) => {
      const fresh = sitesOf(document).filter((site) => !mutated.has(messageOf(site)));
      return fresh.length > 0 && isAccepted(document) ? fresh : [];
    });
    const byMessage = Map.groupBy(sites, messageOf);
    for (const message of byMessage.keys()) mutated.add(message);
    const candidates = [...byMessage.values()].flatMap(mutateMessage);
    for (const candidate of candidates) found.set(JSON.stringify(candidate.document), candidate);
    documents = candidates.map(({ document }) => document);
  }
  return [...found.values()];
}
