// Tests that declaring a service is transparent. Every client gets the same result before and
// after, and the program sees the same client address. Remaining differences are listed in
// differences.txt, which should become empty. PROBES=nginx,redis runs only those programs.

import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { isSkipped } from "#test/support/base/skip.ts";
import { KnownDifferences } from "#test/support/hosts/known-differences.ts";
import { needsMirror } from "#test/vm/support/debian-mirror.ts";
import { canBoot } from "#test/vm/support/machine.ts";
import { Company, type Outcome } from "./company.ts";
import { probeRunsOf } from "./probe.ts";
import { FEW, imageOf, type Profile } from "./profile.ts";

const show = ({ output, seen }: Outcome = { output: "", seen: "" }): string =>
  seen === "" ? output : `${output} seen from ${seen}`.trim();

const listAt = (name: string): string => new URL(name, import.meta.url).pathname;
/** The known differences on stock Debian 12 machines. */
const USUAL = listAt("./differences.txt");
export const usualDifferences = (): KnownDifferences => new KnownDifferences(USUAL);
const differencesOf = (name: string): KnownDifferences =>
  new KnownDifferences(listAt(`./profiles/${name}.txt`), USUAL);

/**
 * Registers the tests of one profile. profiles/NAME.txt lists how its differences deviate from those
 * of stock machines.
 */
export function probe(
  profile: Omit<Profile, "programs"> & Partial<Profile>,
  differences = differencesOf(profile.name),
): void {
  const all: Profile = { programs: FEW, ...profile };
  setDefaultTimeout(900_000); // the first hook may build the image
  const isHere =
    canBoot(`probes of ordinary programs, ${all.name}`) &&
    !isSkipped(all.name, all.suite === "bullseye" ? needsMirror(all.suite) : undefined);
  const only = process.env["PROBES"]?.split(",");
  const programs = all.programs.filter(({ name }) => only === undefined || only.includes(name));
  const runs = probeRunsOf(programs, all.ways);
  let company: Company;
  let before: ReadonlyMap<string, Outcome>;

  beforeAll(async () => {
    if (!isHere) return;
    company = await Company.up({ ...all, programs }, imageOf(all));
    before = await company.runProbes();
  });
  afterAll(() => company?.down());

  async function expectListed(moment: string): Promise<void> {
    const after = await company.runProbes();
    const lines = runs.flatMap(({ title }) => {
      const [was, is] = [show(before.get(title)), show(after.get(title))];
      return was === is ? [] : [`${title}: ${was} -> ${is}`];
    });
    const titleOf = (line: string): string | undefined =>
      runs.find(({ title }) => line.startsWith(`${title}:`))?.title;
    const { found, known } = differences.at(moment, lines, titleOf);
    expect(found).toEqual(known);
  }

  test.skipIf(!isHere)(
    "before anything is declared, every program responds and logs its client",
    () => {
      const silent = runs.filter(({ title, probe: { seen: notes } }) => {
        const { output, seen } = before.get(title) ?? { output: "", seen: "" };
        return (output === "" && seen === "") || (notes !== undefined && seen === "nobody");
      });
      expect(silent.map(({ title }) => title)).toEqual([]);
    },
  );

  test.skipIf(!isHere)("declaring all services causes only the listed differences", async () => {
    await company.declare();
    await expectListed("declared");
  });

  test.skipIf(!isHere)("restarting every program causes only the listed differences", async () => {
    await company.restart();
    await expectListed("every program restarted");
  });

  test.skipIf(!isHere)("joining another host causes only the listed differences", async () => {
    await company.joinThirdHost();
    await expectListed("the outsider joined");
  });
}
