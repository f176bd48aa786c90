import { expect, test } from "bun:test";
import fc from "fast-check";
import { checkResource } from "#agent/api/parse-resource.ts";
import { checkRemembered } from "./valid-documents.ts";

const of = fc.constantFrom;
const route = fc.record(
  {
    timeout: of<unknown>("1s", "soon", 0, null),
    retries: of({ attempts: 2 }, {}, { attempts: -1 }),
    route: of([{ destination: { host: "web" } }], [{ destination: { host: "web" }, weight: 0 }]),
  },
  { requiredKeys: ["route"] },
);
const document = fc.record({
  apiVersion: of("networking.istio.io/v1", "v1"),
  kind: of("VirtualService", "VirtualService", "ConfigMap"),
  metadata: of({ name: "web" }, { namespace: "shop", name: "web" }, { name: "Web!" }),
  spec: fc.record({ hosts: of(["web"]), http: fc.array(route, { minLength: 1, maxLength: 2 }) }),
});

test("a repeated check of a document has the result of its schema, with its own location", () => {
  fc.assert(
    fc.property(document, (generated) => {
      const value: unknown = JSON.parse(JSON.stringify(generated));
      for (const location of ["document 1", "document 2"])
        expect(checkRemembered(value, location)).toEqual(checkResource(value, location));
    }),
    { numRuns: 300 },
  );
});

test("a document that is too deep for the stack gets the schema's error", () => {
  const value: unknown = JSON.parse(`${"[".repeat(200_000)}${"]".repeat(200_000)}`);
  expect(checkRemembered(value, "here")).toEqual(checkResource(value, "here"));
});
