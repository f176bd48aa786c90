// Tests the YAML that Kubernetes takes beyond YAML 1.2. The expected values are those of
// sigs.k8s.io/yaml 1.6.0.
import { expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";
import { yamlText } from "#cli/output/output.ts";
import { readYaml } from "./documents.ts";

function parsed(text: string): unknown {
  const [document] = readYaml([{ location: "f", text }]);
  return document?.findings.find(({ is }) => is !== "merged_key")?.reason ?? document?.value;
}

const SAME_AS_KUBERNETES: readonly (readonly [text: string, value: unknown])[] = [
  ["a: &x {p: 1, q: 2}\nb:\n- <<: *x\n  q: 3", { a: { p: 1, q: 2 }, b: [{ p: 1, q: 3 }] }],
  ["a: &x {p: 1, q: 2}\nb:\n  q: 3\n  <<: *x", { a: { p: 1, q: 2 }, b: { p: 1, q: 2 } }],
  ["b: {<<: [{p: 1}, {p: 2, r: 1}]}", { b: { p: 1, r: 1 } }],
  ["b:\n  <<: {p: 1}\n  <<: {p: 2}", { b: { p: 2 } }],
  ["b:\n  '<<': {p: 1}", { b: { "<<": { p: 1 } } }],
  ["a:\n  k: [x,\n  z]\n  l: 1", { a: { k: ["x", "z"], l: 1 } }],
  ["a:\n  - k: [\n    x,\n  ]\n    m: |\n      t\n", { a: [{ k: ["x"], m: "t\n" }] }],
  ["a:\n  k: [{a: 1},\n  {b: [1,\n 2]}]\nz: 1", { a: { k: [{ a: 1 }, { b: [1, 2] }] }, z: 1 }],
  ["a:\n  k: [x\n  z, # c\n# d\nw]", { a: { k: ["x z", "w"] } }],
  ["a:\n  k: \"x\n  z\"\n  l: 'x\nz'\n  m: 1", { a: { k: "x z", l: "x z", m: 1 } }],
  ["k: \"\\'a\\' \\\\'\"\nl: |\n  \"\\'\n", { k: "'a' \\'", l: "\"\\'\n" }],
  ["k: [2001:db8::, fe80::]", { k: ["2001:db8::", "fe80::"] }],
  ["k: 1\rl: 2", { k: 1, l: 2 }],
  ["k: [a]#c", { k: ["a"] }],
  [
    "k: [010, 08, 0o10, -0x1F, 0b11, 1_000, 0, 1:30, 2001-01-01]",
    { k: [8, 8, 8, -31, 3, 1000, 0, "1:30", "2001-01-01"] },
  ],
];

test("merge keys, unindented lines and integers have the values that Kubernetes reads", () => {
  for (const [text, value] of SAME_AS_KUBERNETES)
    expect([text, parsed(text)]).toEqual([text, value]);
});

const rule = (spec: string): string =>
  `apiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: { name: a }\nspec:\n  hosts: [a]\n${spec}\n`;
const problemsIn = (text: string): string[] =>
  readResources(text, "f").problems.map(
    (one) => `${one.location} ${one.severity} ${one.path} ${one.reason}`,
  );

test("a merge that replaces an earlier key gets a warning, and an invalid one an error", () => {
  const first = "  http:\n  - &all { name: a, directResponse: { status: 200 } }\n";
  const routes = (second: string) =>
    problemsIn(rule(first + second)).filter((one) => one.includes("<<"));
  expect(routes("  - <<: *all\n    name: b")).toEqual([]);
  expect(routes("  - name: b\n    <<: *all")).toEqual([
    expect.stringMatching(/^f:9 warning .*key "name"/),
  ]);
  expect(routes("  - <<: [1]")).toEqual([expect.stringContaining("neither a mapping")]);
  expect(Object.keys(parsed("<<: { __proto__: { a: 1 } }") as object)).toEqual(["__proto__"]);
  expect(problemsIn(rule(first + "  - <<: *all\n".repeat(200))).join()).not.toContain("error");
});

test("merges of merges count towards the limit of aliases", () => {
  const levels = Array.from(
    { length: 20 },
    (_, i) => `k${i + 1}: &a${i + 1} { <<: [*a${i}, *a${i}] }`,
  );
  expect(problemsIn(["k0: &a0 { a: 1 }", ...levels].join("\n"))).toEqual([
    expect.stringContaining("aliases for more than 4000000 values"),
  ]);
});

test("the keys that merges copy are limited, also within the limit of aliases", () => {
  const keys = Array.from({ length: 200 }, (_, i) => `k${i}: 1`);
  expect(problemsIn(`a: &a { ${keys.join(", ")} }\nb: { <<: [${"*a, ".repeat(501)}] }`)).toEqual([
    expect.stringContaining("merges more than 100000 keys"),
  ]);
});

test("problems keep their lines after unindented lines, and a document ends an open bracket", () => {
  const text = rule(`  gateways: [mesh,\n  "a\\'\\'\\'\\'\\'\\'\\'\\'\\'"]\n  htp: []`);
  expect(problemsIn(text)).toContainEqual(expect.stringMatching(/^f:8 error spec.htp /));
  const { resources, problems } = readResources(
    `a:\n  b: [c,\n---\n${rule("  http: [{ directResponse: { status: 200 } }]")}`,
    "f",
  );
  expect([resources.length, problems[0]?.document]).toEqual([1, "document 1"]);
});

test("`yes` and `off` are booleans where a field needs one, and text elsewhere", () => {
  const route = (flag: string) =>
    `  http:\n  - match: [{ ignoreUriCase: &flag ${flag}, headers: { on: { exact: *flag } } }]\n    directResponse: { status: 200 }`;
  for (const [flag, value] of [
    ["yes", true],
    ["Off", false],
  ] as const)
    expect(readResources(rule(route(flag)), "f").resources[0]?.spec).toMatchObject({
      http: [{ match: [{ ignoreUriCase: value, headers: { on: { exact: flag } } }] }],
    });
  expect(problemsIn(rule(route("maybe")))).toEqual([
    expect.stringContaining("must be true or false"),
  ]);
});

test("printed resources quote the texts that Kubernetes or this reader would take for other values", async () => {
  const value = { a: ["1_000", "0b1", "-0x1", "on"] };
  const text = await yamlText(value);
  expect(parsed(text)).toEqual(value);
  expect(text).toContain('"on"');
});

const documentsIn = (text: string) =>
  [...readYaml([{ location: "f", text }])].map(({ number, value, locate }) => [
    number,
    locate([]),
    value,
  ]);

test("consecutive JSON objects and JSON Lines are documents, as for kubectl", () => {
  expect(documentsIn('{"a":"}{\\"}{"}{"b":[{},{}]}\r\n\ufeff{\n  "c": 3\n}\n\n{"d":4}\n')).toEqual([
    [1, "f:1", { a: '}{"}{' }],
    [2, "f:1", { b: [{}, {}] }],
    [3, "f:2", { c: 3 }],
    [4, "f:6", { d: 4 }],
  ]);
  expect(parsed('k: |\n  {"a":1}{"b":2}')).toEqual({ k: '{"a":1}{"b":2}\n' });
});

test("a byte order mark may begin each document", () => {
  expect(documentsIn("a: 1\n---\n\ufeffb: 2\n\ufeff---\nc: 3\n").map((one) => one[2])).toEqual([
    { a: 1 },
    { b: 2 },
    { c: 3 },
  ]);
});

test("a byte that was not UTF-8 is refused in a value, and ignored in a comment", () => {
  expect(parsed("k: caf\ufffd")).toContain("save the file as UTF-8");
  expect(parsed('k: "\\ufffd" # caf\ufffd')).toEqual({ k: "\ufffd" });
});

test("the advice for a number in place of a label does not change its digits", () => {
  const text = rule("").replace("name: a", "name: a, labels: { version: 1.0 }");
  expect(problemsIn(text)).toContain(
    "f:3 error metadata.labels.version must be text: put the value in quotes",
  );
});
