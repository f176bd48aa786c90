// Tests reading resources from YAML files, and the locations in error reports.
import { expect, test } from "bun:test";
import { problemText } from "./problem-text.ts";
import { locateProblem, readResourceFiles, readResources } from "./read-yaml.ts";
import { titleOf } from "./resource.ts";

const examples = new URL("../../docs/examples/", import.meta.url).pathname;

test("every file in docs/examples is accepted without warnings", async () => {
  const files = [...new Bun.Glob("*.yaml").scanSync(examples)].sort();
  expect(files).toContain("canary.yaml");
  for (const file of files) {
    const read = readResources(await Bun.file(`${examples}${file}`).text(), file);
    expect({ file, problems: read.problems }).toEqual({ file, problems: [] });
    expect(read.resources.length).toBeGreaterThan(0);
  }
});

test("every problem is reported with file, line, document and path", () => {
  const text = `apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata:
  name: reviews
spec:
  host: reviews
  subsets:
  - name: v1
    label: {version: v1}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: reviews}
---
# nothing but a comment
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec:
  hosts: [reviews]
  http:
  - route:
    - destination: {host: reviews}
    fault: {abort: {httpStatus: 500, http2Error: x}}
---
kind: [
`;
  const read = readResources(text, "mesh.yaml");
  expect(read.resources).toEqual([]);
  expect(read.problems.map(problemText)).toEqual([
    "mesh.yaml:9: error: document 1, DestinationRule default/reviews: spec.subsets[0].label is not a field here; did you mean `labels`?",
    "mesh.yaml:12: warning: document 2, Deployment default/reviews: kind apps/v1 Deployment is a Kubernetes kind and is skipped",
    "mesh.yaml:25: error: document 4, VirtualService default/reviews: spec.http[0].fault.abort.http2Error is not supported yet: write `httpStatus`; Istio rejects it too",
    expect.stringContaining("document 5: is not YAML"),
  ]);
});

test("Istio's bookinfo resources are accepted", () => {
  const text = `apiVersion: networking.istio.io/v1alpha3
kind: VirtualService
metadata:
  name: ratings
spec:
  hosts:
  - ratings
  http:
  - match:
    - headers:
        end-user:
          exact: jason
    fault:
      delay:
        percentage:
          value: 100.0
        fixedDelay: 7s
    route:
    - destination:
        host: ratings.default.svc.cluster.local
        subset: v1
        port:
          number: 9080
  - match:
    - uri:
        prefix: /ratings/v2/
      ignoreUriCase: true
    rewrite:
      uri: /ratings
    timeout: 0.5s
    retries: {attempts: 2, perTryTimeout: 2s}
    route:
    - destination: {host: ratings, subset: v2-mysql}
---
apiVersion: networking.istio.io/v1beta1
kind: DestinationRule
metadata:
  name: ratings
spec:
  host: ratings
  trafficPolicy:
    tls: {mode: ISTIO_MUTUAL}
    loadBalancer: {simple: RANDOM}
    connectionPool:
      tcp: {maxConnections: 1}
      http: {http1MaxPendingRequests: 1, maxRequestsPerConnection: 1}
    outlierDetection:
      consecutive5xxErrors: 1
      interval: 1s
      baseEjectionTime: 3m
      maxEjectionPercent: 100
  subsets:
  - name: v1
    labels: {version: v1}
  - name: v2-mysql
    labels: {version: v2-mysql}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: cnn}
spec:
  hosts: [edition.cnn.com]
  ports:
  - {number: 80, name: http-port, protocol: HTTP}
  - {number: 443, name: https, protocol: HTTPS}
  resolution: STATIC
  endpoints: [{address: 192.0.2.7}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {name: ratings-viewer, namespace: default}
spec:
  selector: {matchLabels: {app: ratings}}
  action: ALLOW
  rules:
  - from:
    - source:
        principals: ["cluster.local/ns/default/sa/bookinfo-reviews"]
        namespaces: ["default"]
    to:
    - operation: {methods: ["GET"], paths: ["/ratings*"], notPaths: ["*/admin"]}
    when:
    - key: request.headers[x-token]
      values: ["admin", "user-*"]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: allow-nothing, namespace: default}
spec: {}
`;
  const read = readResources(text, "bookinfo.yaml");
  expect(read.problems).toEqual([]);
  expect(read.resources.map(titleOf)).toEqual([
    "VirtualService default/ratings",
    "DestinationRule default/ratings",
    "ServiceEntry default/cnn",
    "AuthorizationPolicy default/ratings-viewer",
    "AuthorizationPolicy default/allow-nothing",
  ]);
});

test("a duplicate resource in a file is an error", () => {
  const one = `apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default}
spec: {}
`;
  expect(readResources(`${one}---\n${one}`, "a.yaml").problems).toMatchObject([
    { reason: "PeerAuthentication default/default stands twice" },
  ]);
});

test("an alias bomb and an oversized file are rejected", () => {
  let bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x]\n";
  for (let i = 1; i < 9; i++)
    bomb += `a${i}: &a${i} [${Array(9)
      .fill(`*a${i - 1}`)
      .join(", ")}]\n`;
  expect(readResources(bomb, "bomb.yaml").problems[0]?.reason).toContain("alias");
  expect(readResources("#".repeat(17 * 1024 * 1024), "big.yaml").problems[0]?.reason).toContain(
    "too large",
  );
});

