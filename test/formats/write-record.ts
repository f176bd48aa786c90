// `npm run formats` records this tree's formats. `npm run formats -- --release` also makes that
// record the previous release's.
import { parseArgs } from "node:util";
import { PREVIOUS } from "#test/support/releases/previous.ts";
import { deriveRecord } from "./catalog/all-formats.ts";
import { readCurrent, readPrevious, writeRecords } from "./record/record-files.ts";

const { release } = parseArgs({ options: { release: { type: "boolean" } } }).values;
const previous = readPrevious();
if (release && previous.version === PREVIOUS.version)
  throw new Error(
    `the record of ${PREVIOUS.version} is frozen: first set PREVIOUS_VERSION, as docs/development/releasing.md says`,
  );
writeRecords(
  await deriveRecord(),
  release ? { version: PREVIOUS.version, lines: readCurrent() } : previous,
);
