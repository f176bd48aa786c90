// Tests canonical JSON, resource refs and the list of supported kinds.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { KIND_NAMES, KINDS, SUPPORTED_KINDS, typeOf } from "./kinds.ts";
import { checkResource } from "./parse-resource.ts";
import { canonicalJson, refOf } from "./resource.ts";

const mapping = fc.dictionary(fc.string(), fc.jsonValue());

test("canonical JSON is independent of field order and preserves the value", () => {
  fc.assert(
    fc.property(mapping, (value) => {
      const reversed = Object.fromEntries(Object.entries(value).reverse());
      expect(canonicalJson(reversed)).toBe(canonicalJson(value));
      expect(JSON.parse(canonicalJson(value))).toEqual(JSON.parse(JSON.stringify(value)));
    }),
  );
});

test("validating arbitrary JSON gives a resource or errors, and never throws", () => {
  const spec = fc.oneof(
    fc.jsonValue(),
    fc.dictionary(
      fc.constantFrom("hosts", "http", "tcp", "host", "rules", "process", "services", "mtls"),
      fc.oneof(
        fc.jsonValue(),
        fc.array(fc.dictionary(fc.constantFrom("match", "route", "fault", "from"), fc.jsonValue())),
      ),
    ),
  );
  fc.assert(
    fc.property(fc.constantFrom(...KIND_NAMES), spec, mapping, (kind, given, metadata) => {
      const document = { apiVersion: typeOf(kind).apiVersion, kind, metadata, spec: given };
      const { resource, problems } = checkResource(document);
      const errors = problems.filter((p) => p.severity === "error");
      expect(resource === undefined).toBe(errors.length > 0);
      for (const problem of problems) expect(problem.reason).toMatch(/\S/);
    }),
  );
});

test("a resource has one ref in all served versions", () => {
  const metadata = { name: "a", namespace: "b" };
  const refs = ["v1", "v1beta1", "v1alpha3"].map((version) =>
    refOf({ apiVersion: `networking.istio.io/${version}`, kind: "VirtualService", metadata }),
  );
  expect(new Set(refs)).toEqual(new Set(["networking.istio.io/VirtualService/b/a"]));
});

test("the hello message names every kind in every served version", () => {
  expect(SUPPORTED_KINDS).toContain("networking.istio.io/v1alpha3/VirtualService");
  expect(SUPPORTED_KINDS).toContain("security.istio.io/v1beta1/PeerAuthentication");
  expect(SUPPORTED_KINDS).toContain("ironmesh.dev/v1/Workload");
  const expected = KIND_NAMES.reduce((count, kind) => count + KINDS[kind].versions.length, 0);
  expect([SUPPORTED_KINDS.length, new Set(SUPPORTED_KINDS).size]).toEqual([expected, expected]);
});