test("an empty file has no resources and no errors", () => {
  for (const text of ["", "---\n---\n", "# nothing\n"])
    expect(readResources(text, "empty.yaml")).toMatchObject({ resources: [], problems: [] });
});

test("a kubectl List is read as its items", () => {
  const text = `apiVersion: v1
kind: List
items:
- apiVersion: security.istio.io/v1
  kind: PeerAuthentication
  metadata: {name: a}
  spec: {}
- apiVersion: security.istio.io/v1
  kind: PeerAuthentication
  metadata: {name: b}
  spec: {mtl: {}}
`;
  const read = readResources(text, "list.yaml");
  expect(read.resources.map(titleOf)).toEqual(["PeerAuthentication default/a"]);
  expect(read.problems).toMatchObject([{ location: "list.yaml:11", path: "spec.mtl" }]);
});

test("a problem reported by the server is mapped to its line", () => {
  const text = `apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: a}
spec:
  selector:
    matchLabels:
      "a.b/c": x
`;
  const { locations } = readResources(text, "a.yaml");
  const problem = {
    document: "PeerAuthentication default/a",
    path: 'spec.selector.matchLabels["a.b/c"]',
    reason: "selects nothing",
    severity: "warning",
  } as const;
  expect(locateProblem(problem, locations).location).toBe("a.yaml:7");
  expect(locateProblem({ ...problem, path: "spec" }, locations).location).toBe("a.yaml:4");
  expect(locateProblem({ ...problem, document: "other" }, locations).location).toBeUndefined();
});

const policy = (name: string, more = "") =>
  `apiVersion: security.istio.io/v1\nkind: PeerAuthentication\nmetadata: {name: ${name}}\nspec: {${more}}\n`;
const keys = (length: number) => Array.from({ length }, (_, i) => `k${i}: 1`).join(", ");
const textsOf = (text: string) => readResources(text, "f").problems.map(problemText);

test("input beyond a limit gets one error that names the limit, and no document is validated", () => {
  const item = `- apiVersion: v1\n  a: [${"1,".repeat(90_000)}]\n`;
  for (const [text, reason] of [
    ["---\n".repeat(50_001), "more than 50000 documents"],
    [`kind: List\nitems: [${"1,".repeat(50_001)}]`, "more than 50000 documents"],
    [`${policy("A")}---\n${"- - a\n".repeat(50_001)}`, "more than 100000 values"],
    [`kind: List\nitems:\n${item.repeat(45)}`, "more than 4000000 values"],
    ["a".repeat(4_200_000), "more than 4194304 characters"],
    ["a\n".repeat(100_001), "more than 100000 lines"],
    ["[".repeat(10_000), "more than 100 levels"],
    ["a: \0", "is not text"],
    [keys(60_000).replaceAll(", ", "\n"), "more than 100000 values"],
    [keys(33_000).replaceAll(", ", "\n"), "more than 65536 values"],
  ] as const)
    expect(textsOf(text)).toEqual([expect.stringContaining(reason)]);
});

test("the limits apply to all files together, and so does the search for duplicates", () => {
  const read = (...texts: string[]) =>
    readResourceFiles(texts.map((text, i) => ({ location: `f${i}`, text }))).problems;
  const half = "---\n".repeat(25_001);
  expect(read(half, half)).toMatchObject([{ reason: expect.stringContaining("50000 documents") }]);
  expect(read(policy("a"), `# b\n${policy("a")}`)).toMatchObject([{ location: "f1:2" }]);
});

test("aliases of a long text count towards the limit of values", () => {
  const text = `kind: List\na: &a ${"x".repeat(200_000)}\nitems: [${"*a,".repeat(2_000)}]`;
  expect(textsOf(text)).toEqual([expect.stringContaining("aliases for more than 4000000 values")]);
});

test("errors end at 1,000 with a count of the rest, and quote no long text in full", () => {
  const texts = textsOf([policy("a", keys(1_500)), policy("b"), policy("C")].join("---\n"));
  expect(texts).toHaveLength(1_001);
  expect(texts.at(-1)).toEndWith("errors not listed: 500, documents not checked: 2");
  expect(textsOf(policy("A".repeat(200_000))).join().length).toBeLessThan(3_000);
});

test("lines are right after markers, directives, byte order marks and any line end", () => {
  const text = `\ufeff%YAML 1.1\n# a\n--- # b\n${policy("a")}...\n---\n\ufeff${policy("b", "x: 1")}`;
  for (const end of ["\n", "\r\n", "\r"])
    expect(textsOf(text.replaceAll("\n", end))).toEqual([
      expect.stringMatching(/^f:13: error: document 2, .* spec.x /),
    ]);
});

test("a missing colon is reported on its own line", () => {
  expect(textsOf("---\na: 1\nb 2\nc: 3\n")).toEqual([expect.stringMatching(/^f:3: .* not YAML/)]);
});

test("a syntax error names a no-break space", () => {
  expect(textsOf("a: 1\nb:\u00a02\nc: 3\n")[0]).toContain("f:2 has a no-break space");
});
