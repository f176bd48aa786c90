import { expect, test } from "bun:test";
import { deriveReferenceFields } from "#test/support/policy/derive-reference-fields.ts";
import { REFERENCE_FIELDS } from "./reference-fields.ts";
import { referencesIn } from "./references.ts";

test("the table of references is current (run `npm run generate`)", () => {
  expect(REFERENCE_FIELDS).toEqual(deriveReferenceFields());
});

const to = [{ operation: { ports: ["8080"] } }];

test.each([
  ["Compression", { to }, "spec.to[0].operation.ports[0]"],
  ["OIDCAuthentication", { to }, "spec.to[0].operation.ports[0]"],
  ["BodyLimit", { rules: [{ to }] }, "spec.rules[0].to[0].operation.ports[0]"],
  ["ErrorPage", { pages: [{ to }] }, "spec.pages[0].to[0].operation.ports[0]"],
  ["RateLimit", { limits: [{ to }] }, "spec.limits[0].to[0].operation.ports[0]"],
  [
    "AuthorizationPolicy",
    { rules: [{ when: [{ key: "destination.port", notValues: ["8080"] }] }] },
    "spec.rules[0].when[0].notValues[0]",
  ],
])("the ports of a %s are references", (kind, spec, path) => {
  const metadata = { name: "a", namespace: "default" };
  expect(referencesIn({ apiVersion: "ironmesh.dev/v1", kind, metadata, spec })).toEqual([
    { type: "workloadPort", path, name: "8080" },
  ]);
});

test.each(["TrafficExtension", "WasmPlugin"])("only a %s's SERVER ports are references", (kind) => {
  const ports = [{ number: 8080 }];
  const spec = { match: [{ mode: "CLIENT", ports }, { ports }, { mode: "SERVER", ports }] };
  const metadata = { name: "a", namespace: "default" };
  expect(
    referencesIn({ apiVersion: "extensions.istio.io/v1alpha1", kind, metadata, spec }),
  ).toEqual([{ type: "workloadPort", path: "spec.match[2].ports[0].number", name: "8080" }]);
});
