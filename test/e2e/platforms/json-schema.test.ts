// Checks the output of `meshctl resource schema` with an independent validator, Debian's python3-jsonschema.
import { expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { globSync, readFileSync } from "node:fs";
import { parseAllDocuments } from "yaml";
import { checkResource } from "#agent/api/parse-resource.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";

const VALIDATE = `
import json, sys
from jsonschema import Draft7Validator
schema, documents = json.load(sys.stdin)
Draft7Validator.check_schema(schema)
validator = Draft7Validator(schema)
json.dump([[error.message for error in validator.iter_errors(one)] for one in documents], sys.stdout)
`;

async function errorsOf(documents: readonly unknown[]): Promise<string[][]> {
  const input = `[${(await meshctl(["resource", "schema"])).out}, ${JSON.stringify(documents)}]`;
  return JSON.parse(
    execFileSync("/usr/bin/python3", ["-c", VALIDATE], { input, encoding: "utf8" }),
  );
}

const examples = ["docs/examples", "cli/demo/examples", "ansible/examples"]
  .flatMap((directory) => globSync(`${directory}/**/*.yaml`))
  .flatMap((file) => parseAllDocuments(readFileSync(file, "utf8")).map((one) => one.toJS()))
  .filter((one) => checkResource(one).resource !== undefined);

test("the schema accepts every example resource", async () => {
  expect(examples.length).toBeGreaterThan(70);
  expect((await errorsOf(examples)).flat()).toEqual([]);
});

test("the schema rejects unknown fields, kinds, versions and values", async () => {
  const policy = examples.find(({ kind }) => kind === "AuthorizationPolicy");
  const wrong = [
    ...examples.flatMap((one) => [
      { ...one, spec: { ...one.spec, typo: 1 } },
      { ...one, kind: `${one.kind}s` },
      { ...one, apiVersion: `${one.apiVersion}9` },
    ]),
    { ...policy, spec: { action: "MAYBE" } },
    { ...policy, spec: { rules: [{ from: [{ source: { principal: ["a"] } }] }] } },
  ];
  const errors = await errorsOf(wrong);
  expect(wrong.filter((_, i) => errors[i]?.length === 0)).toEqual([]);
});
