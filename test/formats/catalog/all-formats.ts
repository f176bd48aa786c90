// Every recorded format, by its name in the record.
import type { Formats } from "../readers/format.ts";
import { below, entry, type Fact, linesOf } from "../record/facts.ts";
import { API } from "./api.ts";
import { HOST } from "./host.ts";
import { INTERFACES } from "./interfaces.ts";
import { PROTOCOLS } from "./protocols.ts";
import { SAMPLES } from "./samples.ts";
import { STORED } from "./stored.ts";

export const samplePath = (name: string): string => `sample${entry(name)}`;

const samples: Formats = Object.fromEntries(
  Object.entries(SAMPLES).map(([name, { source, write, earlier }]) => [
    samplePath(name),
    { sources: [source], facts: () => [["", earlier ?? write()]] },
  ]),
);

export const FORMATS: Formats = {
  ...PROTOCOLS,
  ...API,
  ...HOST,
  ...STORED,
  ...INTERFACES,
  ...samples,
};

/** The record of this tree. It loads the TypeScript compiler, which takes seconds. */
export async function deriveRecord(): Promise<string[]> {
  const facts: Fact[] = [];
  for (const [name, format] of Object.entries(FORMATS)) {
    const own = await format.facts();
    if (own.every(([path, value]) => path === "" && ["any", "closed"].includes(value)))
      throw new Error(`the format ${name} has no facts: correct it in test/formats/catalog/`);
    facts.push(...below(name, own));
  }
  return linesOf(facts);
}
