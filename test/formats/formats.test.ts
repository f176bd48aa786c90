// Fails when a sent or stored format, or an interface, changes. See docs/development/formats.md.

import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { isNewField } from "#agent/api/new-fields.ts";
import { PREVIOUS } from "#test/support/releases/previous.ts";
import { deriveRecord, FORMATS, samplePath } from "./catalog/all-formats.ts";
import { SAMPLES } from "./catalog/samples.ts";
import { differenceOf, factsOf } from "./record/facts.ts";
import { findUnreviewed } from "./record/incompatibilities.ts";
import { CURRENT_FILE, readCurrent, readPrevious } from "./record/record-files.ts";
import { REVIEWS } from "./reviews.ts";

const tree = await deriveRecord();

test("the record has this tree's formats", () => {
  const advice = `A format differs from ${CURRENT_FILE}. If you meant that, run \`npm run formats\`, and commit the result.`;
  expect(differenceOf(readCurrent(), tree), advice).toEqual([]);
});

test("each change that can break the previous release has a review", () => {
  const previous = readPrevious();
  expect(previous.version, "Run `npm run formats -- --release`.").toBe(PREVIOUS.version);
  const [unreleased = ""] = readFileSync("CHANGELOG.md", "utf8").split(`\n## ${PREVIOUS.version} `);
  const advice = `These changes can break ${PREVIOUS.version}. The reviews are in test/formats/reviews.ts, and docs/development/formats.md explains them.`;
  const records = { previous: previous.lines, current: tree };
  expect(findUnreviewed(records, REVIEWS, unreleased), advice).toEqual([]);
});

/** The resources' kinds, fields and values in a record, in the syntax of NEW_FIELDS. */
const resourceFields = (lines: readonly string[]): Set<string> =>
  new Set(
    factsOf(lines).flatMap(([path, value]) => {
      const [, kind, rest = ""] = /^resource\((\w+)\)(.*)/.exec(path) ?? [];
      const field = kind + rest.replaceAll("{}", ".*").replace(/\?|\[\d*\]|\(.*?\)/g, "");
      const word = rest === "" ? undefined : /^"(.*)"$/.exec(value)?.[1];
      return kind === undefined ? [] : word === undefined ? field : `${field}=${word}`;
    }),
  );

test("NEW_FIELDS covers exactly the resource fields that the previous release lacks", () => {
  const [before, now] = [resourceFields(readPrevious().lines), resourceFields(tree)];
  expect(before).toContain("PeerAuthentication.portLevelMtls.*.mode=STRICT");
  const wrong = [...now].filter((field) => before.has(field) === isNewField(field));
  expect(wrong, "Correct the list in agent/api/new-fields.ts.").toEqual([]);
});

test.each(Object.entries(SAMPLES).filter(([, { read }]) => read !== undefined))(
  "this tree reads the previous release's %s, and its own",
  (name, { value, write, read }) => {
    const recorded = factsOf(readPrevious().lines).filter(([path]) => path === samplePath(name));
    for (const text of [...recorded.map(([, text]) => text), write()])
      expect(read?.(text), `Keep a reader for ${text}`).toEqual(value);
  },
);

test("each source that the compatibility page names has a recorded format", () => {
  const rows = readFileSync("docs/reference/compatibility.md", "utf8").match(/^\|.*/gm) ?? [];
  const named =
    rows.join().match(/(?<=`)(?:agent|ansible|cli|registry|systemd)\/[\w./-]*(?=`)/g) ?? [];
  expect(named.length).toBeGreaterThan(40);
  const recorded = Object.values(FORMATS).flatMap(({ sources }) => sources);
  const lacking = named.filter((path) => !recorded.some((source) => source.startsWith(path)));
  const advice =
    "Add a format with this source to test/formats/catalog/, and run `npm run formats`.";
  expect(lacking, advice).toEqual([]);
});
