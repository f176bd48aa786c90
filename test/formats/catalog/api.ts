// The server's HTTP API, the queries between servers, and the JSON that commands print.
import { ts } from "typescript-json-schema";
import generated from "#registry/http/response-schemas.json" with { type: "json" };
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";
import { closed, type Formats, typeFacts } from "../readers/format.ts";
import { type Schema, schemaFacts } from "../readers/schema-facts.ts";
import {
  API_TYPES,
  calleeOf,
  checker,
  declaredType,
  findNodes,
  propertyType,
} from "../readers/source-program.ts";
import { typeSchema } from "../readers/type-schema.ts";
import { below, CLOSED, entry, type Fact, field, OUTPUT } from "../record/facts.ts";

export const API: Formats = {
  api: {
    sources: ["registry/features.ts", "registry/hosts/agent-routes.ts", "agent/api/operator/"],
    facts: async () => [...routeFacts(), ...(await documentedRequests())],
  },
  "server-query": closed({ sources: ["registry/peers/other-servers.ts"], facts: queryFacts }),
  "json-output": { sources: ["cli/commands/"], facts: printedFacts },
};

/** The OpenAPI document publishes these names, so a reply may refer to one instead of repeating it. */
function componentOf(type: ts.Type): string | undefined {
  const name = (type.aliasSymbol ?? type.getSymbol())?.name ?? "";
  const isGeneric = type.aliasTypeArguments !== undefined;
  return Object.hasOwn(generated.schemas, name) && !isGeneric ? name : undefined;
}

const variantsOf = (type: ts.Type): readonly ts.Type[] => (type.isUnion() ? type.types : [type]);
const membersOf = (type: ts.Type) =>
  type.getProperties().map((symbol) => [symbol.name, checker().getTypeOfSymbol(symbol)] as const);

/** Each route's reply, and the request of those that the OpenAPI document omits. */
function routeFacts(): Fact[] {
  const components = new Map<ts.Type, string>();
  const refer = (type: ts.Type): string | undefined => {
    const name = componentOf(type);
    if (name !== undefined) components.set(type, name);
    return name;
  };
  const facts = variantsOf(declaredType(API_TYPES, "ServerRoutes"))
    .flatMap(membersOf)
    .filter(([path]) => path !== "/" && !path.startsWith("/dashboard"))
    .flatMap(([path, methods]) =>
      membersOf(methods).flatMap(([method, endpoint]) => {
        const route = `${method.slice(1).toUpperCase()} ${path}`;
        const own = variantsOf(endpoint).flatMap((one) => endpointFacts(route, one, refer));
        return below(entry(route), [["", "exists"], ...own]);
      }),
    );
  for (const [type, name] of components)
    facts.push(...below(entry(name), schemaFacts(typeSchema(type, refer))));
  return facts;
}

type NameOf = (type: ts.Type) => string | undefined;

function endpointFacts(route: string, endpoint: ts.Type, nameOf: NameOf): Fact[] {
  const [status, output] = ["status", "output"].map((name) => propertyType(endpoint, name));
  if (output === undefined || (status?.isNumberLiteral() && status.value >= 400)) return [];
  // A middleware adds a variant with an empty output.
  const reply = referring(output, nameOf).filter(([path, value]) => path + value !== "object");
  const body = propertyType(propertyType(endpoint, "input"), "json");
  const isListed = body !== undefined && !Object.hasOwn(generated.responses, route);
  const request: Fact[] = isListed ? [["", CLOSED], ...typeFacts(body)] : [];
  return [...below("(reply)", reply), ...below("(body)", request)];
}

function referring(type: ts.Type, nameOf: NameOf): Fact[] {
  const name = nameOf(type);
  return name === undefined ? schemaFacts(typeSchema(type, nameOf)) : [["", name]];
}

interface Operation {
  readonly security: readonly { readonly token: readonly string[] }[];
  readonly parameters?: readonly { name: string; in: string; required?: boolean; schema: Schema }[];
  readonly requestBody?: { readonly content: { "application/json": { schema: Schema } } };
}

/** The served document also has the roles, bounds and defaults, which types lack. */
async function documentedRequests(): Promise<Fact[]> {
  const mesh = await ReportingMesh.start();
  type Document = { readonly paths: Record<string, Record<string, Operation>> };
  const { status, body } = await mesh
    .request<Document>("GET", "/v1/openapi.json")
    .finally(() => mesh.close());
  if (status !== 200) throw new Error("the server has no OpenAPI document: run `npm run generate`");
  return Object.entries(body.paths).flatMap(([path, methods]) =>
    Object.entries(methods).flatMap(([method, { security, parameters = [], requestBody }]) => {
      const json = requestBody?.content["application/json"].schema;
      const query = parameters
        .filter((parameter) => parameter.in === "query")
        .flatMap(({ name, required, schema }) =>
          below(field(name, required === true), schemaFacts(schema)),
        );
      return below(entry(`${method.toUpperCase()} ${path.replace(/\{(\w+)\}/g, ":$1")}`), [
        ["", `role ${security[0]?.token ?? "none"}`],
        ...below("(query)", query.length === 0 ? [] : [["", CLOSED], ...query]),
        ...below("(body)", json === undefined ? [] : [["", CLOSED], ...schemaFacts(json)]),
      ]);
    }),
  );
}

/** Each PeerQuery in the source. */
function queryFacts(): Fact[] {
  return findNodes(["registry/"], ts.isObjectLiteralExpression, /\btopic: "/).flatMap((query) => {
    const topic = query.properties.find((one) => one.name?.getText() === "topic");
    const [, name] = /^topic: "(.+)"$/.exec(topic?.getText() ?? "") ?? [];
    if (name === undefined) return [];
    const type = checker().getTypeAtLocation(query);
    const parts = {
      body: propertyType(type, "body"),
      reply: ["schema", "_zod", "input"].reduce<ts.Type | undefined>(propertyType, type),
    };
    return Object.entries(parts).flatMap(([part, own]) =>
      own === undefined ? [] : below(entry(name) + entry(part), typeFacts(own)),
    );
  });
}

/** The values that each file of the CLI passes to print() or jsonText(). */
function printedFacts(): Fact[] {
  const positions: Readonly<Record<string, number>> = { print: 2, jsonText: 0 };
  const calls = findNodes(["cli/"], ts.isCallExpression, /\b(?:print|jsonText)\(/);
  const facts = calls.flatMap((call) => {
    const value = call.arguments[positions[calleeOf(call)] ?? -1];
    const file = call.getSourceFile().fileName.replace(/^.*cli\/(?:commands\/)?|\.ts$/g, "");
    // The compiled configuration is not promised.
    if (value === undefined || ["host/config", "output/output"].includes(file)) return [];
    return below(entry(file), referring(checker().getTypeAtLocation(value), componentOf));
  });
  return [["", OUTPUT], ...facts];
}
