// Compares our parser with Istio's CRDs and istiod's webhook (ADR 181). VALIDATION_MUTATIONS bounds
// the number of mutations, and VALIDATION_FILES is a glob of further YAML files (`npm run test:validation`).
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { checkResource } from "#agent/api/parse-resource.ts";
import { sharedCluster, useIstio } from "#test/differential/istio.ts";
import { RULE_CASES } from "#test/support/policy/istio-rules.ts";
import { rejectionsOf } from "./admission.ts";
import { EXTENSIONS, extensionOf } from "./extensions.ts";
import { type Candidate, documentsIn, mutationsOf } from "./mutations.ts";

const MUTATIONS = Number(process.env["VALIDATION_MUTATIONS"] ?? 2_000);
const FILES = ["{docs,test}/**/*.{yaml,md}", process.env["VALIDATION_FILES"] ?? []].flat();
const CONCURRENT_REQUESTS = 6;
const TIMEOUT_MS = 600_000;

useIstio();

type Verdict = Candidate & { readonly rejections: readonly string[] };

async function validateInIstio(candidates: readonly Candidate[]): Promise<Verdict[]> {
  const { api } = await sharedCluster();
  const verdicts: Verdict[] = [];
  const pending = candidates.entries();
  const work = async (): Promise<void> => {
    for (const [i, candidate] of pending)
      verdicts[i] = { ...candidate, rejections: await rejectionsOf(api, candidate.document) };
  };
  await Promise.all(Array.from({ length: CONCURRENT_REQUESTS }, work));
  return verdicts;
}

/** We may reject more than Istio, but must name the field, and must not call it unknown. */
function unlistedDifferences({ origin, document, rejections }: Verdict): string[] {
  const { resource, problems } = checkResource(document);
  if (resource !== undefined)
    return rejections
      .filter((rejection) => extensionOf(rejection, document, problems) === undefined)
      .map((rejection) => `${origin}: only Istio rejects it: ${rejection}`);
  return (rejections.length > 0 ? [] : problems)
    .filter(({ path, reason }) => path === "" || /is not a field|^Invalid /.test(reason))
    .map(({ path, reason }) => `${origin}: only we reject it: ${path} ${reason}`);
}

test("Istio rejects each invalid row of istio-rules.md", async () => {
  const verdicts = await validateInIstio(RULE_CASES.filter(({ error }) => error !== ""));
  expect(verdicts.filter(({ rejections }) => rejections.length === 0)).toEqual([]);
});

test(
  "the project's documents and their mutations differ only by listed extensions",
  async () => {
    const own = await validateInIstio([...RULE_CASES, ...FILES.flatMap(documentsIn)]);
    expect(own.flatMap(unlistedDifferences)).toEqual([]);
    const valid = own.filter(({ rejections }) => rejections.length === 0);
    expect(valid.length).toBeGreaterThan(own.length / 2);
    const all = mutationsOf(valid.map(({ document }) => document));
    // The sample depends on each mutation alone, so that a new document does not replace it.
    const step = Math.ceil(all.length / MUTATIONS);
    const mutated = await validateInIstio(
      all.filter(({ origin }) => Bun.hash.crc32(origin) % step === 0),
    );
    console.log(`${own.length} documents, ${mutated.length} of ${all.length} mutations`);
    expect(mutated.flatMap(unlistedDifferences)).toEqual([]);
  },
  TIMEOUT_MS,
);

test("the users' page lists each extension", () => {
  const page = readFileSync(
    new URL("../../../docs/reference/differences-from-istio.md", import.meta.url),
    "utf8",
  );
  expect(Object.keys(EXTENSIONS).filter((title) => !page.includes(`| ${title} |`))).toEqual([]);
});
