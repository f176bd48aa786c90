// A benchmark client: `bun refused.ts ADDRESS PORT AT_ONCE SECONDS`. It connects to a closed port
// without a pause, and prints the number of refusals. Any other result ends it with an error.
import { once } from "node:events";
import { connect } from "node:net";

const [address = "", port = "", atOnce = "", seconds = ""] = process.argv.slice(2);
const untilMs = performance.now() + Number(seconds) * 1_000;
let refusals = 0;

async function connectRepeatedly(): Promise<void> {
  while (performance.now() < untilMs) {
    const error = await once(connect(Number(port), address), "connect").catch((cause) => cause);
    if (error.code !== "ECONNREFUSED") throw new Error(`not refused: ${error.code ?? "connected"}`);
    refusals++;
  }
}

await Promise.all(Array.from({ length: Number(atOnce) }, connectRepeatedly));
console.log(refusals);
