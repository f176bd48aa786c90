// Entry point of the helper programs that the check runs inside the demo's hosts. Arguments: the helper's name, and its input as JSON.
import { serveClaim } from "./claim.ts";
import { serveMeasure } from "./measure.ts";
import { serveSite } from "./site.ts";
import { serveSquat } from "./squat.ts";
import { serveWatch } from "./watch.ts";

const HELPERS = {
  claim: serveClaim,
  measure: serveMeasure,
  site: serveSite,
  squat: serveSquat,
  watch: serveWatch,
};
export type HelperName = keyof typeof HELPERS;

const [name, input = ""] = process.argv.slice(2);
await HELPERS[name as HelperName](JSON.parse(input) as never);
// Open sockets must not keep the process alive, and the output must reach its pipe first.
process.stdout.end(() => process.exit(0));
