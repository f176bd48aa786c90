// The output of `kubectl get -o yaml` means the same as the file that was applied.
import { expect, test } from "bun:test";
import { parse, stringify } from "yaml";
import { KIND_NAMES, typeOf } from "#agent/api/kinds.ts";
import { readResources } from "#agent/api/read-yaml.ts";
import { sampleSize } from "#test/support/base/full-tier.ts";
import { USER_DOCUMENTS } from "#test/support/policy/user-documents.ts";

/** One document of each kind, including kinds that the user documents lack. */
const KINDS = KIND_NAMES.map((kind) =>
  stringify({ ...typeOf(kind), metadata: { name: "x" }, spec: {} }),
);

const asPrinted = (text: string, listKind: string): string => {
  const { metadata, ...rest } = parse(text);
  const item = {
    ...rest,
    metadata: {
      ...metadata,
      annotations: {
        ...metadata.annotations,
        "kubectl.kubernetes.io/last-applied-configuration": JSON.stringify(parse(text)),
      },
      creationTimestamp: "2024-01-01T00:00:00Z",
      generation: 1,
      managedFields: [{ manager: "kubectl", operation: "Update", fieldsV1: { "f:spec": {} } }],
      resourceVersion: "4711",
      selfLink: "/apis/x",
      uid: "0f0e5dd9-4d3c-4a5e-8f2b-0d4c8d8f8a11",
    },
    status: { conditions: [{ type: "Reconciled", status: "True" }], observedGeneration: "1" },
  };
  return stringify({ apiVersion: "v1", kind: listKind, items: [item], metadata: {} });
};

/** Parses for comparison: drops line numbers, and treats missing annotations as empty. */
function read(text: string) {
  const { resources, problems } = readResources(text, "file");
  return {
    resources: resources.map(({ metadata: { annotations = {}, ...metadata }, ...rest }) => ({
      ...rest,
      metadata: { ...metadata, annotations },
    })),
    problems: problems.map(({ severity, path, reason }) => `${severity} ${path} ${reason}`).sort(),
  };
}

test("each kind is read as kubectl prints it", () => {
  const documents = USER_DOCUMENTS.slice(0, sampleSize(USER_DOCUMENTS.length));
  for (const text of [...KINDS, ...documents.map(({ text }) => text)]) {
    const plain = read(text);
    for (const kind of ["List", `${parse(text).kind}List`])
      expect(read(asPrinted(text, kind))).toEqual(plain);
  }
});
