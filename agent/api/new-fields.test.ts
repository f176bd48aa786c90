import { expect, test } from "bun:test";
import { typeOf } from "./kinds.ts";
import { isNewField, newFieldsIn } from "./new-fields.ts";

const metadata = { name: "a", namespace: "b" };
const route = (spec: object) => ({ ...typeOf("VirtualService"), metadata, spec });

test("a new field is found in each item of a list and under each key of a map", () => {
  const entries = ["VirtualService.http.match.headers.*.suffix", "VirtualService.http.mirrors"];
  const headers = { a: { suffix: "x" }, b: { exact: "x" } };
  const document = route({ http: [{ mirrors: [] }, { match: [{}, { headers }] }] });
  expect(newFieldsIn(document, entries)).toEqual([
    'spec.http[1].match[1].headers["a"].suffix',
    "spec.http[0].mirrors",
  ]);
  expect(newFieldsIn(route({ http: [{ match: [{ headers: {} }] }] }), entries)).toEqual([]);
});

test("a new value is found only where it is written, and a new kind everywhere", () => {
  const document = route({ exportTo: [".", "~"] });
  expect(newFieldsIn(document, ["VirtualService.exportTo=~"])).toEqual(["spec.exportTo[1]"]);
  expect(newFieldsIn(document, ["VirtualService.exportTo=*", "Sidecar.exportTo"])).toEqual([]);
  expect(newFieldsIn(document, ["VirtualService"])).toEqual(["kind"]);
});

test("an entry covers its inner fields and values, but no field with a longer name", () => {
  const fields = ["A.port", "A.port.name", "A.port=1", "A.ports", "A"];
  expect(fields.filter((field) => isNewField(field, ["A.port"]))).toEqual(fields.slice(0, 3));
});

test("a new version is found only in documents that have it", () => {
  const udpRoute = (version: string) => ({
    apiVersion: `gateway.networking.k8s.io/${version}`,
    kind: "UDPRoute",
    metadata,
    spec: {},
  });
  expect(newFieldsIn(udpRoute("v1"), ["UDPRoute@v1"])).toEqual(["apiVersion"]);
  expect(newFieldsIn(udpRoute("v1alpha2"), ["UDPRoute@v1"])).toEqual([]);
});
