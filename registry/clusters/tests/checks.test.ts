// Tests the evaluation of a cluster's data. test/e2e/istio/connect.test.ts has a real cluster.
import { expect, test } from "bun:test";
import { checkIstio } from "#registry/clusters/check-istio.ts";
import { checkExpiry } from "#registry/clusters/check-token.ts";
import { testCa } from "#test/support/security/test-pki.ts";

const ours = (await testCa()).pem;
const other = (await testCa()).pem;

async function levels(mesh: string, roots: string, trustBundle = [ours]): Promise<string> {
  const items = [
    { metadata: { name: "istio-1-30" }, data: { mesh } },
    { metadata: { name: "istio-leader" } },
    { metadata: { name: "istio-ca-root-cert" }, data: { "root-cert.pem": roots } },
  ];
  const findings = await checkIstio(
    async (_path, schema) => schema.parse({ items }),
    "istio-system",
    { trustDomain: "cluster.local", trustBundle },
  );
  return findings.map(({ level }) => level).join(" ");
}

test.each([
  ["", "ok ok"],
  ["{ trustDomain: corp, trustDomainAliases: [cluster.local] }", "error ok"],
  ["{", "error ok"],
])("the mesh config %j gives: %s", async (mesh, expected) => {
  expect(await levels(mesh, ours)).toBe(expected);
});

test("a cluster needs each of the mesh's roots, and a further one gives a warning", async () => {
  expect(await levels("", other)).toBe("ok error");
  expect(await levels("", "")).toBe("ok error");
  expect(await levels("", ours, [ours, other])).toBe("ok error");
  expect(await levels("", other + ours, [ours, other])).toBe("ok ok");
  expect(await levels("", other + ours)).toBe("ok warning");
});

test("a token gives a warning in the last fifth of its lifetime", () => {
  const token = `a.${btoa('{"iat":0,"exp":100}')}.b`;
  expect(checkExpiry(token, 79_000)).toMatchObject([{ level: "ok" }]);
  expect(checkExpiry(token, 81_000)).toMatchObject([{ level: "warning" }]);
  expect(checkExpiry("opaque", 0)).toEqual([]);
});
